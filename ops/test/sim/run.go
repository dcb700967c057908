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
	Elapsed  Time // virtual time
	Stats    Stats
	Problems []Problem
	History  []history.Event
}

// Liveness bounds in a healed cluster: for every shard to grant a lock, for sessions to close, and for an
// abandoned lock to become free.
const (
	serveTimeout = 20 * second
	closeTimeout = 40 * second
	freeTimeout  = 20 * second
)

// Run simulates one seed: it starts the cluster, runs the workload under faults, heals them, and performs the
// end-of-run checks. It stops at the first violation.
func Run(cfg Config) Result {
	w := New(cfg)
	w.catchPanic(w.runPhases)
	w.checkHistory()
	w.stats.Operators = w.maps.newest.NextOperatorId
	return Result{Hash: w.hash, Elapsed: w.now, Stats: w.stats, Problems: w.problems, History: w.history}
}

// catchPanic runs f and records a panic as a violation.
func (w *World) catchPanic(f func()) {
	defer func() {
		if r := recover(); r != nil {
			w.violate("panic", fmt.Sprintf("%v\n%s", r, debug.Stack()))
		}
	}()
	f()
}

// checkHistory runs package checker on the recorded history.
func (w *World) checkHistory() {
	if len(w.problems) > 0 {
		return // the run stopped early, so the history is incomplete
	}
	for _, v := range checker.Check(w.history, checker.Options{ServeWithin: history.Time(serveTimeout), Shards: w.probed, FreeWithin: history.Time(freeTimeout), MaxViolations: 3}) {
		w.problems = append(w.problems, Problem{Time(v.At), v.Promise, v.String() + w.formatEvents(v.Events)})
	}
}

// formatEvents formats the history events with the given indices, one per line.
func (w *World) formatEvents(events []int) string {
	s := ""
	for _, i := range events {
		s += "\n    " + eventText(&w.history[i])
	}
	return s
}

func (w *World) runPhases() {
	if w.Start(); len(w.problems) > 0 {
		return
	}
	for _, c := range w.Clients {
		c.runWorkload(w.cfg.Load)
	}
	if w.cfg.Regions > 1 {
		w.run()
	}
	w.startPhase(w.cfg.Faults)
	w.Run(w.cfg.Faults.Length)
	w.heal()
	w.checkServing()
	w.Run(2 * second)
	if w.cfg.Tail > 0 {
		w.keepMigrating(w.now + w.cfg.Tail)
		w.Run(w.cfg.Tail)
		w.describeAll()
	}
	w.checkShutdown()
}

// describeAll describes every lock of the workload and the composite faults, so that the history reveals
// orphaned holds.
func (w *World) describeAll() {
	c := w.AddClient()
	c.scripted = true
	for _, n := range w.names {
		c.Describe(n.name)
	}
	for k := range w.freshNames {
		c.Describe(freshName(k + 1))
	}
	w.Run(4 * second)
}

// violateIfFirst records a violation unless there already is one. It is for timeouts, since any violation
// makes Until fail.
func (w *World) violateIfFirst(promise, text string) {
	if len(w.problems) == 0 {
		w.violate(promise, text)
	}
}

// allShardsHaveLeaders reports whether every shard has a leader that is ready to serve.
func (w *World) allShardsHaveLeaders() bool {
	for _, id := range w.allShards() {
		if w.leader(id) == nil {
			return false
		}
	}
	return true
}

