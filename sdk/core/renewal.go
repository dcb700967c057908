package core

import (
	"slices"
	"time"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
)

const (
	// maxTags is the gateway's limit for one request. Further tags follow with the first repeat.
	maxTags = 16_384
	// maxNamedHolds keeps a request with the longest names below the limit of a frame.
	maxNamedHolds = 1024
)

// renewer renews the session's leases in rounds (H5). A round starts at the preferred gateway. Whatever has no result
// after a while also goes to other gateways, whatever the cause.
type renewer struct {
	s *Session

	roundAt, nextRoundAt Time
	answered             bool // the round has had a result
	confirmedAt          Time // see Session.Renewed
	// checksumBelow is the next seq at the start of the previous round, and nextChecksumBelow that of this one.
	checksumBelow, nextChecksumBelow uint64

	repeatAt Time // 0 if nothing is missing
	// awaited is the latest renewal at the preferred gateway, until it has a reply.
	awaited *renewal
	// helper is the next of the other gateways to ask.
	helper   *gateway
	failures int // in a row
	// latency is how slow the cluster is at every gateway, as far as the session knows. Only a repeat can raise it, so
	// a gateway's own slowness never postpones the repeats that would replace it. Every faster result lowers it.
	latency time.Duration
	// postponed counts the repeats that were not sent because of it. The next one makes up for them.
	postponed int

	hintedAt Time // the latest round that a hint has caused
	// From returnAt, each round also goes to one of the gateways before the preferred one, starting at returnTo.
	returnAt Time
	returnTo int
}

// A renewal is one KeepAlive.
type renewal struct {
	*renewer
	gateway *gateway
	named   []*Acquire // if nil, it lists tags
	// It lists the tags that have been missing since cutoff or earlier. tags is their number.
	cutoff Time
	tags   int
	// trial is set if its purpose is to try a gateway. It then lists all tags.
	trial bool
	// isRepeat is set if it goes to another gateway because the preferred one is late.
	isRepeat bool
}

// start begins the renewals of a session that was opened by a request sent at the given time.
func (r *renewer) start(sentAt Time) {
	r.confirmedAt, r.answered, r.helper = sentAt, true, r.s.gateways.preferred
	r.scheduleRound()
}

// scheduleRound follows the client's phase, so that a mass reconnect does not synchronize the clients.
func (r *renewer) scheduleRound() {
	s, interval := r.s, r.s.cfg.renewInterval()
	r.nextRoundAt = s.now + interval - (s.now+time.Duration(s.cfg.RenewPhase%uint64(interval)))%interval
}

// renewBy brings the next round forward, but not so far that a series of short leases causes a series of rounds.
func (r *renewer) renewBy(at Time) {
	r.nextRoundAt = min(r.nextRoundAt, max(at, r.roundAt+r.s.cfg.repeatInterval()))
}

// onHint brings the next round forward, because a hold may have been lost.
func (r *renewer) onHint() {
	if r.hintedAt <= r.s.now {
		r.hintedAt = max(r.s.now, r.hintedAt+r.s.cfg.repeatInterval())
	}
	r.nextRoundAt = min(r.nextRoundAt, r.hintedAt)
}

// next returns the time at which tick must run, or 0.
func (r *renewer) next() Time {
	if r.s.closing {
		return 0
	}
	return earlier(r.nextRoundAt, r.repeatAt)
}

func (r *renewer) tick() {
	s := r.s
	if due := r.next(); due == 0 || s.now < due {
		return
	}
	if s.now >= r.nextRoundAt {
		r.beginRound()
	}
	if r.repeatAt == 0 {
		r.repeatAt = s.now + s.cfg.repeatInterval()
	} else if s.now >= r.repeatAt {
		r.repeat()
	}
}

func (r *renewer) beginRound() {
	s := r.s
	r.roundAt, r.answered = s.now, false
	r.checksumBelow, r.nextChecksumBelow = r.nextChecksumBelow, s.acquires.lastSeq+1
	r.scheduleRound()
	s.leases.beginRound()
	r.ask(s.gateways.preferred, s.now)
	r.tryEarlierGateway()
}

