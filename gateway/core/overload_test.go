package core

import (
	"fmt"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/gateway/core/internal/route"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/reason"
)

func TestShedOnlyUnderStandingQueue(t *testing.T) {
	w := newSim(1, 1, 1)
	w.boot()
	c, n := w.open(1), w.nodes[0]
	held := c.acquire("held", 0)
	w.settle()
	c.poll()
	for i := range 2 * route.MinInFlight {
		c.acquire(fmt.Sprint(i), 0)
	}
	respondAfter := func(d time.Duration) {
		w.now += d
		w.serve(n, n.in[0])
		w.step(Input{Kind: NodeFrame, Node: n.id, Response: n.out[len(n.out)-1]})
		n.in, n.out = n.in[1:], nil
	}
	expect := func(when string, forwarded bool, send func()) {
		t.Helper()
		c.poll()
		before := len(n.in)
		send()
		var f *lockv1.Failure
		for _, e := range c.poll() {
			f = e.GetEnded().GetFailure()
		}
		if (len(n.in) > before) != forwarded || (reason.Of(f) == reason.Overloaded && f.Detail.RetryAfterMs > 0) == forwarded {
			t.Fatalf("%s: %d requests forwarded, failure %v", when, len(n.in)-before, f)
		}
	}
	acquire := func() { c.acquire(fmt.Sprint("new/", c.seq), 0) }
	w.now += time.Second
	expect("unresponsive leader", true, acquire)
	respondAfter(0)
	expect("one slow response", true, acquire)
	respondAfter(route.TargetLatency)
	expect("standing queue", false, acquire)
	expect("release", true, func() { c.release(held) })
	expect("resent acquire", true, func() {
		op := c.acquireOp(c.seq, 0)
		op.GetAcquire().Resent = true
		c.send(op)
	})
	w.settle()
	expect("drained", true, acquire)
}
