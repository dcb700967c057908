package lifecycle

import (
	"testing"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/node/worker"
	"github.com/mortise-lock/mortise/placement"
	"google.golang.org/protobuf/proto"
)

// A node starts with the newer of its persisted map and the map in its meta snapshot.
func TestStartupMap(t *testing.T) {
	old, err := placement.InitialMap("00112233445566778899aabbccddeeff",
		[]*placementv1.Node{{Id: 1, Name: "n1", Address: "127.0.0.1:1", Region: "eu"}}, 1, 0)
	if err != nil {
		t.Fatal(err)
	}
	newer := proto.CloneOf(old)
	newer.Generation++
	newer.Nodes[0].Zone = "z2"
	for _, c := range []struct{ persisted, snapshot, want uint64 }{
		{old.Generation, newer.Generation, newer.Generation},
		{newer.Generation, old.Generation, newer.Generation},
		{old.Generation, old.Generation, old.Generation},
	} {
		persisted, inSnapshot := old, old
		if c.persisted == newer.Generation {
			persisted = newer
		}
		if c.snapshot == newer.Generation {
			inSnapshot = newer
		}
		meta, err := placement.NewMachine(inSnapshot, 10)
		if err != nil {
			t.Fatal(err)
		}
		if got := StartupMap(persisted, []worker.Replica{{Shard: 1}, {Meta: meta}}).Generation; got != c.want {
			t.Errorf("persisted generation %d, snapshot generation %d: got %d", c.persisted, c.snapshot, got)
		}
	}
	if StartupMap(old, nil) != old {
		t.Error("without a meta replica: want the persisted map")
	}
}
