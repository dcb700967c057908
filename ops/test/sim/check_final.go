package sim

import (
	"fmt"
	"maps"
	"slices"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/node/worker"
	"github.com/mortise-lock/mortise/ops/test/checker"
	"github.com/mortise-lock/mortise/ops/test/history"
	"github.com/mortise-lock/mortise/placement"
	"github.com/mortise-lock/mortise/shard"
)

// Liveness bounds in a healed cluster.
const (
	serveTimeout = 20 * second // for every shard to grant a lock
	closeTimeout = 40 * second // for sessions to close
	freeTimeout  = 20 * second // for an abandoned lock to become free
)

// finalChecker performs the end-of-run checks on a healed cluster: liveness, leaks, convergence, and the analysis
// of the complete history.
type finalChecker struct {
	w *World
	// canarySession names the session that checkServing uses. The workload never revokes it.
	canarySession string
	// tried lists the shards that checkServing has tried.
	tried []uint32
}

// checkHistory runs package checker on the recorded history.
func (fc *finalChecker) checkHistory() {
	if len(fc.w.problems) > 0 {
		return // the run stopped early, so the history is incomplete
	}
	opts := checker.Options{
		ServeWithin: history.Time(serveTimeout), FreeWithin: history.Time(freeTimeout),
		Shards: fc.tried, MaxViolations: 3, ForcesMarked: true,
	}
	fc.w.limits.voidConfirmations()
	for _, r := range fc.w.rollbacks {
		fc.w.history = r.excuse(fc.w.history)
	}
	for _, v := range checker.Check(fc.w.history, opts) {
		fc.w.problems = append(fc.w.problems, Problem{Time(v.At), v.Promise, v.String() + fc.formatEvents(v.Events)})
	}
}

// formatEvents formats the history events with the given indices, one per line.
func (fc *finalChecker) formatEvents(events []int) string {
	s := ""
	for _, i := range events {
		s += "\n    " + eventText(&fc.w.history[i])
	}
	return s
}

// addClient returns a client for the checks, which no small gateway refuses.
func (fc *finalChecker) addClient() *Client {
	c := fc.w.AddClient()
	c.scripted, c.gws = true, slices.DeleteFunc(slices.Clone(c.gws), (*gateway).isSmall)
	return c
}

// describeAll calls Describe on every lock that the workload or a composite fault has used, so that the
// history reveals orphaned holds.
func (fc *finalChecker) describeAll() {
	c := fc.addClient()
	for _, n := range fc.w.names {
		c.Describe(n.name)
	}
	for _, name := range fc.w.handles.longNames {
		c.Describe(name)
	}
	for _, p := range fc.w.pools {
		for _, name := range append([]string{p.turn}, p.names...) {
			c.Describe(name)
		}
	}
	for k := range fc.w.faults.freshNames {
		c.Describe(freshName(k + 1))
	}
	fc.w.Run(4 * second)
}

