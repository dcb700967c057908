package httpclient

import (
	"net/http"
	"slices"
	"time"

	mortise "github.com/mortise-lock/mortise/sdk"
)

// maxNames keeps a request that lists the longest lock names below the gateway's limit of 1 MiB.
const maxNames = 1024

// leaseDeadline returns the time at which the client stops acting as holder (H2).
func leaseDeadline(sent time.Duration, leaseForMS int64) time.Duration {
	return sent + time.Duration(leaseForMS)*time.Millisecond*97/100 - 25*time.Millisecond
}

// An acquire is one number of a session, from its first request until it has been released or cancelled.
type acquire struct {
	name string
	seq  uint64
	// token is set once the application has seen the grant, which makes the acquire a hold.
	token uint64
	// own is the deadline from the responses that were about this acquire alone.
	own time.Duration
	// group is nil while the tag is unknown, and after the end.
	group *group
	// ended is the reason for which the acquire no longer holds or waits.
	ended error
}

func (a *acquire) deadline() time.Duration {
	if a.group == nil {
		return a.own
	}
	return max(a.own, a.group.renewed)
}

// A group is the acquires with one tag. A tag stands for one registration, whose holds expire together, so its renewal
// also covers the acquires that join later.
type group struct {
	quotedTag []byte
	acquires  map[uint64]*acquire
	renewed   time.Duration // the deadline from the latest renewal
	received  bool          // a response had the tag since the previous regular renewal
	pending   bool          // the latest regular renewal has no result for the tag
}

// A renewal is one KeepAlive.
type renewal struct {
	keepAliveRequest
	sent  time.Duration
	named []*acquire // in the order of Holds
	// regular is set if it lists all tags, and mayPrefer if the latest regular renewal had no result yet.
	regular, mayPrefer bool
	// postponed is the number of earlier repeats that it makes up for.
	postponed int
}

// leases is the state of one session. Its methods must be called with times that never decrease.
type leases struct {
	sessionID string
	ttl       time.Duration

	lastSeq    uint64
	lastName   string
	incomplete []uint64 // ascending

	// Every acquire is in at least one of the following maps until its Release or Cancel has returned.
	groups   map[string]*group
	affected map[uint64]*acquire // holds without a tag, which are renewed by name
	open     map[uint64]*acquire // acquires that are not holds yet, or have ended
	// unreleased has the ended acquires whose Release or Cancel the caller has yet to start.
	unreleased []*acquire

	lastRegular, regularAt, repeatAt time.Duration
	nameNow                          bool
	checksumBelow, nextChecksumBelow uint64
	hasResult                        bool  // of the latest regular renewal or one of its repeats
	failure                          error // the likely cause if a lease expires

	// pendingSince is the start of the oldest regular renewal whose results are still awaited.
	pendingSince time.Duration
	postponed    int // repeats since then
}

func newLeases(sessionID string, ttl, firstRenewal time.Duration) *leases {
	return &leases{
		sessionID: sessionID, ttl: ttl, regularAt: firstRenewal,
		groups: map[string]*group{}, affected: map[uint64]*acquire{}, open: map[uint64]*acquire{},
	}
}

// begin numbers a new acquire.
func (l *leases) begin(name string) *acquire {
	l.lastSeq++
	l.lastName = name
	a := &acquire{name: name, seq: l.lastSeq}
	l.open[a.seq] = a
	l.incomplete = append(l.incomplete, a.seq)
	return a
}

func (l *leases) firstIncomplete() uint64 {
	if len(l.incomplete) == 0 {
		return l.lastSeq + 1
	}
	return l.incomplete[0]
}

func (l *leases) complete(a *acquire) {
	if i, found := slices.BinarySearch(l.incomplete, a.seq); found {
		l.incomplete = slices.Delete(l.incomplete, i, i+1)
	}
}

// request returns the fields that Acquire, Release and Cancel have in common.
func (l *leases) request(a *acquire) lockRequest {
	return lockRequest{SessionID: l.sessionID, Name: a.name, Seq: a.seq, FirstIncomplete: l.firstIncomplete()}
}

// answer applies a granted or queued response, and reports whether the acquire has become a hold. A stale grant does
// not make it one (H7).
func (l *leases) answer(a *acquire, r *response, sent, now time.Duration) bool {
	l.complete(a)
	l.untag(a)
	l.tag(a, r.Tag)
	if !r.Granted {
		return false
	}
	a.own = leaseDeadline(sent, r.LeaseForMS)
	// The lower bound keeps a series of stale grants from causing a series of renewals.
	l.regularAt = min(l.regularAt, max(a.deadline()-l.ttl*6/10, l.lastRegular+l.ttl/9))
	if a.deadline()-now < l.ttl/3 {
		return false
	}
	a.token = r.Token
	delete(l.open, a.seq)
	return true
}

