package core

import (
	"cmp"
	"fmt"
	"maps"
	"slices"

	"github.com/mortise-lock/mortise/gateway/core/internal/route"
	"github.com/mortise-lock/mortise/gateway/core/internal/timer"
	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/shard"
)

// maxNamedHolds bounds the holds that one KeepAlive names or lists.
const maxNamedHolds = 32_768

// keepAlive is a KeepAlive call in progress. It responds when all shards have, and otherwise with a partial result.
type keepAlive struct {
	*call
	sessions *sessionTable
	resp     *lockv1.KeepAliveResponse
	// stragglerTimer runs from lastResult, the time of the latest result from any shard.
	stragglerTimer timer.Timer
	lastResult     Time
	listening      bool // see listen

	tags          []listedTag // sorted
	pendingTags   int
	checksumBelow uint64
	batches       []uint64 // keys of sessionTable.batches

	checks *holdChecker
	named  []*namedHold

	searches bool
	search   *route.Locate // nil once it is complete
	checked  map[searchStep]bool
	found    map[holdID]tag
	rows     []charge // for found
}

// searchStep is a shard in which a search has found the session, or to which a migration from source has moved locks.
type searchStep struct{ shard, source shard.ID }

type holdID struct {
	name  string
	token uint64
}

func (t *sessionTable) keepAlive(cl *call, r *lockv1.KeepAliveRequest) *lockv1.Failure {
	tags, badTags := parseListedTags(r.Tags)
	badBound := checkWatermark("checksum_below", r.ChecksumBelow)
	if f := cmp.Or(cl.badSession, badTags, badBound, checkHolds(r.Holds)); f != nil {
		return f
	}
	if !t.routes.HasMap() {
		return route.NoMap()
	}
	session, token := cl.session, r.SessionId
	k := &keepAlive{call: cl, sessions: t, checks: newHoldChecker(cl, session.Session),
		tags: tags, pendingTags: len(tags), checksumBelow: r.ChecksumBelow,
		resp: &lockv1.KeepAliveResponse{LeaseForMs: millis(session.TTL), SessionId: t.cfg.Tokens.Replace(token)}}
	k.checks.onResponse, k.stragglerTimer.Fire = k.onResult, k.onStragglerTimeout
	cl.timer.Fire, cl.cleanup = k.onTimeout, k.stop
	t.timers.Set(&cl.timer, min(cl.deadline, t.now()+renewalTimeout(session.TTL)))
	t.keepAlives[cl.id] = k

	if len(r.Tags)+len(r.Holds) == 0 {
		k.startSearch()
	}
	k.nameHolds(r.Holds)
	if len(r.Tags) > 0 && len(r.Holds) == 0 {
		t.forwardSoon(k)
	} else { // hold checks are not delayed, and their results start the stragglerTimer
		k.forwardTags()
	}
	return nil
}

func checkHolds(holds []*lockv1.HoldRef) *lockv1.Failure {
	if f := checkCount("holds", len(holds), maxNamedHolds); f != nil {
		return f
	}
	for i, h := range holds {
		if h != nil {
			h.ProtoReflect().SetUnknown(nil) // it is forwarded on node streams that all clients share
		}
		if f := cmp.Or(checkName(h.GetName()), checkToken(h.GetToken())); f != nil {
			return invalid(fmt.Sprintf("holds[%d].%s", i, f.Detail.Field), f.Detail.Rule)
		}
	}
	return nil
}

func (k *keepAlive) nameHolds(holds []*lockv1.HoldRef) {
	for _, ref := range holds {
		k.named = append(k.named, &namedHold{HoldRef: ref})
	}
	k.routeNamedHolds()
}

// rerouteNamedHolds must be called after a change of the map. The former owner of a name may be unreachable, and then
// sends no redirect. A client has too little of its lease left to wait for the timeout and ask again.
func (t *sessionTable) rerouteNamedHolds() {
	for _, id := range slices.Sorted(maps.Keys(t.keepAlives)) {
		t.keepAlives[id].routeNamedHolds()
	}
}

