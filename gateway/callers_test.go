package gateway

import (
	"fmt"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/gateway/core"
	"github.com/mortise-lock/mortise/placement/locality"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	nodev1 "github.com/mortise-lock/mortise/proto/mortise/node/v1"
	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
)

// traffic goes by a grants as by the loop.
type traffic struct {
	*grants
	now core.Time
	id  uint64
}

func newTraffic(pins ...*placementv1.Pin) *traffic {
	tr := &traffic{grants: newGrants()}
	tr.follow([]core.Input{{Kind: core.MapUpdate, Map: &placementv1.Map{Pins: pins}}}, nil, 0)
	return tr
}

func (tr *traffic) ask(name string) uint64 {
	tr.id++
	q := &nodev1.Request{Id: tr.id, Op: &nodev1.Request_Acquire{Acquire: &nodev1.Acquire{Name: name}}}
	tr.follow(nil, []core.NodeSend{{Node: 1, Requests: []*nodev1.Request{q}}}, tr.now)
	return tr.id
}

func (tr *traffic) answer(id uint64, r *nodev1.AcquireResult) {
	resp := &nodev1.Response{Id: id, Result: &nodev1.Response_Acquire{Acquire: r}}
	tr.follow([]core.Input{{Kind: core.NodeFrame, Node: 1, Response: &nodev1.ExchangeResponse{Responses: []*nodev1.Response{resp}}}}, nil, tr.now)
}

var (
	grantedAnswer = &nodev1.AcquireResult{State: &nodev1.AcquireResult_Granted{Granted: &lockv1.GrantedEvent{Token: 1}}}
	waitingAnswer = &nodev1.AcquireResult{State: &nodev1.AcquireResult_Waiting{Waiting: &lockv1.WaitingEvent{}}}
	endedAnswer   = &nodev1.AcquireResult{State: &nodev1.AcquireResult_Ended{Ended: &lockv1.EndedEvent{}}}
)

// TestGrants: what was granted at once counts, with what it took, and is told once a
// second.
func TestGrants(t *testing.T) {
	tr := newTraffic(&placementv1.Pin{}, &placementv1.Pin{Prefix: "jobs/eu/"})
	first, waits, rejected := tr.ask("orders/1"), tr.ask("orders/2"), tr.ask("orders/3")
	pinned := tr.ask("jobs/eu/1")
	tr.now += 80 * time.Millisecond
	tr.answer(first, grantedAnswer)
	tr.answer(first, grantedAnswer) // a repetition
	tr.answer(waits, waitingAnswer)
	tr.answer(rejected, endedAnswer)
	tr.now += time.Second
	tr.answer(waits, grantedAnswer)
	tr.answer(pinned, grantedAnswer)
	got := tr.due(1, tr.now)
	if len(got) != 2 || got[0].Prefix != "orders/" || got[0].Acquires != 1 || got[0].LatencySumUs != 80_000 || got[1].Prefix != "jobs/eu/" || got[1].Acquires != 1 {
		t.Fatalf("told %v", got)
	}
	if k := locality.TookOf(got[0].LatencyBuckets, got[0].LatencySumUs); k.Total() != 1 || k.Mean() != 80*time.Millisecond {
		t.Errorf("it took %v", k)
	}
	tr.answer(tr.ask("orders/4"), grantedAnswer)
	if got := tr.due(1, tr.now+grantsEvery-1); got != nil {
		t.Errorf("told %v too soon", got)
	}
	if got := tr.due(1, tr.now+grantsEvery); len(got) != 1 || got[0].Acquires != 1 {
		t.Errorf("told %v", got)
	}
	if got := tr.due(1, tr.now+time.Hour); got != nil {
		t.Errorf("told %v again", got)
	}
}

// TestGrantPrefixesHaveABound: beyond it, acquires count under their pins, and none is
// forgotten.
func TestGrantPrefixesHaveABound(t *testing.T) {
	tr := newTraffic(&placementv1.Pin{}, &placementv1.Pin{Prefix: "b"})
	for i := range 2 * grantPrefixes {
		tr.answer(tr.ask(fmt.Sprint("a", i, "/x")), grantedAnswer)
		tr.answer(tr.ask(fmt.Sprint("b", i, "/x")), grantedAnswer)
	}
	sum, byPrefix := uint64(0), map[string]uint64{}
	for _, s := range tr.due(1, time.Hour) {
		sum += s.Acquires
		byPrefix[s.Prefix] = s.Acquires
	}
	if sum != 4*grantPrefixes || len(byPrefix) != grantPrefixes+2 || byPrefix[""] != 3*grantPrefixes/2 || byPrefix["b"] != 3*grantPrefixes/2 {
		t.Errorf("%d acquires under %d prefixes: %d under the empty one, %d under b", sum, len(byPrefix), byPrefix[""], byPrefix["b"])
	}
}

// TestGrantsAllocateNothing: counting costs an acquire no memory.
func TestGrantsAllocateNothing(t *testing.T) {
	step := countOne()
	step()
	if n := testing.AllocsPerRun(1000, step); n != 0 {
		t.Errorf("%v allocations per acquire", n)
	}
}

// countOne returns what the loop does for one more acquire.
func countOne() func() {
	var pins []*placementv1.Pin
	for i := range 1000 {
		pins = append(pins, &placementv1.Pin{Prefix: fmt.Sprintf("tenant-%04d/", i)})
	}
	tr := newTraffic(append([]*placementv1.Pin{{}}, pins...)...)
	q := &nodev1.Request{Op: &nodev1.Request_Acquire{Acquire: &nodev1.Acquire{Name: "tenant-0500/orders/00017"}}}
	resp := &nodev1.Response{Result: &nodev1.Response_Acquire{Acquire: grantedAnswer}}
	sent := []core.NodeSend{{Node: 1, Requests: []*nodev1.Request{q}}}
	heard := []core.Input{{Kind: core.NodeFrame, Node: 1, Response: &nodev1.ExchangeResponse{Responses: []*nodev1.Response{resp}}}}
	return func() {
		q.Id++
		resp.Id++
		tr.follow(nil, sent, tr.now)
		tr.now += time.Millisecond
		tr.follow(heard, nil, tr.now)
	}
}

// BenchmarkGrants is what counting costs the loop per acquire, with 1,000 pins.
func BenchmarkGrants(b *testing.B) {
	step := countOne()
	for b.Loop() {
		step()
	}
}