func (l *leases) tag(a *acquire, tag string) {
	g := l.groups[tag]
	if g == nil {
		g = &group{quotedTag: encode(tag), acquires: map[uint64]*acquire{}}
		l.groups[tag] = g
	}
	g.received = true
	g.acquires[a.seq] = a
	a.group = g
}

// untag removes an acquire from all renewals. It keeps its deadline.
func (l *leases) untag(a *acquire) {
	if a.group == nil {
		delete(l.affected, a.seq)
		return
	}
	a.own = a.deadline()
	delete(a.group.acquires, a.seq)
	a.group = nil
}

// check returns nil if a hold is valid (H3), and otherwise the reason for its end.
func (l *leases) check(a *acquire, now time.Duration) error {
	if a.ended == nil && a.token != 0 && now >= a.deadline() {
		l.abandon(a, a.lostError(mortise.LostDeadline, l.failure))
	}
	return a.ended
}

func (a *acquire) lostError(why mortise.LostReason, cause error) error {
	return &mortise.LostError{Name: a.name, Token: mortise.Token(a.token), Reason: why, Cause: cause}
}

// lostReasons maps the reasons of the HTTP API. A shard that no longer knows the reason has expired the hold.
var lostReasons = map[string]mortise.LostReason{
	"expired": mortise.LostExpired, "unspecified": mortise.LostExpired, "forced": mortise.LostForced,
	"revoked": mortise.LostRevoked, "released_by_token": mortise.LostReleasedByToken, "closed": mortise.LostClosed,
}

// end stops renewing an acquire. The caller must release or cancel it, and then call forget (H9).
func (l *leases) end(a *acquire, cause error) {
	l.complete(a)
	l.untag(a)
	a.ended = cause
	l.open[a.seq] = a
}

// abandon is like end, but adds the acquire to unreleased.
func (l *leases) abandon(a *acquire, cause error) {
	l.end(a, cause)
	l.unreleased = append(l.unreleased, a)
}

func (l *leases) forget(a *acquire) { delete(l.open, a.seq) }

// expire ends the holds whose deadline has passed. It must precede every extension of a group (H4).
func (l *leases) expire(g *group, now time.Duration) {
	if now < g.renewed {
		return
	}
	for _, a := range g.acquires {
		_ = l.check(a, now)
	}
}

// due returns the time at which repeat and renew must be called next.
func (l *leases) due() time.Duration {
	switch {
	case l.nameNow:
		return 0
	case l.repeatAt != 0:
		return min(l.repeatAt, l.regularAt)
	}
	return l.regularAt
}

// repeat returns the KeepAlive for the missing results, if one is due (H5). It must precede renew. Until the tags have
// waited for the given time, a repeat would only add to the load that is the likely cause.
func (l *leases) repeat(now, lateness time.Duration) *renewal {
	if l.repeatAt == 0 || now < min(l.repeatAt, l.regularAt) {
		return nil
	}
	l.repeatAt = 0
	r := &renewal{postponed: l.postponed}
	l.addPendingTags(r)
	if wait := l.pendingSince + lateness - now; wait > 0 && len(r.tags) > 0 && len(l.affected) == 0 {
		step := l.ttl / 9
		l.repeatAt = now + min(wait, step)
		if wait > step/2 {
			l.postponed++
		}
		return nil
	}
	l.postponed = 0
	return l.prepare(r, now)
}

// renew returns the regular renewal or the naming that is due, or nil (H5, H6).
func (l *leases) renew(now time.Duration) *renewal {
	r := &renewal{regular: now >= l.regularAt}
	if r.regular {
		l.beginRegular(now)
		l.addPendingTags(r)
	} else if !l.nameNow {
		return nil
	}
	return l.prepare(r, now)
}

// prepare completes a renewal and schedules its repeat. It returns nil if the renewal is empty.
func (l *leases) prepare(r *renewal, now time.Duration) *renewal {
	r.SessionID, r.sent, r.mayPrefer = l.sessionID, now, !l.hasResult
	l.addAffected(r, now)
	if len(r.tags)+len(r.named) == 0 {
		return nil // an empty request would search all shards
	}
	if l.repeatAt == 0 {
		l.repeatAt = now + l.ttl/9
	}
	return r
}

func (l *leases) beginRegular(now time.Duration) {
	l.lastRegular, l.regularAt, l.hasResult = now, now+l.ttl/3, false
	l.checksumBelow, l.nextChecksumBelow = l.nextChecksumBelow, l.firstIncomplete()
	anyPending := len(l.affected) > 0
	for tag, g := range l.groups {
		anyPending = anyPending || g.pending
		l.expire(g, now)
		if len(g.acquires) == 0 && !g.received {
			delete(l.groups, tag)
		}
		g.pending, g.received = true, false
	}
	if !anyPending {
		l.pendingSince, l.postponed = now, 0
	}
}

