package route

import (
	"cmp"
	"slices"
	"time"

	"github.com/mortise-lock/mortise/gateway/core/internal/timer"
	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"github.com/mortise-lock/mortise/shard"
)

const (
	// frozenRetryInterval is the delay before a request that was rejected with FROZEN is retried. A span is usually
	// frozen for only a few commits.
	frozenRetryInterval = 10 * time.Millisecond
	// MaxRedirects is the number of consecutive MOVED responses after which a request backs off and uses the map again.
	MaxRedirects = 8
)

// Redirect records the MOVED responses that a request has followed.
type Redirect struct {
	To    shard.ID // the shard named by the last MOVED; overrides the map unless 0
	Count int
}

// Rerouter is work whose shard may change or may not be known yet.
type Rerouter interface {
	// Reroute looks up the shard again and restarts the work. It is called after a redirect and after AwaitMap.
	Reroute()
}

// Owner returns the shard that owns a lock name according to the map. ok is false if there is none, or no map.
func (d *Dispatcher) Owner(name string) (id shard.ID, ok bool) {
	if !d.HasMap() {
		return 0, false
	}
	return d.router.Route(name)
}

// shardOf is like Owner, but returns the shard or nil.
func (d *Dispatcher) shardOf(name string) *Shard {
	id, _ := d.Owner(name)
	return d.shards[id]
}

// Resolve returns the shard for r.Name: the target of the last redirect, or else the owner according to the map. If
// that shard is unknown, it returns nil and passes r.Owner, which must be a Rerouter, to AwaitMap.
func (d *Dispatcher) Resolve(r *Request) *Shard {
	r.byName = true
	if d.Removed(r.Redirect.To) {
		r.Redirect.To = 0
	}
	id := r.Redirect.To
	if id != 0 {
		d.Out.WantMap = d.Out.WantMap || d.shards[id] == nil
	} else {
		id, _ = d.Owner(r.Name)
	}
	s := d.shards[id]
	if s == nil {
		d.AwaitMap(r.Owner.(Rerouter))
	}
	return s
}

// AwaitMap calls w.Reroute when the next map arrives, or after MaxBackoff at the latest. Work that has ended by then
// must ignore the call.
func (d *Dispatcher) AwaitMap(w Rerouter) {
	d.Unrouted = append(d.Unrouted, w)
	d.timers.Within(&d.rerouteTimer, MaxBackoff)
}

func (d *Dispatcher) reroute() {
	d.timers.Stop(&d.rerouteTimer)
	unrouted := d.Unrouted
	d.Unrouted = nil
	for _, w := range unrouted {
		w.Reroute()
	}
}

// rerouteLater requests a newer map for a request whose shard neither owns the name nor gave a usable redirect.
func (d *Dispatcher) rerouteLater(r *Request) {
	r.Redirect, d.Out.WantMap = Redirect{}, true
	r.Stop()
	if w, ok := r.Owner.(Rerouter); ok {
		d.AwaitMap(w)
	}
}

// onNotOwner reroutes r, to the destination of the shard's migration if it has one. A long migration evicts its first
// redirects, and the map records its progress only while the meta shard is available.
func (s *Shard) onNotOwner(r *Request) {
	to := s.d.Successor(s.ID, r.Name)
	if !r.byName || to == 0 {
		s.d.rerouteLater(r)
		return
	}
	s.d.Out.WantMap = true
	s.onMoved(r, to)
}

// Successor returns the destination of a shard's migration, if the map still assigns the name to that shard, or else 0.
func (d *Dispatcher) Successor(from shard.ID, name string) shard.ID {
	i := slices.IndexFunc(d.Shards, func(o *Shard) bool {
		return o.MigrationSource != nil && o.MigrationSource.ID == from
	})
	if owner, _ := d.Owner(name); owner != from || i < 0 {
		return 0
	}
	return d.Shards[i].ID
}