// routeNamedHolds checks each undecided hold in the shard that the map routes its name to, if that has changed.
func (k *keepAlive) routeNamedHolds() {
	byShard := map[shard.ID][]*namedHold{}
	for _, h := range k.named {
		if id, ok := k.routes.Owner(h.Name); ok && id != h.owner && !h.decided() {
			if k.listening {
				k.finish() // so that the client can ask the new owner
				return
			}
			h.owner = id
			byShard[id] = append(byShard[id], h)
		}
	}
	for _, id := range slices.Sorted(maps.Keys(byShard)) {
		k.checks.name(id, byShard[id], 0)
	}
}

// startSearch renews the session in each shard as soon as it is found there (T10).
func (k *keepAlive) startSearch() {
	k.searches, k.checked, k.found = true, map[searchStep]bool{}, map[holdID]tag{}
	k.search = k.routes.Locate(k.account, k.session.Session, func(l *nodev1.Located) {
		if l.Registration != 0 {
			k.listHolds(searchStep{shard: shard.ID(l.Shard)})
		}
	}, func() {
		k.search = nil
		k.finishIfComplete()
	})
}

// listHolds renews the session in a shard and records its holds there. It then visits the destinations of migrations,
// where an earlier hold check may have preceded the import.
func (k *keepAlive) listHolds(step searchStep) {
	if k.checked[step] {
		return
	}
	k.checked[step] = true
	k.checks.send(step.shard, &nodev1.HoldCheck{ListHolds: true}, func(r *nodev1.HoldCheckResult) {
		listed := r.Listed[:min(len(r.Listed), maxNamedHolds-len(k.found))]
		if rows, f := k.pools.listingRows.take(k.account, len(listed)); f == nil {
			k.rows = append(k.rows, rows)
		} else {
			listed = nil
		}
		k.resp.Truncated = k.resp.Truncated || r.Truncated || len(listed) < len(r.Listed)
		for _, h := range listed {
			k.found[holdID{h.Name, h.Token}] = tag{step.shard, r.Registration, r.Epoch}
		}
		for _, to := range r.MovedTo {
			k.listHolds(searchStep{shard.ID(to), step.shard})
		}
	})
}

// onResult is called after a shard's result has been recorded.
func (k *keepAlive) onResult() {
	k.lastResult = k.now()
	k.timers.After(&k.stragglerTimer, stragglerTimeout(k.session.TTL))
	k.finishIfComplete()
}

func (k *keepAlive) finishIfComplete() {
	if k.pendingTags == 0 && k.search == nil && (len(k.checks.awaited()) == 0 || k.namedHoldsDecided()) {
		k.finish()
	}
}

// namedHoldsDecided reports whether the call names holds and has their states. A former owner may never respond.
func (k *keepAlive) namedHoldsDecided() bool {
	return len(k.named) > 0 && !slices.ContainsFunc(k.named, func(h *namedHold) bool { return !h.decided() })
}

// onTimeout responds, unless the TTL is so short that a shard that spans regions has had no time for the two reads of a
// search or a redirect.
func (k *keepAlive) onTimeout() {
	var due Time
	for _, id := range k.awaited() {
		due = max(due, min(k.deadline, k.checks.started+minRenewalTimeout+2*k.routes.Shard(id).QuorumTime()))
	}
	if due > k.now() {
		k.timers.Set(&k.timer, due)
	} else if !k.listen() {
		k.finish()
	}
}

// listen makes the call wait for the results that leaders owe it, without sending anything more (G6). It reports
// whether the call continues. If the client asked again instead, its new request would be just as late, and would have
// less of the lease left.
func (k *keepAlive) listen() bool {
	// A pause of the gateway does not shorten the time, because the results may be waiting in its sockets.
	left := min(k.deadline, k.arrived+listenTimeout(k.session.TTL)) - k.timer.Deadline()
	if k.listening || left <= 0 || !k.onlyAwaitsLeaders() {
		return false
	}
	k.listening = true
	k.checks.sendNoMore()
	k.timers.After(&k.timer, left)
	return true
}

// onlyAwaitsLeaders reports whether every missing result has been requested from its shard's present leader.
func (k *keepAlive) onlyAwaitsLeaders() bool {
	needsSending := func(t listedTag) bool {
		sh := k.routes.Shard(t.shard)
		return !t.done && (sh == nil || sh.Leader() == nil || t.sentTo != destinationOf(sh, sh.Leader()))
	}
	return k.search == nil && k.checks.allAtLeaders() && !slices.ContainsFunc(k.tags, needsSending)
}

