package lifecycle

import (
	"testing"
	"time"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/node/worker"
	"github.com/mortise-lock/mortise/placement"
)

type oneWorker struct{ Workers }

func (oneWorker) Count() int { return 1 }

// TestPromotionsRaiseTokens checks that a promotion exceeds the tokens of a region that is far ahead of the clock,
// because of a high token floor, and that the map's bound covers the result.
func TestPromotionsRaiseTokens(t *testing.T) {
	m, err := placement.InitialMap("00112233445566778899aabbccddeeff", []*placementv1.Node{
		{Name: "a", Address: "a:1", Region: "ap"}, {Name: "e", Address: "e:1", Region: "eu"},
		{Name: "u", Address: "u:1", Region: "us"},
	}, 1, 0)
	if err != nil {
		t.Fatal(err)
	}
	now := time.Unix(1_800_000_000, 0)
	m.TokenLead = 1 << 45
	counters := map[uint32]uint64{1: placement.TokenBound(m, now)} // by shard; the others are spares that start at 0
	mg := new(Manager)
	m, _ = placement.Preview(m, &placementv1.SetPinRequest{Prefix: "pay/", Region: "ap", Actor: "ann"})
	for _, p := range []struct {
		prefix   string
		from, to uint32
	}{{"", 1, 2}, {"pay/", 1, 2}, {"", 2, 3}} {
		now = now.Add(time.Second)
		m, err = placement.Preview(m, &placementv1.PromotePinCommand{Request: &placementv1.PromotePinRequest{
			Prefix: p.prefix, Region: m.Shards[p.to].Region, Actor: "ann",
		}, UnixUs: now.UnixMicro(), FromShards: []uint32{p.from}})
		var placed []*worker.Placement
		if err == nil {
			placed, err = mg.Place(m, oneWorker{})
		}
		if err != nil {
			t.Fatal(err)
		}
		counters[p.to] = max(counters[p.to], placed[0].Shards[p.to].Assign.Floor)
		if got := counters[p.to]; got <= counters[p.from] || got > placement.TokenBound(m, now) {
			t.Errorf("%+v: counter %d, want one in (%d, %d]", p, got, counters[p.from], placement.TokenBound(m, now))
		}
	}
}