// repeat sends a late renewal to the next of the other gateways. The preferred one gets it too, unless it is still
// working on it and does not need a new connection. While the others are known to be as slow, a repeat would only add
// to the load that is the likely cause.
func (r *renewer) repeat() {
	s, t := r.s, &r.s.gateways
	r.repeatAt = 0
	if r.complete() {
		return
	}
	r.repeatAt = s.now + s.cfg.repeatInterval()
	cutoff := s.now
	if r.awaited == nil || r.awaited.gateway != t.preferred || t.preferred.needsConnection() {
		r.ask(t.preferred, cutoff)
	} else if wait := r.lateAfter() - r.waited(); wait > 0 && len(s.leases.affected.members) == 0 {
		r.postpone(wait)
		return
	} else if lateAt := r.roundAt + s.cfg.repeatInterval(); s.now < lateAt { // only earlier rounds are late yet
		r.repeatAt, cutoff = lateAt, r.roundAt-1
	}
	r.askOthers(cutoff)
}

// askOthers sends a repeat to as many of the other gateways as are due.
func (r *renewer) askOthers(cutoff Time) {
	t := &r.s.gateways
	perStep := (len(t.all) - 1 + repeatSteps - 1) / repeatSteps
	wanted := (1 + r.postponed) * perStep
	r.postponed = 0
	for range t.all {
		g := r.helper
		if wanted == 0 {
			return
		}
		r.helper = t.all[(g.index+1)%len(t.all)]
		if g != t.preferred && g.available() {
			r.ask(g, cutoff)
			wanted--
		}
	}
}

// lateAfter returns the time after which a renewal is late (H5).
func (r *renewer) lateAfter() time.Duration { return r.latency + r.s.cfg.repeatInterval() }

// postpone delays a repeat by up to one step. A delay of more than half a step counts as a skipped one.
func (r *renewer) postpone(wait time.Duration) {
	step := r.s.cfg.repeatInterval()
	r.repeatAt = r.s.now + min(wait, step)
	if wait > step/2 {
		r.postponed = min(r.postponed+1, repeatSteps-1)
	}
}

// waited returns the longest time for which a tag has awaited its result, or else the age of the round.
func (r *renewer) waited() time.Duration {
	since := r.roundAt
	for _, l := range r.s.leases.tagged {
		since = earlier(since, l.missingSince)
	}
	return r.s.now - since
}

func (r *renewer) complete() bool { return r.answered && !r.s.leases.anyMissing() }

// ask sends the affected holds to a gateway, and the tags that have been missing since cutoff.
func (r *renewer) ask(g *gateway, cutoff Time) {
	k := &renewal{renewer: r, gateway: g, cutoff: cutoff, isRepeat: g != r.s.gateways.preferred}
	if !k.isRepeat {
		r.awaited = k
	}
	g.send(k)
	r.name(g, slices.Clone(r.s.leases.affected.members))
}

func (r *renewer) name(g *gateway, holds []*Acquire) {
	for chunk := range slices.Chunk(holds, maxNamedHolds) {
		g.send(&renewal{renewer: r, gateway: g, named: chunk})
	}
}

// tryEarlierGateway lets the session return after a failover, which keeps the gateways' load even.
func (r *renewer) tryEarlierGateway() {
	s, t := r.s, &r.s.gateways
	switch {
	case r.returnTo >= t.preferred.index:
		r.returnAt, r.returnTo = 0, 0
	case r.returnAt == 0:
		r.returnAt = s.now + minReturnDelay + s.cfg.jitter(returnJitter)
	case s.now >= r.returnAt:
		g := t.all[r.returnTo]
		g.send(&renewal{renewer: r, gateway: g, cutoff: s.now, trial: true})
		r.returnTo++
	}
}

func (k *renewal) newAttempt() *attempt { return new(attempt) }