// checkShutdown releases all locks and then closes all sessions, checking for leaks after each stage. It then
// waits for placement, replicas and maps to converge.
func (w *World) checkShutdown() {
	if len(w.problems) > 0 {
		return
	}
	w.workloadStopped = true
	for _, c := range w.Clients {
		if c.unarySession != nil {
			c.unarySession.releaseAll()
		}
		for _, s := range c.openSessions {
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
	if !w.Until(longest+10*second, func() bool { return w.stats.Events%64 == 0 && w.remainingLocks() == "" }) {
		w.violateIfFirst("P6", "after all clients released their locks: "+w.remainingLocks()+w.formatHolders())
		return
	}
	var sessions []*Session
	for _, c := range w.Clients {
		if c.unarySession != nil {
			c.unarySession.close()
		}
		for _, s := range slices.Clone(c.openSessions) {
			sessions = append(sessions, s)
			s.Close()
		}
	}
	allClosed := func() bool {
		return !slices.ContainsFunc(sessions, func(s *Session) bool { return !s.closed })
	}
	if !w.Until(closeTimeout, allClosed) {
		w.violateIfFirst("liveness", fmt.Sprintf("sessions did not close within %v in the healed cluster", closeTimeout))
		return
	}
	w.every(second, func() { // scheduled even without a trace, so that tracing does not change the run
		if w.tracing() {
			w.note(nil, "remaining state: "+w.leakedState())
		}
	})
	if !w.Until(longest+15*second, w.atBaseline) {
		w.violateIfFirst("P6", "after all sessions closed: "+w.leakedState())
		return
	}
	if !w.Until(quiesceTimeout, w.placementQuiescent) {
		w.violateIfFirst("placement", fmt.Sprintf("placement did not quiesce within %v: %s", quiesceTimeout, w.pendingPlacement()))
		return
	}
	if !w.Until(10*second, w.replicasEqual) {
		w.violateIfFirst("P9", "replicas did not converge on one applied index: "+w.clusterStatus())
	}
	if !w.Until(10*second, w.mapsEqual) {
		w.violateIfFirst("P9", "placement maps did not converge: "+w.staleMap())
	}
	w.recordBaseline()
}

// remainingLocks describes a shard that has holds or waits or lacks a leader, or returns "".
func (w *World) remainingLocks() string {
	for _, id := range w.establishedShards() {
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
func (w *World) establishedShards() []shard.ID {
	return slices.DeleteFunc(w.lockShards(), func(id shard.ID) bool {
		s := placement.ShardByID(w.maps.newest, uint32(id))
		return placement.Founds(s, placement.ReplicaByID(s, s.BootstrapReplica)) && w.leader(id) == nil
	})
}

// formatHolders describes the workload's locks and formats their holders for a violation message. It advances
// virtual time.
func (w *World) formatHolders() string {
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
func (w *World) leakedState() string {
	for _, id := range w.establishedShards() {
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
			streams := ""
			for _, st := range g.order {
				streams += fmt.Sprintf("(stream from %v, open at the client: %v) ", st.c.a, st.c.aOpen)
			}
			return streams + fmt.Sprintf("gateway %d has %d streams, %d calls, %d requests outstanding, %d locates, %d without a route",
				g.idx+1, s.Streams, s.Calls, s.Outstanding, s.Locates, s.Homeless)
		}
	}
	return ""
}

func (w *World) atBaseline() bool {
	// leakedState scans the whole cluster, which is too slow to do after every event.
	return w.stats.Events%64 == 0 && w.leakedState() == ""
}

func (w *World) recordBaseline() {
	for _, resource := range []string{"holds", "waits", "sessions", "streams", "calls"} {
		w.record(history.Event{Kind: history.Baseline, Client: -1, Node: -1, Note: resource})
	}
}

func (w *World) replicasEqual() bool {
	if w.stats.Events%64 != 0 {
		return false
	}
	for _, id := range w.allShards() {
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
func (w *World) clusterStatus() string {
	s := ""
	for _, n := range w.nodes {
		s += fmt.Sprintf("\n  node %d: up %v, paused %v, dead %v", n.id, n.p.up, n.p.paused, n.dead)
		if !n.running() {
			continue
		}
		for _, id := range w.allShards() {
			st, ok := n.loopOf(id).w.Status(id)
			if !ok {
				continue
			}
			s += fmt.Sprintf("; shard %d: %s term %d leader %d ready %v applied %d of %d", id, st.Role, st.Term, st.Leader, st.Ready, st.Applied, st.LastIndex)
		}
	}
	return s
}