// checkShutdown releases all locks and then closes all sessions, checking for leaks after each stage. It then
// waits for placement, replicas and maps to converge.
func (fc *finalChecker) checkShutdown() {
	w := fc.w
	if len(w.problems) > 0 {
		return
	}
	w.workloadStopped = true
	for _, c := range w.Clients {
		if c.curlSession != nil {
			c.curlSession.releaseAll()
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
	allFree := func() bool { return w.stats.Events%64 == 0 && fc.remainingLocks() == "" }
	freed := w.Until(longest+10*second, allFree)
	if !freed && slices.ContainsFunc(w.hungHolds, (*curlHold).regranted) {
		freed = w.Until(longest+10*second, allFree) // the open call was granted when the first hold expired
	}
	if !freed {
		w.violateIfFirst("P6", "after all clients released their locks: "+fc.remainingLocks()+fc.formatHolders())
		return
	}
	var sessions []*Session
	for _, c := range w.Clients {
		if c.curlSession != nil {
			c.curlSession.close()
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
		w.violateIfFirst("liveness", fmt.Sprintf("sessions did not close within %v in the healed cluster",
			closeTimeout))
		return
	}
	w.every(second, func() { // scheduled even without a trace, so that tracing does not change the run
		if w.tracing() {
			w.note(nil, "remaining state: "+fc.leakedState())
		}
	})
	if !w.Until(max(longest, maxScriptedTTL)+15*second, fc.atBaseline) {
		w.violateIfFirst("P6", "after all sessions closed: "+fc.leakedState())
		return
	}
	fc.retryBlockedPins()
	if !w.Until(quiesceTimeout, fc.placementQuiescent) {
		w.violateIfFirst("placement", fmt.Sprintf("placement did not quiesce within %v: %s",
			quiesceTimeout, fc.pendingPlacement()))
		return
	}
	if !w.Until(10*second, fc.replicasEqual) {
		w.violateIfFirst("P9", "replicas did not converge on one applied index: "+w.clusterStatus())
	}
	upTo := w.maps.newest.Generation // a repair that has waited for lost nodes may begin meanwhile
	if !w.Until(10*second, func() bool { return fc.staleMap(upTo) == "" }) {
		w.violateIfFirst("P9", "placement maps did not converge: "+fc.staleMap(upTo))
	}
	fc.checkGatewaysEmpty()
	fc.checkNoBlockedReads()
	fc.recordBaseline()
}

// retryBlockedPins follows the runbook for pins whose names did not fit in their home region. The end of the workload
// has made room, so an admin sets them again. Only a reduced limit can have been reached.
func (fc *finalChecker) retryBlockedPins() {
	for _, p := range fc.w.maps.newest.Pins {
		if p.BlockedReason != "" && reducesRegistrations(fc.w.cfg.ShardLimits) {
			fc.w.faults.proposeWithRetry(0, &placementv1.SetPinRequest{
				Prefix: p.Prefix, Region: p.Region, Actor: "simadmin",
			})
		}
	}
}

// remainingLocks describes a shard that has holds or waits or lacks a leader, or returns "".
func (fc *finalChecker) remainingLocks() string {
	for _, id := range fc.establishedShards() {
		n := fc.w.leader(id)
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
func (fc *finalChecker) establishedShards() []shard.ID {
	return slices.DeleteFunc(fc.w.lockShards(), func(id shard.ID) bool {
		s := placement.ShardByID(fc.w.maps.newest, uint32(id))
		return placement.ShouldBootstrap(s, placement.ReplicaByID(s, s.BootstrapReplica)) && fc.w.leader(id) == nil
	})
}

// formatHolders calls Describe on the workload's locks and formats their holders for a violation message. It
// advances virtual time.
func (fc *finalChecker) formatHolders() string {
	s := ""
	c := fc.w.AddClient()
	for _, n := range fc.w.names {
		from := len(fc.w.history)
		if h := fc.w.Holders(c, n.name, 2*second); len(h) > 0 {
			s += fmt.Sprintf("; %s: %v, %d waiters", n.name, h, fc.w.history[max(from, len(fc.w.history)-1)].Waiters)
		}
	}
	return s
}

// leakedState describes session or request state that remains in a shard leader or gateway, or returns "".
func (fc *finalChecker) leakedState() string {
	for _, id := range fc.establishedShards() {
		n := fc.w.leader(id)
		if n == nil {
			return fmt.Sprintf("shard %d has no leader", id)
		}
		st, _ := n.loopOf(id).w.Status(id)
		// Count only registrations with a lease. The others are idle or contain only migrated cached results.
		sessions := 0
		n.loopOf(id).w.Machine(id).Registrations(func(v shard.RegistrationView) bool {
			if v.NeedsLease() { // TestIdleRegistrations checks that the others are removed eventually
				sessions++
			}
			return true
		})
		if st.Holds != 0 || st.Waits != 0 || sessions != 0 || st.Pending != 0 || st.Queued != 0 || st.Waiters != 0 {
			return fmt.Sprintf("shard %d has %d holds, %d waits, %d sessions, %d pending and %d queued commands, %d "+
				"waiting callers",
				id, st.Holds, st.Waits, sessions, st.Pending, st.Queued, st.Waiters)
		}
	}
	for _, g := range fc.w.gws {
		if g.core == nil {
			continue
		}
		if s := g.core.Stats(); s.Streams+s.Calls+s.Outstanding+s.Locates+s.Unrouted+s.FastOps > 0 {
			return fmt.Sprintf("gateway %d has %d streams, %d calls, %d requests outstanding, %d locates, "+
				"%d without a route, %d fast operations",
				g.idx+1, s.Streams, s.Calls, s.Outstanding, s.Locates, s.Unrouted, s.FastOps)
		}
	}
	return ""
}

func (fc *finalChecker) atBaseline() bool {
	// leakedState scans the whole cluster, which is too slow to do after every event.
	return fc.w.stats.Events%64 == 0 && fc.leakedState() == ""
}

func (fc *finalChecker) recordBaseline() {
	for _, resource := range []string{"holds", "waits", "sessions", "streams", "calls"} {
		fc.w.record(history.Event{Kind: history.Baseline, Client: -1, Node: -1, Note: resource})
	}
}

func (fc *finalChecker) replicasEqual() bool {
	if fc.w.stats.Events%64 != 0 {
		return false
	}
	for _, id := range fc.w.allShards() {
		hashes := map[uint64]bool{}
		applied := map[uint64]bool{}
		for _, r := range placement.ShardByID(fc.w.maps.newest, uint32(id)).Replicas {
			n := fc.w.byID[worker.NodeID(r.Node)]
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
			fc.w.violate("P9", fmt.Sprintf("replicas of shard %d differ at index %d",
				id, slices.Collect(maps.Keys(applied))[0]))
			return false
		}
	}
	return true
}
