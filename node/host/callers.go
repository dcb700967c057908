package host

import (
	"cmp"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/mortise-lock/mortise/placement/locality"
	nodev1 "github.com/mortise-lock/mortise/proto/mortise/node/v1"
	"github.com/prometheus/client_golang/prometheus"
)

const (
	// callersWindow is over how long callers are counted.
	callersWindow = time.Minute
	// callerRegionsMax bounds the regions that metrics tell apart; the others count as one.
	callerRegionsMax = 64
	otherRegions     = "other"
	// unknownRegion is that of gateways which tell none.
	unknownRegion = "unknown"
)

// callerCounts is what gateways say of their callers. Safe for concurrent use.
type callerCounts struct {
	mu     sync.Mutex
	window *locality.Window
	total  map[string]uint64 // acquires by region, since the start
}

func newCallerCounts(region string) *callerCounts {
	return &callerCounts{window: locality.NewWindow(callersWindow, 0), total: map[string]uint64{cmp.Or(region, unknownRegion): 0}}
}

// add takes in what a gateway of a region tells, at a time since the start.
func (c *callerCounts) add(now time.Duration, region string, samples []*nodev1.CallerSample) {
	c.mu.Lock()
	defer c.mu.Unlock()
	label := cmp.Or(region, unknownRegion)
	if _, known := c.total[label]; !known && len(c.total) >= callerRegionsMax {
		label = otherRegions
	}
	for _, s := range samples {
		took := locality.TookOf(s.LatencyBuckets, s.LatencySumUs)
		c.window.Add(now, s.Prefix, region, &took)
		c.total[label] += took.Total()
	}
}

func (c *callerCounts) report(now time.Duration) locality.Report {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.window.Report(now)
}

func (c *callerCounts) totals() map[string]uint64 {
	c.mu.Lock()
	defer c.mu.Unlock()
	return maps.Clone(c.total)
}

// register makes the metric.
func (c *callerCounts) register(reg *prometheus.Registry) {
	desc := prometheus.NewDesc("mortise_node_acquires_total", "Acquires granted at once, by the region of the gateway that asked.", []string{"caller_region"}, nil)
	reg.MustRegister(collector{desc, func(ch chan<- prometheus.Metric) {
		for region, n := range c.totals() {
			ch <- prometheus.MustNewConstMetric(desc, prometheus.CounterValue, float64(n), region)
		}
	}})
}

// hearCallers takes from a gateway's frame where it is and what its callers see.
func (n *Node) hearCallers(s *stream, f *nodev1.ExchangeRequest) {
	if f.Region != "" || f.RttUs != 0 {
		s.mu.Lock()
		s.region = cmp.Or(f.Region, s.region)
		s.trip = cmp.Or(time.Duration(f.RttUs)*time.Microsecond, s.trip)
		s.mu.Unlock()
	}
	if len(f.Callers) > 0 {
		n.callers.add(n.uptime(), s.region, f.Callers) // only this goroutine writes it
	}
}

// distances are the round trips to the gateways connected, the smallest by region.
func (ss *streams) distances() map[string]time.Duration {
	ss.mu.RLock()
	open := slices.Collect(maps.Values(ss.open))
	ss.mu.RUnlock()
	trips := make(map[string]time.Duration)
	for _, s := range open {
		s.mu.Lock()
		region, trip := s.region, s.trip
		s.mu.Unlock()
		if known := trips[region]; region != "" && trip > 0 && (known == 0 || trip < known) {
			trips[region] = trip
		}
	}
	return trips
}
