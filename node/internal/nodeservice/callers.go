package nodeservice

import (
	"cmp"
	"maps"
	"slices"
	"sync"
	"time"

	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	"github.com/mortise-lock/mortise/placement/locality"
)

const (
	// callersWindow is the sliding window over which acquires are counted for the placement driver.
	callersWindow = time.Minute
	// maxCallerRegions bounds the values of the caller_region label. Further regions are counted as otherRegions.
	maxCallerRegions = 64
	otherRegions     = "other"
	// unknownRegion is the label for gateways that report no region.
	unknownRegion = "unknown"
)

// callerCounts aggregates the acquires that gateways report, by lock name prefix and by the gateway's region. It is
// safe for concurrent use.
type callerCounts struct {
	mu     sync.Mutex
	window *locality.Window
	total  map[string]uint64 // acquires by region, since the start
	// latency covers all acquires since the start.
	latency locality.Histogram
}

func newCallerCounts(region string) *callerCounts {
	return &callerCounts{
		window: locality.NewWindow(callersWindow, 0), total: map[string]uint64{cmp.Or(region, unknownRegion): 0},
	}
}

// add records the samples of a gateway in region. now is the node's uptime.
func (c *callerCounts) add(now time.Duration, region string, samples []*nodev1.CallerSample) {
	c.mu.Lock()
	defer c.mu.Unlock()
	label := cmp.Or(region, unknownRegion)
	if _, known := c.total[label]; !known && len(c.total) >= maxCallerRegions {
		label = otherRegions
	}
	for _, s := range samples {
		latency := locality.HistogramOf(s.LatencyBuckets, s.LatencySumUs)
		c.window.Add(now, s.Prefix, region, &latency)
		c.total[label] += latency.Total()
		c.latency.Add(&latency)
	}
}

func (c *callerCounts) report(now time.Duration) (counts []*nodev1.CallerCount, windowMS uint64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.window.Report(now)
}

func (c *callerCounts) totals() map[string]uint64 {
	c.mu.Lock()
	defer c.mu.Unlock()
	return maps.Clone(c.total)
}

func (c *callerCounts) latencyBuckets() []uint64 {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.Clone(locality.Trim(c.latency.Counts[:]))
}