// onStragglerTimeout responds, unless an awaited shard is remote and needs more time. A changed tag does not wait for
// that, because the client needs a further round trip to renew the affected holds (H6).
func (k *keepAlive) onStragglerTimeout() {
	if len(k.resp.ChangedTags) > 0 {
		k.finish()
		return
	}
	due := k.now()
	if timeout := stragglerTimeout(k.session.TTL); due-k.stragglerTimer.Deadline() >= timeout {
		due += timeout // the gateway has not been running, so the missing results may be waiting in its sockets
	}
	for _, id := range k.awaited() {
		if sh := k.routes.Shard(id); sh != nil && sh.Leader() != nil {
			due = max(due, k.lastResult+k.stragglerWait(sh.Leader())+sh.QuorumTime(), k.slowLeaderDeadline(sh.Leader()))
		}
	}
	if due > k.now() {
		k.timers.Set(&k.stragglerTimer, due)
	} else {
		k.finish()
	}
}

// stragglerWait returns how long after the latest result the call waits for a leader. Clients name holds when their tag
// has not renewed them, so little of their lease is left, and the wait does not allow for a retransmission.
func (k *keepAlive) stragglerWait(leader *route.Node) Time {
	if len(k.named) > 0 {
		return stragglerTimeout(k.session.TTL) + leader.RTT()
	}
	return leader.Timeout(stragglerTimeout(k.session.TTL))
}

// slowLeaderDeadline returns until when the call waits for a leader whose latest renewals were slow. A response without
// that leader's results would make every client ask again, and so double the leader's load. A silent leader gets no
// such time, because a hedge has too little of its lease left to wait for a failed node.
func (k *keepAlive) slowLeaderDeadline(leader *route.Node) Time {
	if len(k.named) > 0 {
		return 0
	}
	ttl := k.session.TTL
	return min(k.lastResult+2*leader.RenewalDelay(), leader.LastReceived()+stragglerTimeout(ttl),
		k.arrived+slowLeaderTimeout(ttl))
}

// awaited returns the shards whose results are missing, in any order and possibly repeated.
func (k *keepAlive) awaited() []shard.ID {
	shards := k.checks.awaited()
	for i := range k.tags {
		if !k.tags[i].done {
			shards = append(shards, k.tags[i].shard)
		}
	}
	for _, sh := range k.routes.Shards {
		if k.search != nil && k.search.Awaits(sh.ID) {
			shards = append(shards, sh.ID)
		}
	}
	return shards
}

func (k *keepAlive) finish() {
	for _, h := range k.named {
		status := &lockv1.HoldStatus{Name: h.Name, Token: h.Token, State: lockv1.HoldState_HOLD_STATE_UNKNOWN}
		if r := h.result; r != nil {
			status.State, status.Reason, status.Actor, status.Comment = r.State, r.Reason, r.Actor, r.Comment
		}
		if status.State == lockv1.HoldState_HOLD_STATE_HELD {
			status.Tag = h.tag.String()
		}
		k.resp.Holds = append(k.resp.Holds, status)
	}
	if k.searches {
		k.addSearchResults()
	}
	k.respond(k.resp, nil)
}

func (k *keepAlive) addSearchResults() {
	byName := func(a, b holdID) int { return cmp.Or(cmp.Compare(a.name, b.name), cmp.Compare(a.token, b.token)) }
	for _, h := range slices.SortedFunc(maps.Keys(k.found), byName) {
		k.resp.Holds = append(k.resp.Holds, &lockv1.HoldStatus{
			Name: h.name, Token: h.token, State: lockv1.HoldState_HOLD_STATE_HELD, Tag: k.found[h].String(),
		})
	}
	unreachable := append(k.awaited(), k.checks.failed...)
	slices.Sort(unreachable)
	for _, id := range slices.Compact(unreachable) {
		k.resp.UnreachableShards = append(k.resp.UnreachableShards, uint32(id))
	}
}

// stop releases the resources of a completed call.
func (k *keepAlive) stop() {
	t := k.sessions
	k.timers.Stop(&k.stragglerTimer)
	k.search.Stop()
	k.checks.stop()
	for i := range k.rows {
		k.rows[i].refund()
	}
	for _, number := range k.batches {
		delete(t.batches, number)
	}
	delete(t.keepAlives, k.id)
}
