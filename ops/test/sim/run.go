package sim

import (
	"fmt"
	"maps"
	"runtime/debug"
	"slices"

	"github.com/mortise-lock/mortise/node/worker"
	"github.com/mortise-lock/mortise/ops/test/checker"
	"github.com/mortise-lock/mortise/ops/test/history"
	"github.com/mortise-lock/mortise/placement"
	"github.com/mortise-lock/mortise/shard"
)

// Result is the outcome of a run.
type Result struct {
	Hash     uint64
	Took     Time // virtual time
	Stats    Stats
	Problems []Problem
	History  []history.Event
}

// Liveness bounds in a healed cluster: for every shard to grant a lock, for sessions to close, and for an
// abandoned lock to become free.
const (
	serveWithin = 20 * second
	closeWithin = 40 * second
	freeWithin  = 20 * second
)

// Run simulates one seed: it starts the cluster, runs the workload under faults, heals them, and performs the
// end-of-run checks. It stops at the first violation.
func Run(cfg Config) Result {
	w := New(cfg)
	w.survive(w.life)
	w.judge()
	w.stats.Moves = w.maps.newest.NextOperatorId
	return Result{Hash: w.hash, Took: w.now, Stats: w.stats, Problems: w.problems, History: w.history}
}

// catchPanic runs f and records a panic as a violation.
func (w *World) survive(f func()) {
	defer func() {
		if r := recover(); r != nil {
			w.violate("panic", fmt.Sprintf("%v\n%s", r, debug.Stack()))
		}
	}()
	f()
}

// checkHistory runs package checker on the recorded history.
func (w *World) judge() {
	if len(w.problems) > 0 {
		return // the run stopped early, so the history is incomplete
	}
	for _, v := range checker.Check(w.history, checker.Options{ServeWithin: history.Time(serveWithin), Shards: w.probed, FreeWithin: history.Time(freeWithin), MaxViolations: 3}) {
		w.problems = append(w.problems, Problem{Time(v.At), v.Promise, v.String() + w.quote(v.Events)})
	}
}

// formatEvents formats the history events with the given indices, one per line.
func (w *World) quote(events []int) string {
	s := ""
	for _, i := range events {
		s += "\n    " + eventText(&w.history[i])
	}
	return s
}

func (w *World) life() {
	if w.Start(); len(w.problems) > 0 {
		return
	}
	for _, c := range w.Clients {
		c.work(w.cfg.Load)
	}
	if w.cfg.Regions > 1 {
		w.regionsAlone()
	}
	w.startStorm(w.cfg.Storm)
	w.Run(w.cfg.Storm.Length)
	w.Heal()
	w.serve()
	w.Run(2 * second)
	if w.cfg.Tail > 0 {
		w.moveOn(w.now + w.cfg.Tail)
		w.Run(w.cfg.Tail)
		w.lookAtAll()
	}
	w.finish()
}

// describeAll describes every lock of the workload and the composite faults, so that the history reveals
// orphaned holds.
func (w *World) lookAtAll() {
	c := w.AddClient()
	c.quiet = true
	for _, n := range w.names {
		c.Describe(n.name)
	}
	for k := range w.fresh {
		c.Describe(freshName(k + 1))
	}
	w.Run(4 * second)
}

// violateIfFirst records a violation unless there already is one. It is for timeouts, since any violation
// makes Until fail.
func (w *World) stuck(promise, text string) {
	if len(w.problems) == 0 {
		w.violate(promise, text)
	}
}

// allShardsHaveLeaders reports whether every shard has a leader that is ready to serve.
func (w *World) allLed() bool {
	for _, id := range w.groups() {
		if w.leader(id) == nil {
			return false
		}
	}
	return true
}

// checkShutdown releases all locks and then closes all sessions, checking for leaks after each stage. It then
// waits for placement, replicas and maps to converge.
func (w *World) finish() {
	if len(w.problems) > 0 {
		return
	}
	w.stopApps = true
	for _, c := range w.Clients {
		if c.un != nil {
			c.un.settle()
		}
		for _, s := range c.all {
			for _, g := range slices.Clone(s.list) {
				g.Cancel()
				g.Release()
			}
		}
	}
	// Holds of killed clients remain until their sessions expire.
	longest := 10 * second
	if w.cfg.Load != nil {
		longest = max(longest, slices.Max(w.cfg.Load.TTLs))
	}
	if !w.Until(longest+10*second, func() bool { return w.stats.Events%64 == 0 && w.heldOrQueued() == "" }) {
		w.stuck("P6", "after all clients released their locks: "+w.heldOrQueued()+w.whoHolds())
		return
	}
	var sessions []*Session
	for _, c := range w.Clients {
		if c.un != nil {
			c.un.close()
		}
		for _, s := range slices.Clone(c.all) {
			sessions = append(sessions, s)
			s.Close()
		}
	}
	over := func() bool {
		return !slices.ContainsFunc(sessions, func(s *Session) bool { return !s.over })
	}
	if !w.Until(closeWithin, over) {
		w.stuck("liveness", fmt.Sprintf("sessions did not close within %v in the healed cluster", closeWithin))
		return
	}
	w.every(second, func() { // scheduled even without a trace, so that tracing does not change the run
		if w.tracing() {
			w.note(nil, "remaining state: "+w.leftOver())
		}
	})
	if !w.Until(longest+15*second, w.atBaseline) {
		w.stuck("P6", "after all sessions closed: "+w.leftOver())
		return
	}
	if !w.Until(restWithin, w.atRest) {
		w.stuck("placement", fmt.Sprintf("placement did not quiesce within %v: %s", restWithin, w.restless()))
		return
	}
	if !w.Until(10*second, w.replicasEqual) {
		w.stuck("P9", "replicas did not converge on one applied index: "+w.describe())
	}
	if !w.Until(10*second, w.mapsEqual) {
		w.stuck("P9", "placement maps did not converge: "+w.staleMap())
	}
	w.tellBaseline()
}

