//go:build system

package conformance

import (
	"context"
	"errors"
	"fmt"
	"os"
	"regexp"
	"strings"
	"time"

	mortise "github.com/mortise-lock/mortise/sdk"
)

// A hookKind selects a driver's hook. Each writes its events to stderr, in the format of printingHook. A faulty one
// then fails in the callback that request.HookAt names.
type hookKind string

const (
	hookPrints hookKind = "prints"
	hookThrows hookKind = "throws"
	hookBlocks hookKind = "blocks" // forever; in TypeScript, which has one thread, it returns a pending promise
)

// Patterns for a duration in milliseconds.
const (
	anyTime     = ` \d{1,5}`
	overASecond = ` \d{4,5}`
)

// printingHook is the hook of the Go driver.
func (r request) printingHook(_ context.Context, info mortise.AcquireInfo) mortise.Trace {
	report := func(event string, args ...any) {
		fmt.Fprintln(os.Stderr, append([]any{"hook", info.Name, event}, args...)...)
		switch {
		case event == r.HookAt && r.Hook == hookThrows:
			panic("a faulty hook")
		case event == r.HookAt && r.Hook == hookBlocks:
			select {}
		}
	}
	report("start", info.Mode, info.Tier, info.Wait)
	return mortise.Trace{
		Queued: func(mortise.Queued) { report("queued") },
		Acquired: func(g *mortise.Grant, waited time.Duration, err error) {
			outcome, token := "granted", mortise.Token(0)
			switch {
			case errors.Is(err, mortise.ErrHeld) && !errors.Is(err, context.Canceled):
				outcome = "busy"
			case err != nil:
				outcome = "failed"
			case g.Fenced():
				token = g.Token()
			}
			report("acquired", outcome, int64(token), waited.Milliseconds())
		},
		Suspect:   func(mortise.Suspect) { report("suspect") },
		Suspended: func() { report("suspended") },
		Resumed:   func(d time.Duration) { report("resumed", d.Milliseconds()) },
		Ended: func(held time.Duration, cause error) {
			reason := "released"
			if lost := new(mortise.LostError); errors.As(cause, &lost) {
				reason = lost.Reason.Name()
			}
			report("ended", reason, held.Milliseconds())
		},
	}
}

// observes waits until the hook's events for a lock are exactly those of the patterns.
func (t *trial) observes(name string, patterns ...string) {
	event := regexp.MustCompile("hook " + regexp.QuoteMeta(name) + " (.*)")
	want := regexp.MustCompile("^" + strings.Join(patterns, "; ") + "$")
	var got []string
	matched := becomesTrue(func() bool {
		log, _ := os.ReadFile(t.driver.Log)
		got = nil
		for _, m := range event.FindAllSubmatch(log, -1) {
			got = append(got, string(m[1]))
		}
		return want.MatchString(strings.Join(got, "; "))
	})
	t.require(matched, "the hook saw %q for %s, want %q", got, name, patterns)
}

func (t *trial) startEvent(waits bool) string {
	if t.fast() {
		return fmt.Sprint("start exclusive fast ", waits)
	}
	return fmt.Sprint("start exclusive strict ", waits)
}

func (t *trial) grantEvent(token uint64) string {
	if t.fast() {
		token = 0
	}
	return fmt.Sprint("acquired granted ", token)
}

func hookSeesWaitAndHold(t *trial) {
	release := t.rivalLocks(t.name)
	scope := t.open(request{Hook: hookPrints}).do(opScope)
	t.observes(t.name, t.startEvent(true), "queued")
	pause(settleTime)
	release()
	token := scope.proceeds()
	pause(settleTime)
	scope.leave().succeeds()
	t.observes(t.name, t.startEvent(true), "queued", t.grantEvent(token)+overASecond, "ended released"+overASecond)
}

func hookSeesFailures(t *trial) {
	t.useOwnProcess()
	c := t.open(request{Hook: hookPrints})
	busy := func(name string, r request) *call {
		r.Op, r.Name = opLock, t.name+"/"+name
		t.rivalLocks(r.Name)
		return c.start(r)
	}
	try := busy("try", request{Try: true}).returns(errHeld)
	t.observes(try.Name, t.startEvent(false), "acquired busy 0"+anyTime)
	limited := busy("limited", request{Timeout: slack}).returns(errHeld)
	t.observes(limited.Name, t.startEvent(true), "queued", "acquired busy 0"+overASecond)
	cancelled := busy("cancelled", request{Cancellable: true})
	t.observes(cancelled.Name, t.startEvent(true), "queued")
	cancelled.do(opCancel)
	t.observes(cancelled.Name, t.startEvent(true), "queued", "acquired failed 0"+anyTime)
}