func (l *leases) addPendingTags(r *renewal) {
	for _, g := range l.groups {
		if !g.pending {
			continue
		}
		var sum uint64
		for seq := range g.acquires {
			if seq < l.checksumBelow {
				sum += seq
			}
		}
		r.tags = append(r.tags, tagSum{g.quotedTag, sum})
		r.ChecksumBelow = l.checksumBelow
	}
}

func (l *leases) addAffected(r *renewal, now time.Duration) {
	l.nameNow = false
	for _, a := range l.affected {
		if l.check(a, now) == nil && len(r.named) < maxNames {
			r.named = append(r.named, a)
			r.Holds = append(r.Holds, holdRef{a.name, a.token})
		}
	}
}

// failed records the failure of a renewal. A denial remains the cause of a loss (H14).
func (l *leases) failed(err error) {
	if !hasStatus(l.failure, http.StatusUnauthorized) {
		l.failure = err
	}
}

// renewed applies the response to a renewal, and reports whether its gateway becomes preferred (H5).
func (l *leases) renewed(r *renewal, resp *response, now time.Duration) (prefer bool) {
	l.failure = nil
	useful := false // it has a result that was still missing
	if resp.SessionID != "" {
		l.sessionID = resp.SessionID
	}
	deadline := leaseDeadline(r.sent, resp.LeaseForMS)
	settle := func(tag string) *group {
		g := l.groups[tag]
		if g != nil {
			l.expire(g, now)
			if g.pending && r.sent >= l.lastRegular {
				g.pending, useful = false, true
			}
		}
		return g
	}
	for _, tag := range resp.RenewedTags {
		if g := settle(tag); g != nil {
			g.renewed = max(g.renewed, deadline)
		}
	}
	for _, change := range resp.ChangedTags {
		if g := settle(change.Tag); g != nil {
			l.followChange(g, change, deadline)
		}
	}
	for i, status := range resp.Holds[:min(len(resp.Holds), len(r.named))] {
		if l.followStatus(r.named[i], status, deadline, now) {
			useful = true
			l.nameNow = l.nameNow || len(r.named) == maxNames
		}
	}
	for _, o := range resp.Orphans {
		if !l.knows(o.Seq) {
			l.abandon(&acquire{name: o.Name, seq: o.Seq}, mortise.ErrReleased)
		}
	}
	if len(r.tags) > 0 && len(resp.RenewedTags)+len(resp.ChangedTags) >= len(r.tags) {
		l.pendingSince = l.lastRegular
	}
	prefer = useful && r.mayPrefer && !l.hasResult
	l.hasResult = l.hasResult || prefer
	return prefer
}

// followChange dissolves a group (H6). An affected wait has no tag until its next poll.
func (l *leases) followChange(g *group, change changedTag, deadline time.Duration) {
	delete(l.groups, change.Tag)
	affected := map[uint64]bool{}
	for _, seq := range change.Affected {
		affected[seq] = true
	}
	for seq, a := range g.acquires {
		l.untag(a)
		switch {
		case change.NextTag != "" && !affected[seq]:
			a.own = max(a.own, deadline)
			l.tag(a, change.NextTag)
		case a.token != 0:
			l.affected[seq] = a
			l.nameNow = true
		}
	}
}

// followStatus applies the state of a named hold, and reports whether that was still missing.
func (l *leases) followStatus(a *acquire, status holdStatus, deadline, now time.Duration) bool {
	if l.check(a, now) != nil {
		return false
	}
	missing := a.group == nil
	switch status.State {
	case "held":
		l.untag(a)
		a.own = max(a.own, deadline)
		l.tag(a, status.Tag)
	case "lost":
		l.abandon(a, a.lostError(lostReasons[status.Reason], nil))
	default:
		return false
	}
	return missing
}

func (l *leases) knows(seq uint64) bool {
	for _, g := range l.groups {
		if g.acquires[seq] != nil {
			return true
		}
	}
	return l.open[seq] != nil || l.affected[seq] != nil
}

// close ends all acquires, and returns the CloseSession for them, or nil if there never was one (H10). Acquires beyond
// maxNames are left to expire.
func (l *leases) close() *closeRequest {
	if l.lastSeq == 0 {
		return nil
	}
	r := &closeRequest{SessionID: l.sessionID, Names: []string{l.lastName}}
	for _, acquires := range []map[uint64]*acquire{l.open, l.affected} {
		for _, a := range acquires {
			if a.group == nil && len(r.Names) < maxNames && a.name != l.lastName {
				r.Names = append(r.Names, a.name)
			}
			if a.ended == nil {
				a.ended = errClosed
			}
		}
	}
	for tag, g := range l.groups {
		r.Tags = append(r.Tags, tag)
		for _, a := range g.acquires {
			a.ended = errClosed
		}
	}
	return r
}