// remainingLocks describes a shard that has holds or waits or lacks a leader, or returns "".
func (w *World) heldOrQueued() string {
	for _, id := range w.born() {
		n := w.leader(id)
		if n == nil {
			return fmt.Sprintf("shard %d has no leader", id)
		}
		if st, _ := n.loopOf(id).w.Status(id); st.Holds != 0 || st.Waits != 0 {
			return fmt.Sprintf("shard %d has %d holds and %d waits", id, st.Holds, st.Waits)
		}
	}
	return ""
}

// establishedShards returns the lock shards, except leaderless new shards that have only their bootstrap
// replica. If that replica is lost, the shard is removed when its migration is cancelled.
func (w *World) born() []shard.ID {
	return slices.DeleteFunc(w.locks(), func(id shard.ID) bool {
		s := placement.ShardByID(w.maps.newest, uint32(id))
		return placement.Founds(s, placement.ReplicaByID(s, s.BootstrapReplica)) && w.leader(id) == nil
	})
}

// formatHolders describes the workload's locks and formats their holders for a violation message. It advances
// virtual time.
func (w *World) whoHolds() string {
	s := ""
	c := w.AddClient()
	for _, n := range w.names {
		from := len(w.history)
		if h := w.Holders(c, n.name, 2*second); len(h) > 0 {
			s += fmt.Sprintf("; %s: %v, %d waiters", n.name, h, w.history[max(from, len(w.history)-1)].Waiters)
		}
	}
	return s
}

// leakedState describes session or request state that remains in a shard leader or gateway, or returns "".
func (w *World) leftOver() string {
	for _, id := range w.born() {
		n := w.leader(id)
		if n == nil {
			return fmt.Sprintf("shard %d has no leader", id)
		}
		st, _ := n.loopOf(id).w.Status(id)
		// Count only registrations with a lease. The others are idle or contain only migrated cached results.
		sessions := 0
		n.loopOf(id).w.Machine(id).Registrations(func(v shard.RegistrationView) bool {
			if v.NeedsLease() { // TestIdleRegistrations covers the collection of the others
				sessions++
			}
			return true
		})
		if st.Holds != 0 || st.Waits != 0 || sessions != 0 || st.Pending != 0 || st.Queued != 0 || st.Waiters != 0 {
			return fmt.Sprintf("shard %d has %d holds, %d waits, %d sessions, %d pending and %d queued commands, %d waiting callers",
				id, st.Holds, st.Waits, sessions, st.Pending, st.Queued, st.Waiters)
		}
	}
	for _, g := range w.gws {
		if g.core == nil {
			continue
		}
		if s := g.core.Stats(); s.Streams+s.Calls+s.Outstanding+s.Locates+s.Homeless > 0 {
			who := ""
			for _, st := range g.order {
				who += fmt.Sprintf("(stream from %v, open at the client: %v) ", st.c.a, st.c.aOpen)
			}
			return who + fmt.Sprintf("gateway %d has %d streams, %d calls, %d requests outstanding, %d locates, %d without a route",
				g.idx+1, s.Streams, s.Calls, s.Outstanding, s.Locates, s.Homeless)
		}
	}
	return ""
}

func (w *World) atBaseline() bool {
	// leakedState scans the whole cluster, which is too slow to do after every event.
	return w.stats.Events%64 == 0 && w.leftOver() == ""
}

func (w *World) tellBaseline() {
	for _, what := range []string{"holds", "waits", "sessions", "streams", "calls"} {
		w.record(history.Event{Kind: history.Baseline, Client: -1, Node: -1, Note: what})
	}
}

func (w *World) replicasEqual() bool {
	if w.stats.Events%64 != 0 {
		return false
	}
	for _, id := range w.groups() {
		hashes := map[uint64]bool{}
		applied := map[uint64]bool{}
		for _, r := range placement.ShardByID(w.maps.newest, uint32(id)).Replicas {
			n := w.byID[worker.NodeID(r.Node)]
			if n.dead {
				continue
			}
			if !n.running() {
				return false
			}
			at, hash, ok := n.loopOf(id).w.Hash(id)
			if !ok {
				return false
			}
			hashes[hash], applied[at] = true, true
		}
		if len(applied) > 1 {
			return false
		}
		if len(hashes) > 1 {
			w.violate("P9", fmt.Sprintf("replicas of shard %d differ at index %d", id, slices.Collect(maps.Keys(applied))[0]))
			return false
		}
	}
	return true
}

// clusterStatus formats the Raft status of every replica, one line per node.
func (w *World) describe() string {
	s := ""
	for _, n := range w.nodes {
		s += fmt.Sprintf("\n  node %d: up %v, paused %v, dead %v", n.id, n.p.up, n.p.paused, n.dead)
		if !n.running() {
			continue
		}
		for _, id := range w.groups() {
			st, ok := n.loopOf(id).w.Status(id)
			if !ok {
				continue
			}
			s += fmt.Sprintf("; shard %d: %s term %d leader %d ready %v applied %d of %d", id, st.Role, st.Term, st.Leader, st.Ready, st.Applied, st.LastIndex)
		}
	}
	return s
}
