package core

import (
	"slices"
	"time"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	nodev1 "github.com/mortise-lock/mortise/proto/mortise/node/v1"
	"github.com/mortise-lock/mortise/shard"
)

const (
	// maxListingWindow bounds the rows that one listing has requested and not yet merged.
	maxListingWindow = 1 << 17
	// maxListingRows bounds the windows and pages of all listings together. A typical row takes 200 to 400 bytes.
	maxListingRows = 1 << 19
	// listingGrace is how long a listing waits for a shard without a reachable leader. It outlasts most elections.
	listingGrace = 2 * time.Second
	listingPoll  = 250 * time.Millisecond
	// promptRounds is how many rounds a listing runs before it suspects that the map is stale.
	promptRounds = 3
)

// page merges the responses of shards as they arrive, keeping a bounded number of rows.
type page interface {
	// needs reports whether the shard may have rows for the page.
	needs(s *shardState) bool
	// quota returns the number of rows to request from each of the given number of shards.
	quota(shards int) int
	request(q *nodev1.Request, quota int)
	add(from shard.ID, resp *nodev1.Response)
	// endRound is called when every queried shard has responded. It gets all shards of the map.
	endRound(shards []*shardState) roundResult
	response(unreachable []uint32) any
}

type roundResult int

const (
	pageComplete roundResult = iota
	pageShort                // correct so far; another round continues it
	pageHasGap               // a migration hid some names; the round must be repeated
)

// listing runs a List or ListSessions call in rounds, each of which queries every relevant shard once.
type listing struct {
	call  *call
	page  page
	timer timer
	// window is the number of rows that may be in flight; reserved adds the page's own rows.
	window, reserved int
	gaps             int
	responded        bool

	// State of the current round.
	pending  map[*shardState]*listingPart // queued or in flight
	queued   []*listingPart
	inFlight map[uint64]int // by leader node
	perNode  int            // limit of inFlight
}

// listingPart is a listing's request to one shard.
type listingPart struct {
	request
	listing *listing
	to      *shardState
	leader  uint64 // key in listing.inFlight
}

func startListing(c *Core, cl *call, p page, size int, now Time, out *Output) *lockv1.Failure {
	if c.router == nil || len(c.shardList) == 0 {
		return c.noLeader(nil)
	}
	l := &listing{call: cl, page: p, pending: map[*shardState]*listingPart{}, inFlight: map[uint64]int{}}
	shards := len(l.shards(c))
	l.window = min(shards*p.quota(shards), maxListingWindow)
	l.reserved = l.window + 2*size
	if c.listingRows+l.reserved > maxListingRows {
		return LimitReached("listing_rows", maxListingRows)
	}
	c.listingRows += l.reserved
	cl.listing = l
	l.timer.fire = func(now Time, out *Output) {
		next := now + listingPoll
		if now < cl.soft {
			next = min(next, cl.soft)
		}
		c.timers.set(&l.timer, next)
		l.send(c, now, out)
		l.finishPartial(c, now, out)
	}
	c.timers.set(&l.timer, min(now+listingPoll, cl.soft))
	l.again(c, now, out)
	return nil
}

// release frees the listing's reservation when its call ends.
func (l *listing) release(c *Core) {
	c.timers.stop(&l.timer)
	c.listingRows -= l.reserved
	l.reserved, l.page = 0, nil
}

func (l *listing) shards(c *Core) []*shardState {
	skip := func(s *shardState) bool { return c.nobody(s) || !l.page.needs(s) }
	if shards := slices.DeleteFunc(slices.Clone(c.shardList), skip); len(shards) > 0 {
		return shards
	}
	return c.shardList // the map shows no owner, so it is stale
}

// again starts a round.
func (l *listing) again(c *Core, now Time, out *Output) {
	if l.call.ended {
		return
	}
	shards := l.shards(c)
	quota := l.page.quota(len(shards))
	l.perNode = len(shards)
	if quota*len(shards) > l.window {
		// Each node gets its own share, of at least one request, so that an unresponsive node cannot starve the rest.
		l.perNode = max(l.window/quota/max(len(c.nodeList), 1), 1)
	}
	l.call.reqs = nil
	for _, s := range shards {
		p := &listingPart{listing: l, to: s}
		p.owner = p
		l.page.request(&p.pb, quota)
		l.pending[s], l.queued = p, append(l.queued, p)
		l.call.reqs = append(l.call.reqs, &p.request)
	}
	l.send(c, now, out)
}

// answered implements owner, which a listing must be to wait for a map. Responses go to its parts.
func (l *listing) answered(*Core, *request, *nodev1.Response, Time, *Output) {}

// send starts the queued requests that fit the window.
func (l *listing) send(c *Core, now Time, out *Output) {
	// Reading a migration's source before its destination may show a name twice but never misses it. The order only
	// saves rounds, since endRound detects gaps, so a destination does not wait long for an unresponsive source.
	ordered := now < (l.call.arrived+l.call.soft)/2
	l.queued = slices.DeleteFunc(l.queued, func(p *listingPart) bool {
		if ordered && l.pending[p.to.source] != nil || l.inFlight[p.to.leader] >= l.perNode {
			return false
		}
		p.leader = p.to.leader
		l.inFlight[p.leader]++
		c.start(p.to, &p.request, now, out)
		return true
	})
}

func (p *listingPart) again(*Core, Time, *Output) {}

func (p *listingPart) answered(c *Core, _ *request, resp *nodev1.Response, now Time, out *Output) {
	l := p.listing
	if resp.Failure != nil {
		c.answer(l.call, nil, resp.Failure, out)
	}
	if l.call.ended {
		return
	}
	l.page.add(p.to.id, resp)
	l.responded = true
	l.inFlight[p.leader]--
	if delete(l.pending, p.to); len(l.pending) > 0 {
		l.send(c, now, out)
		return
	}
	switch result := l.page.endRound(c.shardList); {
	case result == pageHasGap:
		if l.gaps++; l.gaps < promptRounds {
			l.again(c, now, out)
		} else {
			out.WantMap = true
			c.await(l, now)
		}
	case result == pageShort && now-l.call.arrived < (l.call.soft-l.call.arrived)/4: // time for another round
		l.again(c, now, out)
	default:
		c.answer(l.call, l.page.response(nil), nil, out)
	}
}

// finishPartial responds without the pending shards once none of them is worth waiting for.
func (l *listing) finishPartial(c *Core, now Time, out *Output) {
	if !l.responded || len(l.pending) == 0 || now < min(l.call.arrived+listingGrace, l.call.soft) {
		return
	}
	var unreachable []uint32
	allFrozen := true
	for s, p := range l.pending {
		if n := c.nodes[s.leader]; n != nil && n.up && now < l.call.soft {
			return
		}
		allFrozen = allFrozen && p.frozen
		unreachable = append(unreachable, uint32(s.id))
	}
	if allFrozen {
		return // the shards are reachable; the call times out with the retryable reason FROZEN
	}
	slices.Sort(unreachable)
	c.answer(l.call, l.page.response(unreachable), nil, out)
}
