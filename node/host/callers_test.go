package host

import (
	"fmt"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/node/worker"
	"github.com/mortise-lock/mortise/placement/locality"
	nodev1 "github.com/mortise-lock/mortise/proto/mortise/node/v1"
)

// TestCallersOfGateways: samples count for the region that the gateway told first, and
// the nearest gateway of a region says how far that is.
func TestCallersOfGateways(t *testing.T) {
	n := &Node{now: bootTime, born: bootTime(), callers: newCallerCounts("eu")}
	n.streams = streams{n: n, open: map[worker.StreamID]*stream{}}
	sample := []*nodev1.CallerSample{{Prefix: "a/", LatencyBuckets: []uint64{0, 3}, LatencySumUs: 900}}
	for i, g := range []struct {
		region string
		trips  []time.Duration
	}{{"us", []time.Duration{90 * time.Millisecond, 81 * time.Millisecond}}, {"us", []time.Duration{84 * time.Millisecond}}, {"eu", nil}, {"", []time.Duration{time.Second}}} {
		s := &stream{id: worker.StreamID(i)}
		n.streams.open[s.id] = s
		n.hearCallers(s, &nodev1.ExchangeRequest{Region: g.region})
		for _, trip := range g.trips {
			n.hearCallers(s, &nodev1.ExchangeRequest{RttUs: uint64(trip.Microseconds())})
		}
		n.hearCallers(s, &nodev1.ExchangeRequest{Callers: sample})
	}
	if got := fmt.Sprint(n.streams.distances()); got != "map[us:81ms]" {
		t.Errorf("distances: %s", got)
	}
	acquires := map[string]uint64{}
	for _, c := range n.callers.report(n.uptime()).Counts {
		acquires[c.Prefix+c.Region] = c.Acquires
	}
	if got := fmt.Sprint(acquires); got != "map[a/:3 a/eu:3 a/us:6]" {
		t.Errorf("callers: %s", got)
	}
	if got := fmt.Sprint(n.callers.totals()); got != "map[eu:3 unknown:3 us:6]" {
		t.Errorf("totals: %s", got)
	}
	for i := range 2 * callerRegionsMax {
		n.callers.add(0, fmt.Sprint("region", i), sample)
	}
	if got := n.callers.totals(); len(got) != callerRegionsMax+1 || got[otherRegions] != 3*(callerRegionsMax+3) || len(n.callers.report(0).Counts) > locality.Most {
		t.Errorf("%d regions, %d acquires of others", len(got), got[otherRegions])
	}
}
