package nodeservice

import (
	"fmt"
	"testing"
	"time"

	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	"github.com/mortise-lock/mortise/node/internal/process"
	"github.com/mortise-lock/mortise/node/worker"
	"github.com/mortise-lock/mortise/placement/locality"
)

// Samples count toward the region that the gateway reported earlier. A region's RTT is that of its nearest
// gateway.
func TestCallersOfGateways(t *testing.T) {
	n := &Service{
		proc: process.New(process.Config{}, nil), callers: newCallerCounts("eu"),
		streams: map[worker.StreamID]*stream{},
	}
	sample := []*nodev1.CallerSample{{Prefix: "a/", LatencyBuckets: []uint64{0, 3}, LatencySumUs: 900}}
	for i, g := range []struct {
		region string
		rtts   []time.Duration
	}{
		{"us", []time.Duration{90 * time.Millisecond, 81 * time.Millisecond}},
		{"us", []time.Duration{84 * time.Millisecond}}, {"eu", nil}, {"", []time.Duration{time.Second}},
	} {
		s := &stream{id: worker.StreamID(i)}
		n.streams[s.id] = s
		n.recordCallers(s, &nodev1.ExchangeRequest{Region: g.region})
		for _, rtt := range g.rtts {
			n.recordCallers(s, &nodev1.ExchangeRequest{RttUs: uint64(rtt.Microseconds())})
		}
		n.recordCallers(s, &nodev1.ExchangeRequest{Callers: sample})
	}
	if got := n.regionRTTs(); len(got) != 1 || got[0].Region != "us" || got[0].RttUs != 81_000 {
		t.Errorf("got RTTs %v, want 81 ms to us", got)
	}
	acquires := map[string]uint64{}
	counts, _ := n.callers.report(n.proc.Uptime())
	for _, c := range counts {
		acquires[c.Prefix+c.Region] = c.Acquires
	}
	if got := fmt.Sprint(acquires); got != "map[a/:3 a/eu:3 a/us:6]" {
		t.Errorf("callers: %s", got)
	}
	if got := fmt.Sprint(n.callers.totals()); got != "map[eu:3 unknown:3 us:6]" {
		t.Errorf("totals: %s", got)
	}
	for i := range 2 * maxCallerRegions {
		n.callers.add(0, fmt.Sprint("region", i), sample)
	}
	counts, _ = n.callers.report(0)
	if got := n.callers.totals(); len(got) != maxCallerRegions+1 || got[otherRegions] != 3*(maxCallerRegions+3) ||
		len(counts) > locality.MaxPairs {
		t.Errorf("got %d regions and %d acquires in the overflow label", len(got), got[otherRegions])
	}
}