func hookSeesLosses(t *trial) {
	c := t.open(request{Hook: hookPrints, TTL: expiringTTL})
	ends := func(name string, token uint64, events string) {
		t.observes(name, t.startEvent(true), t.grantEvent(token)+anyTime, events+anyTime)
	}
	g, token := c.hold(request{Op: opLock, Name: t.name + "/limited", MaxHold: settleTime})
	ends(g.Name, token, "ended max_hold")

	g, token = c.hold(request{Op: opLock, Name: t.name + "/forced"})
	t.forceRelease(g.Name)
	reasons := map[store]string{strictStore: "forced", embeddedStore: "strict_only", redisStore: "expired"} // see evict
	ends(g.Name, token, "ended "+reasons[t.store])

	g, token = c.hold(request{Op: opLock})
	c.setLink(condition{mute: true})
	ends(g.Name, token, "suspect; ended deadline")
}

func hookSeesUnnoticedLoss(t *trial) {
	c := t.open(request{Hook: hookPrints})
	g, token := c.hold(request{Op: opLock})
	t.endUnnoticed(c, token)
	g.do(opRelease).returns(errLost)
	g.do(opRelease).returns(errLost, succeeded)
	c.do(opClose).succeeds()
	end := "ended forced"
	if t.fast() {
		end = "ended expired"
	}
	t.observes(t.name, t.startEvent(true), t.grantEvent(token)+anyTime, end+anyTime)
}

// hookSeesUnansweredRelease closes the client during a release. The hold time must not include the release's wait,
// which takes at least two seconds.
func hookSeesUnansweredRelease(t *trial) {
	c := t.open(request{Hook: hookPrints, TTL: expiringTTL})
	g, token := c.hold(request{Op: opLock})
	c.setLink(condition{mute: true})
	g.do(opRelease)
	t.awaitFree(t.name)
	c.do(opClose)
	t.observes(t.name, t.startEvent(true), t.grantEvent(token)+anyTime, `ended released 1?\d{1,3}`)
}

func hookSeesClose(t *trial) {
	c := t.open(request{Hook: hookPrints})
	scope, token := c.hold(request{Op: opScope})
	all := c.start(request{Op: opLockAll, Names: []string{t.name + "/a", t.name + "/b"}}).succeeds()
	c.do(opClose)
	for i, name := range all.Names {
		t.observes(name, t.startEvent(false), t.grantEvent(all.result.Tokens[i])+anyTime, "ended closed"+anyTime)
	}
	end := "ended closed"
	if scope.leave().returns(errLost, succeeded).result.Outcome == succeeded { // Go keeps the grant of a scope valid
		end = "ended released"
	}
	t.awaitFree(t.name)
	t.observes(t.name, t.startEvent(true), t.grantEvent(token)+anyTime, end+anyTime)
}

func hookSeesSuspension(t *trial) {
	c := t.open(request{Hook: hookBlocks, HookAt: "resumed", TTL: expiringTTL})
	g, token := c.hold(request{Op: opLock, MaxSuspend: maxSuspend})
	c.setLink(condition{mute: true})
	g.do(opAwaitStop).succeeds()
	c.setLink(condition{})
	g.do(opAwaitResume).succeeds()
	t.observes(t.name, t.startEvent(true), t.grantEvent(token)+anyTime, "suspect", "suspended",
		"resumed"+anyTime+"(; suspect)?")
	c.works()
}

func throwingHook(t *trial) {
	for _, at := range []string{"start", "acquired", "ended"} {
		scope, token := t.open(request{Hook: hookThrows, HookAt: at}).hold(request{Op: opScope})
		t.staysHeld(t.name, token)
		scope.leave().succeeds()
		t.awaitFree(t.name)
	}
	// Java runs its hooks on a thread of their own, so the last failure can be logged after the release.
	t.require(becomesTrue(func() bool { return t.logged("a faulty hook") >= 3 }), "the hook's failures were not logged")
}

func blockingHook(t *trial) {
	c := t.open(request{Hook: hookBlocks, HookAt: "ended", TTL: expiringTTL})
	kept, token := c.hold(request{Op: opLock})
	lost, _ := c.hold(request{Op: opLock, Name: t.name + "/lost", MaxHold: settleTime})
	t.observes(lost.Name, ".*", "ended max_hold"+anyTime)
	pause(expiringTTL)
	t.staysHeld(t.name, token)
	kept.do(opCheck).succeeds()
	kept.do(opRelease) // in Go it waits for the hook, but must free the lock first
	t.awaitFree(t.name)
}
