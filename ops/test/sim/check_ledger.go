package sim

import (
	"cmp"
	"fmt"
	"slices"

	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/shard"
)

// ledger tracks the acquires that the service has not yet reported as completed. A completed acquire must
// never hold a lock, even briefly through a delayed request. This is stricter than package checker, which
// allows an orphaned hold for a bounded time.
type ledger map[ledgerKey]*ledgerEntry

type ledgerKey struct{ session, name string }

// ledgerEntry tracks the acquires of one session for one lock.
type ledgerEntry struct {
	open  map[uint64]bool // acquires that may hold or wait
	last  Time            // time of the latest completion
	first Time            // time of the first acquire
	// forgottenAt, if set, is when the shard may drop the result of an acquire of which a copy is in flight. That
	// copy is then granted, and the client cancels it after its next KeepAlive.
	forgottenAt Time
	// resent is set if a copy of an acquire may still be in flight, because the client has retried or cancelled it, or
	// because a gateway's stream ended before its response.
	resent bool
	// resentAt is the first completion with resent set. Later acquires of the lock do not remove that copy.
	resentAt  Time
	requestID bool // the acquires have no seqs
}

// trackAcquire adds an acquire to the ledger. id must be unique within the session.
func (w *World) trackAcquire(session, name string, id uint64) *ledgerEntry {
	k := ledgerKey{session, name}
	entry := w.ledger[k]
	if entry == nil {
		entry = &ledgerEntry{open: map[uint64]bool{}, first: w.now}
		w.ledger[k] = entry
	}
	entry.open[id] = true
	return entry
}

// maxMessageAge bounds the time for which faults delay a request.
const maxMessageAge = 120 * second

// complete records that the service has reported an acquire as completed.
func (w *World) complete(entry *ledgerEntry, id uint64) {
	if entry.open[id] {
		delete(entry.open, id)
		entry.last = w.now
		if entry.resent && entry.resentAt == 0 {
			entry.resentAt = w.now
		}
	}
	if results := w.cfg.ShardLimits.Retention.Results; results < maxMessageAge && entry.forgottenAt == 0 {
		entry.forgottenAt = entry.first + results*99/100
	}
}

// sentAcquire is one seq of a session of the SDK.
type sentAcquire struct {
	*ledgerEntry
	unanswered int  // requests without a final reply that has a result
	ending     bool // a release or a cancel has been sent
}

// trackCall updates the ledger from an outgoing call.
func (s *Session) trackCall(call *lockv1.Call) {
	if r := call.GetAcquire(); r.GetSeq() != 0 && !s.w.cfg.NoHistory {
		if s.openAcquires[r.Seq] == nil {
			s.openAcquires[r.Seq] = &sentAcquire{ledgerEntry: s.w.trackAcquire(s.Name, r.Name, r.Seq)}
		}
		s.openAcquires[r.Seq].unanswered++
	}
	seq := max(call.GetRelease().GetSeq(), call.GetCancel().GetSeq())
	if a := s.openAcquires[seq]; a != nil && !a.ending {
		a.ending = true
		s.watchCleanup(cmp.Or(call.GetRelease().GetName(), call.GetCancel().GetName()), seq)
	}
}

// trackReply updates the ledger from a reply. A busy lock does not complete an acquire of which another copy may still
// be in flight.
func (s *Session) trackReply(call *lockv1.Call, r *lockv1.Reply) {
	seq := max(call.GetAcquire().GetSeq(), call.GetRelease().GetSeq(), call.GetCancel().GetSeq())
	a := s.openAcquires[seq]
	if a == nil || r.More || r.GetFailure() != nil {
		return
	}
	if result := r.GetAcquire(); result != nil {
		a.unanswered--
		if result.Granted || result.Queued || a.unanswered > 0 {
			return
		}
	}
	a.resent = a.resent || a.unanswered > 0
	s.w.complete(a.ledgerEntry, seq)
	delete(s.openAcquires, seq)
}

// unansweredAcquires holds the acquires that await their first response on a gateway's stream to a node, by the ID of
// their request on that stream.
type unansweredAcquires map[uint64]*ledgerEntry

func (u unansweredAcquires) trackRequests(l ledger, requests []*nodev1.Request) {
	for _, r := range requests {
		a := r.GetAcquire()
		if entry := l[ledgerKey{a.GetHeader().GetClient(), a.GetName()}]; entry != nil {
			u[r.Id] = entry
		}
	}
}

func (u unansweredAcquires) trackResponses(responses []*nodev1.Response) {
	for _, r := range responses {
		delete(u, r.Id)
	}
}

// abandon records the end of the stream. The gateway repeats its acquires without their clients' knowledge, and the
// originals can still reach the node.
func (u unansweredAcquires) abandon() {
	for _, entry := range u {
		entry.resent = true
	}
	clear(u)
}

// checkHolders reports a violation if a Describe shows a holder whose acquires had all completed before the
// Describe was sent.
func (w *World) checkHolders(name string, sentAt Time, holders []*lockv1.Holder) {
	for _, h := range holders {
		entry := w.ledger[ledgerKey{h.Client, name}]
		if entry != nil && len(entry.open) == 0 && entry.last < sentAt &&
			(entry.forgottenAt == 0 || w.now < entry.forgottenAt) && !w.restored(name, h.Client) &&
			!w.mayRepeat(entry, name) {
			w.violate("P6", fmt.Sprintf("Describe of %s sent at %v shows holder %s with token %d, but all its "+
				"acquires had completed by %v",
				name, sentAt, h.Client, h.Token, entry.last))
		}
	}
}

// mayRepeat reports whether the exception of P6 applies: a copy of a completed acquire may still be in flight, and
// the lock's shard may not know of its completion.
func (w *World) mayRepeat(entry *ledgerEntry, name string) bool {
	completedAt := cmp.Or(entry.resentAt, entry.last)
	return entry.resent && (w.migratedSince(name, completedAt) || w.lostEntriesSince(name, completedAt) ||
		w.hasDiscarded(name, shard.DiscardEvictedTombstone) ||
		entry.requestID && w.hasDiscarded(name, shard.DiscardEvictedResult))
}

// migratedSince reports whether a name has changed shards since t. The new shard does not know which acquires of a
// session are complete, so a gateway that was cut off can repeat one there. Package checker bounds that orphan.
func (w *World) migratedSince(name string, t Time) bool {
	return slices.ContainsFunc(w.availability.since(t), func(e *environment) bool {
		owner, _ := e.owner(name)
		return owner != w.shardOf(name)
	})
}

// hasDiscarded reports whether the shard of a name has discarded any record for the given reason.
func (w *World) hasDiscarded(name string, why shard.Discard) bool {
	id := w.shardOf(name)
	return slices.ContainsFunc(w.replicaNodes(id), func(n *node) bool {
		return n.running() && n.loopOf(id).w.Machine(id) != nil && n.loopOf(id).w.Machine(id).Discards()[why] > 0
	})
}
