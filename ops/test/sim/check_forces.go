package sim

import (
	"bytes"
	"cmp"
	"encoding/hex"
	"fmt"
	"slices"

	"github.com/mortise-lock/mortise/node/logstore"
	"github.com/mortise-lock/mortise/ops/test/history"
	"github.com/mortise-lock/mortise/shard"
)

// forceTracker finds the log entries of forced releases and revocations, and records a Forced event when a replica
// first applies one. Such a call excuses an overlap only from then on, and only for the locks of that shard that were
// requested before. The call's response cannot tell that much: after a timeout, it may take effect at any time.
type forceTracker struct {
	w *World
	// open has the Invoke events of the calls without a definite outcome, by the reason that they state.
	open map[string]history.Event
	// seen has the entries of open calls that any replica has appended, each with the names for which it has been
	// marked. pending has those that may yet end a hold.
	seen    map[forceEntry][]string
	pending []forceEntry
	// marked has, for each scope of a Forced event, the last call ID that had been assigned at that time.
	marked map[forceScope]uint64
	// names lists the locks that each session has requested.
	names map[string][]string
	// revoked is the set of sessions that an admin has tried to revoke.
	revoked map[string]bool
	// revocations has the Invoke events of all revocations, by the reason that they state. outlived is the set of
	// revoked sessions that have been granted a lock since, which a shard allows once it has evicted their tombstone.
	revocations map[string]history.Event
	outlived    map[string]bool
	// incomplete counts the shards that a gateway has reported as unreachable in a revocation and must still reach.
	incomplete int
}

// forceEntry is a command of an open call in a shard's log.
type forceEntry struct {
	shard       shard.ID
	index, term uint64
	reason      string
	session     shard.SessionID // of a revocation
}

// forceScope selects holds like the fields of a Forced event.
type forceScope struct {
	name, session string
	token         uint64
}

const forceReasonPrefix = "simulated call "

// forceReason returns the reason that an admin's call states, which identifies the call in log entries.
func forceReason(call uint64) string { return fmt.Sprint(forceReasonPrefix, call) }

func newForceTracker(w *World) *forceTracker {
	return &forceTracker{
		w: w, open: map[string]history.Event{}, marked: map[forceScope]uint64{}, names: map[string][]string{},
		revoked: map[string]bool{}, seen: map[forceEntry][]string{}, revocations: map[string]history.Event{},
		outlived: map[string]bool{},
	}
}

func (ft *forceTracker) observe(e *history.Event) {
	switch {
	case e.Kind == history.Forced:
		ft.marked[forceScope{e.Name, e.Session, e.Token}] = ft.w.lastCall
	case e.Kind == history.Invoke && e.Op == history.Acquire:
		if !slices.Contains(ft.names[e.Session], e.Name) {
			ft.names[e.Session] = append(ft.names[e.Session], e.Name)
		}
	case e.Kind == history.BeliefBegins && ft.revoked[e.Session]:
		ft.outlived[e.Session] = true
	case e.Op != history.ForceRelease && e.Op != history.Revoke:
	case e.Kind == history.Invoke:
		ft.open[forceReason(e.Call)], ft.revoked[e.Session] = *e, e.Op == history.Revoke
		if e.Op == history.Revoke {
			ft.revocations[forceReason(e.Call)] = *e
		}
	case e.Outcome != history.OutcomeUnknown:
		delete(ft.open, forceReason(e.Call))
	}
}

// mayHaveEnded reports whether a Forced event covers the hold of a BeliefBegins event.
func (ft *forceTracker) mayHaveEnded(b *history.Event) bool {
	return max(ft.marked[forceScope{b.Name, "", 0}], ft.marked[forceScope{b.Name, "", b.Token}],
		ft.marked[forceScope{b.Name, b.Session, 0}], ft.marked[forceScope{b.Name, b.Session, b.Token}]) >= b.Call
}

