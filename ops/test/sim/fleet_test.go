//go:build system

package sim

import (
	"fmt"
	"testing"

	"github.com/mortise-lock/mortise/node/worker"
	"github.com/mortise-lock/mortise/ops/internal/loadgen"
	"github.com/mortise-lock/mortise/ops/test/history"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"google.golang.org/grpc/codes"
)

// pairTimeout is the time after which an open-loop client cancels its acquire.
const pairTimeout = 2 * second

// fleet is the simulated counterpart of loadgen.Fleet: sessions that hold long-lived locks and offer open-loop load.
type fleet struct {
	t        *testing.T
	w        *World
	sessions []*Session
	locks    int
	serial   int // number in the most recently generated lock name
}

// newFleet opens sessions with a TTL of 10 s, spread over one renewal interval, and acquires their long-lived locks.
func newFleet(t *testing.T, w *World, sessions, locksPerSession int) *fleet {
	t.Helper()
	const ttl, inFlight = 10 * second, 4096
	f := &fleet{t: t, w: w, locks: sessions * locksPerSession}
	for range sessions {
		f.sessions = append(f.sessions, w.AddClient().Open(ttl))
		w.Run(ttl / 3 / Time(sessions))
	}
	granted := 0
	var next func()
	next = func() {
		if f.serial < f.locks {
			f.acquire(Wait).onGranted = func(*Grant) { granted++; next() }
		}
	}
	for range inFlight {
		next()
	}
	if !w.Until(300*second, func() bool { return granted == f.locks }) {
		t.Fatalf("%d of %d locks were granted; problems: %v", granted, f.locks, w.problems)
	}
	return f
}

// acquire requests a fresh 60-byte name in the next session.
func (f *fleet) acquire(wait Time) *Grant {
	f.serial++
	return f.sessions[f.serial%len(f.sessions)].Acquire(exclusive(fmt.Sprintf("fleet/%054d", f.serial), wait))
}

// offer starts acquire+release pairs as a Poisson process, and then waits for the last deadline. Goodput is the
// number of pairs per second that completed while the load lasted.
func (f *fleet) offer(rate int, duration Time) (counts loadgen.Counts, goodput int) {
	f.t.Helper()
	w := f.w
	w.onFrame = func(frame any) {
		response, _ := frame.(*lockv1.StreamResponse)
		for _, r := range response.GetReplies() {
			if codes.Code(r.GetFailure().GetCode()) == codes.ResourceExhausted {
				counts.Rejections++
			}
		}
	}
	defer func() { w.onFrame = nil }()
	ended := func(g *Grant) {
		if g.Outcome == history.OK && g.Lost == 0 {
			counts.Completed++
		}
	}
	nodeBefore, gatewayBefore := f.cpuUsed()
	for end := w.now + duration; w.now < end && len(w.problems) == 0; w.Run(w.exp(second / Time(rate))) {
		counts.Offered++
		g := f.acquire(pairTimeout)
		g.onGranted, g.onEnded = (*Grant).Release, ended
	}
	goodput = int(float64(counts.Completed) / duration.Seconds())
	node, gateway := f.cpuUsed()
	w.Run(pairTimeout)
	counts.Failed = counts.Offered - counts.Completed
	f.t.Logf("%d pairs/s for %v: goodput %d/s, %d rejections, %d failed; workers %d%% busy, gateways %d%%",
		rate, duration, goodput, counts.Rejections, counts.Failed,
		100*(node-nodeBefore)/duration, 100*(gateway-gatewayBefore)/duration)
	return counts, goodput
}

// cpuUsed returns the mean CPU time of a worker and of a gateway so far.
func (f *fleet) cpuUsed() (node, gateway Time) {
	for _, n := range f.w.nodes {
		for _, l := range n.loops {
			node += l.cpu.used / Time(len(f.w.nodes)*len(n.loops))
		}
	}
	for _, g := range f.w.gws {
		gateway += g.cpu.used / Time(len(f.w.gws))
	}
	return node, gateway
}

// checkDrained is like checkKept, and also requires that no registration has expired.
func (f *fleet) checkDrained() {
	f.t.Helper()
	f.checkKept()
	if n := f.w.Expired(); n > 0 {
		f.t.Fatalf("%d registrations expired", n)
	}
}

// checkKept requires that no lock was lost, and that within 30 s only the long-lived locks remain.
func (f *fleet) checkKept() {
	f.t.Helper()
	w := f.w
	holds, backlog := f.state()
	for end := w.now + 30*second; (holds != f.locks || backlog > 0) && w.now < end && len(w.problems) == 0; {
		w.Run(100 * ms)
		holds, backlog = f.state()
	}
	var lost uint64
	for _, n := range w.stats.LostBy {
		lost += n
	}
	if lost > 0 || holds != f.locks || backlog > 0 || len(w.problems) > 0 {
		f.t.Fatalf("%d locks lost, %d registrations expired, %d holds for %d locks, %d requests queued; problems: %v",
			lost, w.Expired(), holds, f.locks, backlog, w.problems)
	}
}

// state returns the holds at the leaders, and the unfinished requests in nodes and gateways.
func (f *fleet) state() (holds, backlog int) {
	for _, id := range f.w.lockShards() {
		if n := f.w.leader(id); n != nil {
			st, _ := n.loopOf(id).w.Status(id)
			holds += st.Holds
			backlog += st.Waits + st.Pending + st.Queued
		}
	}
	for _, n := range f.w.nodes {
		for _, l := range n.loops {
			backlog += l.w.Backlog()
		}
	}
	for _, g := range f.w.gws {
		backlog += g.core.Stats().Outstanding
	}
	return holds, backlog
}

func unplannedLeaderChanges(w *World) int {
	return sumCounter(func(c worker.Counters) uint64 { return c.UnplannedElections + c.DiskStalls }, w.nodes...)
}
