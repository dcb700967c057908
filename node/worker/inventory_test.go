package worker

import (
	"strings"
	"testing"

	nodev1 "github.com/mortise-lock/mortise/proto/mortise/node/v1"
	"google.golang.org/protobuf/proto"
)

// A large inventory is split into bounded parts of one epoch that list every hold exactly once.
func TestInventoryInParts(t *testing.T) {
	s := newSim(t, 33, 3, 1)
	n := s.waitLeader(1)
	c := s.client(1, 60_000)
	const holds = 3000
	long := strings.Repeat("n", 450)
	for i := range holds {
		c.seq++
		s.send(n, c.stream, 1, c.acquireReq(c.seq, s.nameIn(1, i)+long, 0))
		if i%100 == 0 {
			s.run(5 * milli)
		}
	}
	s.run(second)
	id := s.send(n, c.stream, 1, &nodev1.Request{
		Op: &nodev1.Request_Inventory{Inventory: &nodev1.Inventory{Registration: c.reg}},
	})
	s.run(100 * milli)
	parts := s.responses[id]
	if len(parts) < 4 {
		t.Fatalf("%d parts of more than 1 MiB", len(parts))
	}
	seen := map[uint64]bool{}
	for i, p := range parts {
		inv := p.GetInventory()
		if inv.GetPart() != uint32(i) || inv.GetMore() != (i < len(parts)-1) ||
			inv.GetEpoch() != parts[0].GetInventory().GetEpoch() {
			t.Fatalf("part %d of %d says part %d, more %v, epoch %d",
				i, len(parts), inv.GetPart(), inv.GetMore(), inv.GetEpoch())
		}
		if size := proto.Size(p); size > 512<<10 {
			t.Errorf("part %d has %d bytes", i, size)
		}
		for _, h := range inv.Holds {
			if seen[h.Seq] {
				t.Errorf("hold %d is listed twice", h.Seq)
			}
			seen[h.Seq] = true
		}
	}
	if len(seen) != holds {
		t.Errorf("%d of %d holds are listed", len(seen), holds)
	}
}
