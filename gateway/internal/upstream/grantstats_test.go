package upstream

import (
	"fmt"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/gateway/core"
	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/placement/locality"
	"github.com/prometheus/client_golang/prometheus"
)

// traffic drives a grantStats as the loop does.
type traffic struct {
	*grantStats
	now core.Time
	id  uint64
}

func newTraffic(pins ...*placementv1.Pin) *traffic {
	tr := &traffic{grantStats: newGrantStats(prometheus.ObserverFunc(func(float64) {}))}
	tr.observe([]core.Input{{Kind: core.MapUpdate, Map: &placementv1.Map{Pins: pins}}}, nil, 0)
	return tr
}

func (tr *traffic) send(name string) uint64 {
	tr.id++
	q := &nodev1.Request{Id: tr.id, Op: &nodev1.Request_Acquire{Acquire: &nodev1.Acquire{Name: name}}}
	tr.observe(nil, []core.NodeSend{{Node: 1, Requests: []*nodev1.Request{q}}}, tr.now)
	return tr.id
}

func (tr *traffic) respond(id uint64, r *nodev1.AcquireResult) {
	resp := &nodev1.Response{Id: id, Result: &nodev1.Response_Acquire{Acquire: r}}
	tr.observe([]core.Input{{Kind: core.NodeFrame, Node: 1,
		Response: &nodev1.ExchangeResponse{Responses: []*nodev1.Response{resp}}}}, nil, tr.now)
}

var (
	grantedResult = &nodev1.AcquireResult{State: &nodev1.AcquireResult_Granted{Granted: &nodev1.Granted{Token: 1}}}
	waitingResult = &nodev1.AcquireResult{State: &nodev1.AcquireResult_Waiting{Waiting: &nodev1.Waiting{}}}
	endedResult   = &nodev1.AcquireResult{State: &nodev1.AcquireResult_Ended{Ended: &nodev1.Ended{}}}
)

// Only acquires granted without queueing are counted, and they are reported at most once a second.
func TestGrantStats(t *testing.T) {
	tr := newTraffic(&placementv1.Pin{}, &placementv1.Pin{Prefix: "jobs/eu/"})
	first, waits, rejected := tr.send("orders/1"), tr.send("orders/2"), tr.send("orders/3")
	pinned := tr.send("jobs/eu/1")
	tr.now += 80 * time.Millisecond
	tr.respond(first, grantedResult)
	tr.respond(first, grantedResult) // duplicate
	tr.respond(waits, waitingResult)
	tr.respond(rejected, endedResult)
	tr.now += time.Second
	tr.respond(waits, grantedResult)
	tr.respond(pinned, grantedResult)
	got := tr.takeReport(1, tr.now)
	if len(got) != 2 || got[0].Prefix != "orders/" || acquiresOf(got[0]) != 1 || got[0].LatencySumUs != 80_000 ||
		got[1].Prefix != "jobs/eu/" || acquiresOf(got[1]) != 1 {
		t.Fatalf("got report %v, want one acquire each for orders/ and jobs/eu/", got)
	}
	if k := locality.HistogramOf(got[0].LatencyBuckets, got[0].LatencySumUs); k.Total() != 1 ||
		k.Mean() != 80*time.Millisecond {
		t.Errorf("got latencies %v, want one of 80ms", k)
	}
	tr.respond(tr.send("orders/4"), grantedResult)
	if got := tr.takeReport(1, tr.now+reportInterval-1); got != nil {
		t.Errorf("got report %v before the interval elapsed", got)
	}
	if got := tr.takeReport(1, tr.now+reportInterval); len(got) != 1 || acquiresOf(got[0]) != 1 {
		t.Errorf("got report %v, want one acquire", got)
	}
	if got := tr.takeReport(1, tr.now+time.Hour); got != nil {
		t.Errorf("got report %v, want none", got)
	}
}

func acquiresOf(s *nodev1.CallerSample) uint64 {
	latencies := locality.HistogramOf(s.LatencyBuckets, s.LatencySumUs)
	return latencies.Total()
}

// Beyond the prefix limit, acquires are counted under their pins and none is dropped.
func TestReportPrefixesAreBounded(t *testing.T) {
	tr := newTraffic(&placementv1.Pin{}, &placementv1.Pin{Prefix: "b"})
	for i := range 2 * maxReportPrefixes {
		tr.respond(tr.send(fmt.Sprint("a", i, "/x")), grantedResult)
		tr.respond(tr.send(fmt.Sprint("b", i, "/x")), grantedResult)
	}
	sum, byPrefix := uint64(0), map[string]uint64{}
	for _, s := range tr.takeReport(1, time.Hour) {
		sum += acquiresOf(s)
		byPrefix[s.Prefix] = acquiresOf(s)
	}
	if sum != 4*maxReportPrefixes || len(byPrefix) != maxReportPrefixes+2 || byPrefix[""] != 3*maxReportPrefixes/2 ||
		byPrefix["b"] != 3*maxReportPrefixes/2 {
		t.Errorf("%d acquires under %d prefixes: %d under the empty one, %d under b",
			sum, len(byPrefix), byPrefix[""], byPrefix["b"])
	}
}

func TestGrantStatsDoNotAllocate(t *testing.T) {
	step := countOne()
	step()
	if n := testing.AllocsPerRun(1000, step); n != 0 {
		t.Errorf("got %v allocations per acquire, want 0", n)
	}
}

// countOne returns a function that records one acquire and its grant.
func countOne() func() {
	var pins []*placementv1.Pin
	for i := range 1000 {
		pins = append(pins, &placementv1.Pin{Prefix: fmt.Sprintf("tenant-%04d/", i)})
	}
	tr := newTraffic(append([]*placementv1.Pin{{}}, pins...)...)
	q := &nodev1.Request{Op: &nodev1.Request_Acquire{Acquire: &nodev1.Acquire{Name: "tenant-0500/orders/00017"}}}
	resp := &nodev1.Response{Result: &nodev1.Response_Acquire{Acquire: grantedResult}}
	sent := []core.NodeSend{{Node: 1, Requests: []*nodev1.Request{q}}}
	inputs := []core.Input{
		{Kind: core.NodeFrame, Node: 1, Response: &nodev1.ExchangeResponse{Responses: []*nodev1.Response{resp}}},
	}
	return func() {
		q.Id++
		resp.Id++
		tr.observe(nil, sent, tr.now)
		tr.now += time.Millisecond
		tr.observe(inputs, nil, tr.now)
	}
}

// BenchmarkGrantStats measures the cost per acquire with 1,000 pins.
func BenchmarkGrantStats(b *testing.B) {
	step := countOne()
	for b.Loop() {
		step()
	}
}
