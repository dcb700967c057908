package core

import (
	"slices"
	"time"

	"github.com/mortise-lock/mortise/gateway/core/internal/route"
	"github.com/mortise-lock/mortise/gateway/core/internal/timer"
	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/shard"
	"google.golang.org/protobuf/proto"
)

const (
	// maxRowsInFlight bounds the rows that one listing has requested and not yet merged.
	maxRowsInFlight = 1 << 17
	// maxListingRows bounds the rows that all listings together have in flight or buffered in their pages. A
	// typical row takes 200 to 400 bytes.
	maxListingRows = 1 << 19
	// listingGrace is how long a listing waits for a shard without a reachable leader. It outlasts most elections.
	listingGrace = 2 * time.Second
	// listingPollInterval is how often a listing checks for such shards. It is short compared with listingGrace.
	listingPollInterval = 250 * time.Millisecond
	// maxImmediateRounds is the number of rounds with the result pageHasGap after which a listing waits for a
	// newer placement map before it tries again.
	maxImmediateRounds = 3
)

// page merges the responses of shards as they arrive, keeping a bounded number of rows.
type page interface {
	// needs reports whether the shard may have rows for the page.
	needs(s *route.Shard) bool
	// quota returns the number of rows to request from s, which is one of the given number of shards.
	// leaderless tells whether any of those shards has no reachable leader.
	quota(s *route.Shard, shards int, leaderless bool) int
	request(q *nodev1.Request, quota int)
	add(from shard.ID, resp *nodev1.Response)
	// endRound is called when every queried shard has responded. Its argument lists all shards, queried or
	// not.
	endRound(shards []*route.Shard) roundResult
	response(unreachable []uint32) proto.Message
}

type roundResult int

const (
	pageComplete roundResult = iota
	pageShort                // correct so far; another round continues it
	pageHasGap               // a migration hid some names; the round must be repeated
)

// listing runs a List or ListSessions call in rounds, each of which queries every relevant shard once.
type listing struct {
	*env
	call      *call
	page      page
	timer     timer.Timer
	rowBudget int    // limit of the rows in flight
	rows      charge // rowBudget plus the page's buffer
	gaps      int    // rounds that ended with pageHasGap
	responded bool

	// State of the current round.
	parts      []*listingPart
	pending    map[*route.Shard]*listingPart // queued or in flight
	queued     []*listingPart
	inFlight   map[uint64]int // number of requests, by leader node
	maxPerNode int            // limit of each inFlight count, derived from rowBudget
}

// listingPart is a listing's request to one shard.
type listingPart struct {
	route.Request
	listing *listing
	to      *route.Shard
	leader  uint64 // key in listing.inFlight
}

func startListing(cl *call, p page, size int) *lockv1.Failure {
	if len(cl.routes.Shards) == 0 {
		return route.NoMap()
	}
	l := &listing{env: cl.env, call: cl, page: p, pending: map[*route.Shard]*listingPart{}, inFlight: map[uint64]int{}}
	_, rows := l.quotas(l.shards())
	l.rowBudget = min(rows, maxRowsInFlight)
	var f *lockv1.Failure
	l.rows, f = cl.pools.listingRows.take(cl.account, l.rowBudget+2*size)
	if f != nil {
		return f
	}
	cl.cleanup, cl.timer.Fire = l.cleanup, func() { cl.fail(l.timeoutFailure()) }
	l.timer.Fire = func() {
		next := l.now() + listingPollInterval
		if l.now() < cl.softDeadline {
			next = min(next, cl.softDeadline)
		}
		l.timers.Set(&l.timer, next)
		l.send()
		l.finishPartial()
	}
	l.timers.Set(&l.timer, min(l.now()+listingPollInterval, cl.softDeadline))
	l.Reroute()
	return nil
}

// cleanup stops the listing and frees its reservation.
func (l *listing) cleanup() {
	l.timers.Stop(&l.timer)
	l.rows.refund()
	l.page = nil
	for _, p := range l.parts {
		p.Stop()
	}
}

// timeoutFailure returns the error for a listing that timed out. It names a shard that is blocked by a
// migration, or else the first shard that has not responded.
func (l *listing) timeoutFailure() *lockv1.Failure {
	i := slices.IndexFunc(l.parts, func(p *listingPart) bool { return p.Shard != nil && p.Frozen })
	if i < 0 {
		i = slices.IndexFunc(l.parts, func(p *listingPart) bool { return p.Shard != nil })
	}
	if i < 0 {
		return route.NoMap()
	}
	return l.parts[i].to.TimeoutFailure(&l.parts[i].Request)
}