// appended scans the entries that a replica appends to its log.
func (ft *forceTracker) appended(appends []logstore.Append) {
	if len(ft.open) == 0 {
		return
	}
	for i := range appends {
		for _, e := range appends[i].Entries {
			if !bytes.Contains(e.GetData(), []byte(forceReasonPrefix)) {
				continue
			}
			batch, _ := shard.DecodeBatch(e.GetData())
			for k := range batch.Commands {
				c := &batch.Commands[k]
				x := forceEntry{appends[i].Shard, e.GetIndex(), e.GetTerm(), c.Comment, c.Session}
				if _, open := ft.open[x.reason]; open && ft.seen[x] == nil {
					ft.seen[x], ft.pending = []string{}, append(ft.pending, x)
				}
			}
		}
	}
}

// applied marks the effects of the entries that m has applied. It must run before ownershipChecker.observe, so that it
// also sees the names that the shard has lost since. A revocation also ends the holds that migrate to the shard later.
func (ft *forceTracker) applied(m *shard.Machine) {
	ft.pending = slices.DeleteFunc(ft.pending, func(x forceEntry) bool {
		if x.shard != m.ID() || x.index > m.Applied() {
			return false
		}
		call, open := ft.open[x.reason]
		if !open {
			revocation, isRevocation := ft.revocations[x.reason]
			if !isRevocation || !ft.outlived[revocation.Session] {
				return !isRevocation
			}
			if ended, _ := m.Ended(x.session); ended.Reason != shard.ReasonRevoked {
				return false // this shard has evicted the tombstone, and so ends no further hold
			}
			call = revocation
		}
		names := []string{call.Name}
		if call.Op == history.Revoke {
			names = ft.names[call.Session]
		}
		for _, name := range names {
			owned := func(s shard.Selector) bool { return s.Contains(name) }
			if slices.Contains(ft.seen[x], name) {
				continue
			}
			if m.Owns(name) || slices.ContainsFunc(ft.w.ownership.get(x.shard).owns, owned) {
				ft.seen[x] = append(ft.seen[x], name)
				ft.w.record(history.Event{
					Kind: history.Forced, Client: -1, Node: -1, Name: name, Session: call.Session, Token: call.Token,
				})
			}
		}
		return call.Op != history.Revoke
	})
}

// watchRevocation counts each unreachable shard of a revocation as incomplete while it keeps its registration of the
// session, unless the gateway exits or may give up, or a recovery discards the revocation after the shard applied it.
func (ft *forceTracker) watchRevocation(g *gateway, id string, unreachable []uint32) {
	w, inc, giveUp := ft.w, g.p.inc, ft.w.now+ft.w.cfg.ShardLimits.Retention.Tombstones*99/100
	session, _ := hex.DecodeString(id)
	earlierRollbacks := len(w.rollbacks)
	w.cover(pathPartialRevocation)
	for _, s := range unreachable {
		var missed shard.Registration // a later one needs only the eviction of the revocation's tombstone
		for _, n := range w.nodes {   // the shard may have no leader
			if n.running() && n.loopOf(shard.ID(s)).w.Machine(shard.ID(s)) != nil {
				v, _ := n.loopOf(shard.ID(s)).w.Machine(shard.ID(s)).Lookup(shard.SessionID(session))
				missed = max(missed, v.Registration)
			}
		}
		discarded := func(r *rollback) bool { return r.lostRevocation(shard.ID(s), shard.SessionID(session)) }
		var poll func()
		poll = func() {
			done := g.p.inc != inc || w.now >= giveUp || slices.ContainsFunc(w.rollbacks[earlierRollbacks:], discarded)
			if !slices.Contains(w.final.establishedShards(), shard.ID(s)) {
				done = true
			} else if m := w.currentState(shard.ID(s)); m != nil {
				v, _ := m.Lookup(shard.SessionID(session))
				missed = cmp.Or(missed, v.Registration)
				done = done || v.Registration == 0 || v.Registration != missed
			}
			if done {
				ft.incomplete--
				return
			}
			w.after(second, poll)
		}
		ft.incomplete++
		poll()
	}
}

// checkRevocations checks that the gateways of a healed cluster complete their revocations.
func (ft *forceTracker) checkRevocations() {
	if !ft.w.Until(serveTimeout, func() bool { return ft.incomplete == 0 }) {
		ft.w.violateIfFirst("liveness", fmt.Sprintf("revocations have not reached %d shards within %v in the healed "+
			"cluster", ft.incomplete, serveTimeout))
	}
}
