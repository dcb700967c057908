package host

import (
	"testing"

	"github.com/mortise-lock/mortise/node/worker"
	"github.com/mortise-lock/mortise/placement"
	"google.golang.org/protobuf/proto"
)

// TestNewestMap: a node whose own copy of the map is older than what its meta
// shard's snapshot says begins with the newer one, and the other way round.
func TestNewestMap(t *testing.T) {
	old, err := placement.InitialMap("00112233445566778899aabbccddeeff", []placement.NodeInfo{{ID: 1, Name: "n1", Address: "127.0.0.1:1", Region: "eu"}}, 1, 0)
	if err != nil {
		t.Fatal(err)
	}
	newer := proto.CloneOf(old)
	newer.Generation++
	newer.Nodes[0].Zone = "z2"
	for _, c := range []struct{ kept, snapshot, want uint64 }{
		{old.Generation, newer.Generation, newer.Generation},
		{newer.Generation, old.Generation, newer.Generation},
		{old.Generation, old.Generation, old.Generation},
	} {
		kept, inSnapshot := old, old
		if c.kept == newer.Generation {
			kept = newer
		}
		if c.snapshot == newer.Generation {
			inSnapshot = newer
		}
		meta, err := placement.NewMachine(inSnapshot, 10)
		if err != nil {
			t.Fatal(err)
		}
		if got := newestMap(kept, []worker.Replica{{Shard: 1}, {Meta: meta}}).Generation; got != c.want {
			t.Errorf("kept %d, in the snapshot %d: begins with %d", c.kept, c.snapshot, got)
		}
	}
	if newestMap(old, nil) != old {
		t.Error("without a replica of the meta shard, what was kept counts")
	}
}