func (l *listing) shards() []*route.Shard {
	skip := func(s *route.Shard) bool { return s.Skippable() || !l.page.needs(s) }
	if shards := slices.DeleteFunc(slices.Clone(l.routes.Shards), skip); len(shards) > 0 {
		return shards
	}
	return l.routes.Shards // the map shows no owner of the prefix, so it is stale; query every shard
}

// quotas returns the number of rows that a round requests from each of the shards, and their sum.
func (l *listing) quotas(shards []*route.Shard) (quotas []int, sum int) {
	leaderless := slices.ContainsFunc(shards, func(s *route.Shard) bool { return s.Leader() == nil })
	quotas = make([]int, len(shards))
	for i, s := range shards {
		quotas[i] = l.page.quota(s, len(shards), leaderless)
		sum += quotas[i]
	}
	return quotas, sum
}

// Reroute starts a round with the current map.
func (l *listing) Reroute() {
	if l.call.done {
		return
	}
	shards := l.shards()
	l.maxPerNode = len(shards)
	quotas, rows := l.quotas(shards)
	if rows > l.rowBudget {
		// Divide the row budget among the nodes, so that an unresponsive node cannot use all of it.
		l.maxPerNode = max(l.rowBudget/slices.Max(quotas)/max(len(l.routes.Nodes), 1), 1)
	}
	l.parts = nil
	for i, s := range shards {
		p := &listingPart{listing: l, to: s}
		p.Owner, p.Msg.Account = p, l.call.account
		l.page.request(&p.Msg, quotas[i])
		l.pending[s], l.queued = p, append(l.queued, p)
		l.parts = append(l.parts, p)
	}
	l.send()
}

// send starts queued requests, keeping at most maxPerNode in flight at each leader node.
func (l *listing) send() {
	// Reading a migration's source before its destination may show a name twice but never misses it. The order only
	// saves rounds, since endRound detects gaps, so a destination does not wait long for an unresponsive source.
	ordered := l.now() < (l.call.arrived+l.call.softDeadline)/2
	l.queued = slices.DeleteFunc(l.queued, func(p *listingPart) bool {
		if ordered && l.pending[p.to.MigrationSource] != nil || l.inFlight[p.to.LeaderID] >= l.maxPerNode {
			return false
		}
		p.leader = p.to.LeaderID
		l.inFlight[p.leader]++
		p.to.Start(&p.Request)
		return true
	})
}

func (p *listingPart) OnResponse(resp *nodev1.Response) {
	l := p.listing
	if resp.Failure != nil {
		l.call.fail(resp.Failure)
	}
	if l.call.done {
		return
	}
	l.page.add(p.to.ID, resp)
	l.responded = true
	l.inFlight[p.leader]--
	delete(l.pending, p.to)
	if len(l.pending) > 0 {
		l.send()
		return
	}
	switch result := l.page.endRound(l.routes.Shards); {
	case result == pageHasGap:
		l.gaps++
		if l.gaps < maxImmediateRounds {
			l.Reroute()
		} else {
			l.out.WantMap = true
			l.routes.AwaitMap(l)
		}
	case result == pageShort && l.now()-l.call.arrived < (l.call.softDeadline-l.call.arrived)/4:
		// The page is not full, and there is enough time for another round.
		l.Reroute()
	default:
		l.call.respond(l.page.response(nil), nil)
	}
}

// finishPartial responds with a partial page if the soft deadline has passed, or if listingGrace has passed
// and no pending shard has a reachable leader. At least one shard must have responded.
func (l *listing) finishPartial() {
	if !l.responded || len(l.pending) == 0 || l.now() < min(l.call.arrived+listingGrace, l.call.softDeadline) {
		return
	}
	var unreachable []uint32
	allFrozen := true
	for s, p := range l.pending {
		if s.Leader() != nil && l.now() < l.call.softDeadline {
			return
		}
		allFrozen = allFrozen && p.Frozen
		unreachable = append(unreachable, uint32(s.ID))
	}
	if allFrozen {
		return // the shards are reachable; the call times out with the retryable reason FROZEN
	}
	slices.Sort(unreachable)
	l.call.respond(l.page.response(unreachable), nil)
}