func (k *renewal) wantsReply() bool {
	switch {
	case k.s.closing:
		return false
	case k.named != nil:
		return slices.ContainsFunc(k.named, func(a *Acquire) bool { return a.lease == &k.s.leases.affected })
	}
	// A session without tags renews too, which shows whether the gateway responds.
	return k.trial || k.mayAnswerRound() || slices.ContainsFunc(k.s.leases.tagged, k.lists)
}

func (k *renewal) encode(*attempt) *lockv1.Call {
	if !k.wantsReply() {
		k.stopAwaiting()
		return nil
	}
	request := &lockv1.KeepAliveRequest{}
	if k.named != nil {
		k.listHolds(request)
	} else {
		k.listTags(request)
	}
	return &lockv1.Call{Request: &lockv1.Call_KeepAlive{KeepAlive: request}}
}

// mayAnswerRound reports whether the renewal can give the first result of the current round.
func (k *renewal) mayAnswerRound() bool {
	return !k.answered && k.named == nil && k.cutoff >= k.roundAt
}

func (k *renewal) lists(l *Lease) bool { return k.trial || l.missing() && l.missingSince <= k.cutoff }

func (k *renewal) listTags(request *lockv1.KeepAliveRequest) {
	tagged := k.s.leases.tagged
	request.Tags, request.ChecksumBelow = make(map[string]uint64, len(tagged)), k.checksumBelow
	for _, l := range tagged {
		if k.lists(l) && len(request.Tags) < maxTags {
			request.Tags[l.tag] = l.sumBelow(k.checksumBelow)
		}
	}
	k.tags = len(request.Tags)
}

func (k *renewal) listHolds(request *lockv1.KeepAliveRequest) {
	k.named = slices.DeleteFunc(k.named, func(a *Acquire) bool { return a.lease != &k.s.leases.affected })
	for _, a := range k.named {
		request.Holds = append(request.Holds, &lockv1.HoldRef{Name: a.req.Name, Token: a.token})
	}
}

func (k *renewal) stopAwaiting() {
	if k.awaited == k {
		k.awaited = nil
	}
}

// onFailure brings the next repeat forward.
func (k *renewal) onFailure(_ *attempt, f failure) {
	k.stopAwaiting()
	if k.repeatAt == 0 || k.trial {
		return
	}
	s := k.s
	delay := s.cfg.backoff(k.failures / len(s.gateways.all))
	if !f.broken {
		delay += f.hint()
	}
	k.failures++
	k.repeatAt = min(k.repeatAt, s.now+delay)
}

func (k *renewal) onReply(at *attempt, reply *lockv1.Reply) (useful bool) {
	s, r := k.s, reply.GetKeepAlive()
	k.stopAwaiting()
	if r == nil || s.closing {
		return false
	}
	if r.SessionId != "" {
		s.token = r.SessionId
	}
	end := s.cfg.leaseEnd(at.sentAt, r.LeaseForMs)
	results := k.applyTags(r, at.sentAt, end) + k.applyHolds(r.Holds, end)
	if s.closed {
		return false
	}
	k.cancelOrphans(r.Orphans)
	if results == 0 && k.tags+len(k.named) > 0 {
		return false
	}
	if at.sentAt >= k.roundAt || k.named != nil { // otherwise the tags still await a result
		k.renewBy(end - s.cfg.renewalReserve())
	}
	k.onResults(at.sentAt, results)
	return true
}

// onResults chooses the gateways for the next renewals, and ends or continues the repeats.
func (k *renewal) onResults(sentAt Time, results int) {
	s := k.s
	if took := s.now - sentAt; took < k.latency || k.isRepeat && sentAt > k.confirmedAt {
		k.latency = took
	}
	k.confirmedAt, k.failures = max(k.confirmedAt, sentAt), 0
	if k.trial && results == k.tags || !k.trial && k.mayAnswerRound() {
		s.gateways.preferred, k.answered = k.gateway, true
	}
	if k.complete() {
		k.repeatAt, k.postponed = 0, 0
		if k.gateway != s.gateways.preferred {
			k.helper = k.gateway // it is the first choice if the cause persists
		}
	} else if k.repeatAt == 0 {
		k.repeatAt = s.now + s.cfg.repeatInterval()
	}
}