// onMoved redirects r to the shard to which its name has migrated.
func (s *Shard) onMoved(r *Request, to shard.ID) {
	r.Ambiguous = r.Ambiguous || r.Waiting // a queued acquire has migrated with its lock
	if s.frozen.blocks(r) {
		s.delay(r)
		return
	}
	r.Redirect.Count++
	if r.Redirect.Count > MaxRedirects || to == 0 || to == s.ID {
		s.d.rerouteLater(r)
		return
	}
	r.Redirect.To = to
	r.Stop()
	r.Owner.(Rerouter).Reroute()
}

// frozenQueue holds the requests of one shard that are delayed because their names are being migrated.
type frozenQueue struct {
	requests []*Request
	// blocked has the Seq of each name's first delayed command, which later commands must not overtake (G11).
	blocked map[string]uint64
	timer   timer.Timer
}

func (q *frozenQueue) blocks(r *Request) bool {
	first, ok := q.blocked[r.Name]
	return ok && r.byName && first < r.Seq
}

// onFrozen delays a request that has had no effect because of a migration or a change of limits. Both are brief.
func (s *Shard) onFrozen(r *Request, resp *nodev1.Response) {
	r.awaitsLimits = reason.Of(resp.Failure) == reason.LimitsPending
	if r.FailFast && !r.Ambiguous && !r.awaitsLimits { // a migration can stall although this shard responds
		r.Stop()
		r.Owner.OnResponse(&nodev1.Response{Failure: s.stalled("is migrating the lock")})
		return
	}
	s.backoff, s.hops, r.Frozen, r.frozenDest = 0, 0, true, shard.ID(resp.MovedTo)
	s.delay(r)
}

// delay adds r to the frozen queue. A migration to a remote shard takes longer, so the retry interval grows with the
// RTT to the destination.
func (s *Shard) delay(r *Request) {
	d, q := s.d, &s.frozen
	r.delayed, q.requests = true, append(q.requests, r)
	if _, ok := r.Owner.(Command); ok && !q.blocks(r) {
		q.blocked[r.Name] = r.Seq
	}
	interval := frozenRetryInterval
	if dest := d.shards[r.frozenDest]; r.Frozen && dest != nil && d.nodes[dest.LeaderID] != nil {
		interval += d.nodes[dest.LeaderID].rtt / 2
	}
	if r.Frozen || !q.timer.Active() {
		d.timers.Within(&q.timer, interval)
	}
}

// retryDelayed resends the requests of the frozen queue in their original order. A node's queue reorders
// requests, so a retry continues to block its name while it waits there.
func (s *Shard) retryDelayed() {
	requests := s.frozen.requests
	s.frozen.requests = nil
	clear(s.frozen.blocked)
	slices.SortFunc(requests, func(a, b *Request) int { return cmp.Compare(a.Seq, b.Seq) })
	for _, r := range slices.Compact(requests) {
		if !r.delayed || r.Shard != s {
			continue // stopped, or already resent to a new leader
		}
		r.delayed = false
		blocked := !r.InFlight() && s.frozen.blocks(r)
		if !blocked && !r.InFlight() && s.readyFor(r) {
			s.Leader().send(r)
		}
		if blocked || r.waiter != nil {
			s.delay(r)
		}
	}
	if !s.Ready() {
		s.dispatch()
	}
}

// evictReassigned reroutes the commands whose names the map assigns to another shard. This shard may be unreachable or
// permanently lost, in which case it does not respond with MOVED. The caller must call Dispatcher.reroute next.
func (s *Shard) evictReassigned() {
	for r, next := s.requests.first, (*Request)(nil); r != nil; r = next {
		next = r.next
		command, isCommand := r.Owner.(Command)
		if !isCommand || r.Redirect.To != 0 && r.Redirect.To != s.ID {
			continue
		}
		if id, ok := s.d.router.Route(r.Name); ok && id != s.ID {
			r.Ambiguous = r.Ambiguous || r.Sent()
			r.Stop()
			r.Redirect.To = 0
			s.d.Unrouted = append(s.d.Unrouted, command)
		}
	}
}
