//go:build system

package conformance

import (
	"flag"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/ops/test/history"
	"github.com/mortise-lock/mortise/ops/test/machine"
)

var burstSize = flag.Int("burst", 10_000, "the number of acquires that TestBursts starts at once")

// noLimitMS is a time limit that outlasts any test.
const noLimitMS = 3_600_000

// TestBursts starts thousands of calls at once, in a process that has few file descriptors and holds another lock. The
// SDKs take turns, because a burst uses all the CPU time that it can get.
func TestBursts(t *testing.T) {
	install(t)
	for _, l := range languages {
		t.Run(l.name, func(t *testing.T) {
			machine.Watch(t)
			w := startTenants(t, 3, 1)
			p, leadership := w.startLeader(l.withFewDescriptors(), "leader", l.addresses(w.Servers...))
			for _, burst := range []struct {
				name string
				run  func(*world, *process)
			}{{"locks", burstOfLocks}, {"semaphore", burstOnSemaphore}, {"abandoned", burstOfAbandoned}} {
				passed := t.Run(burst.name, func(t *testing.T) {
					defer leadership.requireKept(t)
					burst.run(w.in(t), p)
					w.in(t).WaitHolds(t, 1)
				})
				if !passed {
					return
				}
			}
			// A renewal that the last burst has displaced would show only at the end of the lease.
			t.Parallel()
			time.Sleep(linkTTL)
			w.WaitHolds(t, 1)
			leadership.unlock(t)
			p.stop()
		})
	}
}

// withFewDescriptors returns the language with a driver that has macOS's default limit of open files, and the default
// heap of its runtime.
func (l language) withFewDescriptors() language {
	l.driver = append([]string{"sh", "-ec", `ulimit -n 256; exec "$@"`, "sh"}, l.driver...)
	l.driver = slices.DeleteFunc(l.driver, func(arg string) bool { return strings.HasPrefix(arg, "-Xmx") })
	return l
}

// startLeader starts a client with the default TTL, which acquires one lock.
func (w *world) startLeader(l language, lock string, endpoints []string, env ...string) (*process, *acquire) {
	w.T.Helper()
	p := startProcess(w.T, l, l.name, linkTTL, &history.Log{}, endpoints, slices.Concat(w.env, env)...)
	return p, p.start(command{Name: lock, Signal: true}).granted(w.T)
}

// requireKept requires that the client has not reported the end of the hold.
func (a *acquire) requireKept(t *testing.T) {
	t.Helper()
	if isClosed(a.done, time.Millisecond) {
		reportLosses(t, []*acquire{a}, "%s lost %s", a.p.Name, a.base.Name)
	}
}

func numberedNames(prefix string, n int) (names []string) {
	for i := range n {
		names = append(names, fmt.Sprint(prefix, i))
	}
	return names
}

// startAll starts an acquire of each name with the options of c, without waiting for any.
func (p *process) startAll(names []string, c command) (started []*acquire) {
	for _, name := range names {
		c.Name, c.Signal = name, true
		started = append(started, p.start(c))
	}
	return started
}

// releaseWhenGranted releases each grant as soon as it arrives.
func releaseWhenGranted(t *testing.T, acquires []*acquire) {
	for _, a := range acquires {
		go func() {
			select {
			case <-a.returned:
				a.startRelease()
			case <-t.Context().Done():
			}
		}()
	}
}

// awaitEnds waits for the last event of each acquire, and returns the number of grants. None may have been lost.
func awaitEnds(t *testing.T, acquires []*acquire) (granted int) {
	t.Helper()
	var lost []*acquire
	end := time.Now().Add(drainTime)
	for _, a := range acquires {
		if !isClosed(a.done, time.Until(end)) {
			t.Fatalf("%s: the acquire or release of %s did not return", a.p.Name, a.base.Name)
		}
		if a.token != 0 {
			granted++
		}
		if a.lost {
			lost = append(lost, a)
		}
	}
	if len(lost) > 0 {
		reportLosses(t, lost, "%d of %d grants were lost", len(lost), granted)
	}
	return granted
}

func burstOfLocks(w *world, p *process) {
	t, start := w.T, time.Now()
	held := p.startAll(numberedNames("record/", *burstSize), command{TimeoutMS: noLimitMS})
	for _, a := range held {
		if !isClosed(a.returned, drainTime-time.Since(start)) || a.token == 0 {
			t.Fatalf("%s was not granted within %v", a.base.Name, drainTime)
		}
	}
	acquired := time.Since(start)
	w.WaitHolds(t, len(held)+1)
	start = time.Now()
	for _, a := range held {
		a.startRelease()
	}
	awaitEnds(t, held)
	t.Logf("figure: %s acquired %d locks in %.1f s, and released them in %.1f s", p.Name, len(held),
		acquired.Seconds(), time.Since(start).Seconds())
}

// burstOnSemaphore releases nothing until all tasks have queued, so that a fast client too has them all waiting.
func burstOnSemaphore(w *world, p *process) {
	const permits = 10
	t, start := w.T, time.Now()
	tasks := p.startAll(slices.Repeat([]string{"pool"}, *burstSize/5),
		command{Mode: "counted", Limit: permits, TimeoutMS: noLimitMS})
	(&subject{w: w, log: w.log}).await(t, "pool", permits, len(tasks)-permits)
	if err := p.pair("beside the waiters"); err != nil {
		t.Error(err)
	}
	releaseWhenGranted(t, tasks)
	if granted := awaitEnds(t, tasks); granted < len(tasks) {
		t.Errorf("only %d of %d tasks got a permit", granted, len(tasks))
	}
	t.Logf("figure: %s passed %d tasks through a semaphore in %.1f s", p.Name, len(tasks), time.Since(start).Seconds())
}

func burstOfAbandoned(w *world, p *process) {
	acquires := p.startAll(numberedNames("abandoned/", *burstSize), command{TimeoutMS: 1})
	releaseWhenGranted(w.T, acquires)
	w.T.Logf("figure: %s was granted %d of %d acquires within 1 ms", p.Name, awaitEnds(w.T, acquires), len(acquires))
}