// applyTags applies the results for tags, and returns their number.
func (k *renewal) applyTags(r *lockv1.KeepAliveResponse, sentAt, end Time) int {
	leases := &k.s.leases
	for _, tag := range r.RenewedTags {
		if l := leases.byTag[tag]; l != nil {
			k.settle(l, sentAt)
			l.extend(end)
			l.resume(sentAt, end)
		}
	}
	var affected []*Acquire
	for _, change := range r.ChangedTags {
		if l := leases.byTag[change.GetTag()]; l != nil {
			k.settle(l, sentAt)
			affected = append(affected, k.followChange(l, change, sentAt, end)...)
		}
	}
	k.name(k.gateway, affected)
	return len(r.RenewedTags) + len(r.ChangedTags)
}

// settle records a result for a tag. One that was requested before this round does not count for it.
func (k *renewal) settle(l *Lease, sentAt Time) {
	if sentAt >= k.roundAt {
		l.missingSince = 0
	} else if l.missing() {
		l.missingSince = k.roundAt
	}
}

// followChange empties a Lease, and returns the holds that must be named (H6).
func (k *renewal) followChange(l *Lease, change *lockv1.ChangedTag, sentAt, end Time) (holds []*Acquire) {
	leases := &k.s.leases
	affected := map[uint64]bool{}
	for _, seq := range change.Affected {
		affected[seq] = true
	}
	var next *Lease
	if change.NextTag != "" {
		next = leases.received(change.NextTag)
		next.missingSince = earlier(next.missingSince, l.missingSince)
		next.extend(end)
	}
	l.missingSince, l.received = 0, false
	for _, a := range slices.Clone(l.members) {
		switch {
		case next != nil && !affected[a.seq]:
			a.move(next, 0)
		case a.phase == phaseHeld:
			a.move(&leases.affected, 0)
			holds = append(holds, a)
		case a.phase == phaseSuspended: // K9
			a.loseLocally(LostUnconfirmed)
		default:
			a.recheck()
		}
	}
	if next != nil {
		next.resume(sentAt, end)
	}
	return holds
}

// applyHolds applies the states of the named holds, and returns the number that were known.
func (k *renewal) applyHolds(states []*lockv1.HoldStatus, end Time) (known int) {
	s := k.s
	for i, h := range states[:min(len(states), len(k.named))] {
		a := k.named[i]
		switch state := h.GetState(); {
		case state != lockv1.HoldState_HOLD_STATE_HELD && state != lockv1.HoldState_HOLD_STATE_LOST:
			continue
		case a.phase != phaseHeld: // it has ended, or is suspended (K9)
		case state == lockv1.HoldState_HOLD_STATE_HELD:
			a.move(s.leases.received(h.Tag), end)
		case h.Reason == lockv1.LostReason_LOST_REASON_REVOKED:
			s.endRevoked(h.Actor, h.Comment)
		default:
			a.loseAtServer(Loss{lostReason(h.Reason), h.Actor, h.Comment})
		}
		known++
	}
	return known
}

// cancelOrphans cancels the reported acquires that the session does not know (H9).
func (k *renewal) cancelOrphans(orphans []*lockv1.Orphan) {
	if len(orphans) == 0 {
		return
	}
	s, known := k.s, k.s.leases.knownSeqs()
	for _, o := range orphans {
		if seq := o.GetSeq(); seq != 0 && !known[seq] {
			s.cancelOrphan(o.Name, seq, &s.calls.cleanup)
		}
	}
}

func lostReason(r lockv1.LostReason) LostReason {
	switch r {
	case lockv1.LostReason_LOST_REASON_FORCED:
		return LostForced
	case lockv1.LostReason_LOST_REASON_RELEASED_BY_TOKEN:
		return LostReleasedByToken
	case lockv1.LostReason_LOST_REASON_CLOSED:
		return LostClosed
	}
	return LostExpired
}
