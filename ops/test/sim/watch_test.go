//go:build system

package sim

import (
	"testing"

	"github.com/mortise-lock/mortise/node/worker"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
)

// observer follows one lock with blocking Describes.
type observer struct {
	last            *lockv1.DescribeResponse
	calls, failures int
	stopped         bool
}

func observe(c *Client, name string) *observer {
	o := new(observer)
	c.Watch(name, 30*second, func(r *lockv1.DescribeResponse) bool {
		o.calls++
		if r != nil {
			o.last = r
		} else {
			o.failures++
		}
		return !o.stopped
	})
	return o
}

// sees reports whether the observer's last result has exactly the given hold, or none if g is nil.
func (o *observer) sees(g *Grant) bool {
	hs := o.last.GetHolders()
	if g == nil {
		return o.last != nil && len(hs) == 0
	}
	return len(hs) == 1 && hs[0].Token == g.Token && hs[0].Options.GetValue() == g.Req.Value
}

// TestWatch checks that a blocking Describe reports each way in which a hold begins and ends without delay, across
// leader changes and migrations, and does not return in between.
func TestWatch(t *testing.T) {
	w := scenario(t, Config{Seed: 28, Shards: 2, Driver: true})
	o, req := observe(w.AddClient(), "x"), exclusive("x", Wait)
	req.Value = "10.0.0.7:443"
	expect := func(event string, g *Grant, within Time) {
		t.Helper()
		if !w.Until(within, func() bool { return o.sees(g) }) {
			t.Fatalf("%s: the observer has %v after %v", event, o.last, within)
		}
	}
	lock := func() *Grant { return w.Lock(w.AddClient().Open(10*second), req, second) }
	expect("start", nil, second)
	for _, fault := range []func(){
		func() {},
		func() { crashLeader(w, "x") },
		func() { migrate(w, "x") },
		func() { id := w.shardOf("x"); w.Transfer(id, w.Leader(id)%3+1) },
	} {
		g := lock()
		expect("grant", g, 20*ms)
		calls := o.calls
		fault()
		w.Run(20 * second)
		if o.calls != calls {
			t.Fatalf("%d calls returned without a change", o.calls-calls)
		}
		next := lock()
		g.Release()
		mustReach(t, w, second, func() bool { return next.State == Held })
		expect("handover", next, 20*ms)
		next.s.Close()
		expect("close", nil, 150*ms)
	}

	g := lock()
	expect("grant", g, 20*ms)
	calls := o.calls
	crashLeader(w, "x")
	w.Run(second) // the retry restarts the wait at the next leader, but the call must end on time
	w.Run(30 * second)
	if o.calls != calls+1 || !o.sees(g) {
		t.Errorf("%d calls returned within one wait, want 1", o.calls-calls)
	}
	g.s.c.Pause()
	expect("expiry", nil, 11*second)
	g.s.c.Resume()
	if o.failures > 0 {
		t.Errorf("%d calls failed", o.failures)
	}
	o.stopped = true
	w.Run(31 * second)
	endAndCheck(t, w)
}

// TestWatchersAreBounded checks that calls beyond the limit fail instead of blocking, that their clients still learn of
// a change, and that finished calls free their slots.
func TestWatchersAreBounded(t *testing.T) {
	w := scenario(t, Config{Seed: 29, Shards: 1, Limits: worker.Limits{WatchBytes: 1000}})
	c := w.AddClient() // the limit is divided among accounts
	first, other := observe(c, "x"), observe(c, "y")
	w.Run(second)
	third := observe(c, "x")
	w.Run(second)
	if first.failures+other.failures != 0 || third.failures == 0 {
		t.Fatalf("failures: %d, %d and %d; want some for the third only",
			first.failures, other.failures, third.failures)
	}
	first.stopped = true
	g := w.Lock(w.AddClient().Open(10*second), exclusive("x", 0), 5*second)
	w.Run(second)
	failures := third.failures
	w.Run(5 * second)
	if !first.sees(g) || !third.sees(g) || third.failures != failures {
		t.Errorf("got %v and %v, and %d more failures", first.last, third.last, third.failures-failures)
	}
}
