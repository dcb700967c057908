//go:build system

package sim

import (
	"fmt"
	"testing"

	"github.com/mortise-lock/mortise/ops/test/history"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/shard"
)

// limitScenario is a scenario with one counted lock, to which check_limits.go applies.
type limitScenario struct {
	*World
	t     *testing.T
	admin *Client
}

const limitedName = "gpu"

func newLimitScenario(t *testing.T, cfg Config) limitScenario {
	w := scenario(t, cfg)
	w.names = []lockName{{limitedName, lockv1.Mode_MODE_COUNTED, 1}}
	return limitScenario{w, t, w.AddClient()}
}

// await requires a change to end with the given outcome.
func (w limitScenario) await(change *LimitChange, want history.Outcome) {
	w.t.Helper()
	if !w.Until(10*second, func() bool { return change.Done }) || change.Outcome != want {
		w.t.Fatalf("got %+v, want the outcome %v; problems: %v", *change, want, w.problems)
	}
}

func (w limitScenario) set(permits int) {
	w.t.Helper()
	w.await(w.admin.SetLimit("g*", permits), history.OK)
}

// acquire starts an acquire that omits the limit.
func (w limitScenario) acquire(s *Session, permits uint32) *Grant {
	return w.Lock(s, Request{Name: limitedName, Mode: lockv1.Mode_MODE_COUNTED, Permits: permits, Wait: Wait}, second)
}

func (w limitScenario) open() *Session { return w.AddClient().Open(defaultTTL) }

func (w limitScenario) expect(g *Grant, want GrantState) {
	w.t.Helper()
	w.Run(2 * second)
	if g.State != want {
		w.t.Fatalf("got the state %d, want %d; problems: %v", g.State, want, w.problems)
	}
}

func (w limitScenario) end() {
	w.t.Helper()
	end(w.t, w.World)
	w.final.checkHistory()
	if len(w.problems) > 0 {
		w.t.Fatal(w.problems[0])
	}
}

// TestRejectedWaitKeepsHolds lowers and removes a limit while a session waits and has other holds in the shard. The
// session's gateway sometimes misses the rejection.
func TestRejectedWaitKeepsHolds(t *testing.T) {
	for _, permits := range []int{1, NoLimit} {
		for _, failover := range []bool{false, true} {
			w := newLimitScenario(t, Config{Seed: 1})
			w.set(2)
			s := w.open()
			holds := []*Grant{w.Lock(s, exclusive("x", 0), second), w.acquire(s, 1)}
			waiter := w.acquire(s, 2)
			w.expect(waiter, Pending)
			if leader := w.Leader(1); failover {
				for g := range w.gws {
					w.after(2*second, w.CutOneWay(w.Node(leader), w.Gateway(g+1)))
				}
				w.after(second, func() { w.Crash(leader) })
				w.after(5*second, func() { w.Restart(leader) })
			}
			w.admin.SetLimit("g*", permits)
			w.Run(3 * defaultTTL)
			if waiter.Outcome != history.Rejected || !holds[0].Protected() || !holds[1].Protected() {
				t.Fatalf("limit %d, failover %t: the wait ended as %v, and the holds were lost by %v and %v",
					permits, failover, waiter.Outcome, holds[0].Lost, holds[1].Lost)
			}
			w.end()
		}
	}
}

// TestLimitChangeWhileFrozen raises a limit after the source has frozen the lock, and delays the import until the
// destination has swept its own locks. Only a second sweep can then admit the waiter.
func TestLimitChangeWhileFrozen(t *testing.T) {
	for seed := range uint64(4) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			w := newLimitScenario(t, Config{Seed: seed, Shards: 2, Driver: true})
			w.set(0)
			waiter, source := w.acquire(w.open(), 1), w.shardOf(limitedName)
			w.expect(waiter, Pending)
			for i, id := range []shard.ID{source, 3 - source, 0} {
				w.Transfer(id, i+1)
			}
			var change *LimitChange
			w.faults.onFrozen = func(shard.ID, shard.ID) { change = w.admin.SetLimit("g*", 1) }
			heal := w.Slow(w.Node(1), w.Node(2), 300*ms)
			migrate(w.World, limitedName)
			if !w.Until(20*second, func() bool { return change != nil }) {
				t.Fatal("the lock was not frozen")
			}
			w.await(change, history.OK)
			heal()
			w.expect(waiter, Held)
			if w.shardOf(limitedName) == source || w.stats.Paths[pathFrozenWithOldLimit] == 0 {
				t.Error("the lock did not migrate with its old limit")
			}
			w.end()
		})
	}
}

// TestLimitChangeWithoutQuorum checks that a change is not confirmed while a shard has no leader with the new map, and
// that the change reaches the shard's queue without another call.
func TestLimitChangeWithoutQuorum(t *testing.T) {
	w := newLimitScenario(t, Config{Seed: 1})
	w.set(0)
	waiter := w.acquire(w.AddClient().Open(60*second), 1)
	change := w.admin.SetLimit("g*", 1)
	w.Until(second, func() bool { return w.maps.acked == w.maps.newest.Generation && len(w.limits.versions) == 3 })
	w.PauseAll(2 * confirmTimeout)
	w.await(change, history.Unconfirmed)
	w.Run(2 * confirmTimeout)
	w.expect(waiter, Held)
	w.end()
}
