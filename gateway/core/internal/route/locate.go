package route

import (
	"slices"

	"github.com/mortise-lock/mortise/gateway/core/internal/timer"
	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	"github.com/mortise-lock/mortise/shard"
)

// Locate searches all shards for the registrations of one session ID, with one query per node. It completes only when
// the leader of every shard has responded: a missing response never counts as "not registered".
type Locate struct {
	d       *Dispatcher
	account string
	session shard.SessionID
	onFound func(*nodev1.Located)
	onDone  func()

	started bool // pending has been initialized from a map
	stopped bool
	pending []shard.ID     // shards whose leaders have not responded, sorted
	queries []*locateQuery // in flight
	backoff Time
	timer   timer.Timer // starts the next round
}

// locateQuery asks one node for the session's registrations.
type locateQuery struct {
	Request
	locate *Locate
	to     *Node
}

// Locate starts a search. It calls onFound at least once for each registration, and finally onDone. Neither
// callback runs before Locate returns.
func (d *Dispatcher) Locate(account string, id shard.SessionID, onFound func(*nodev1.Located), onDone func()) *Locate {
	l := &Locate{d: d, account: account, session: id, onFound: onFound, onDone: onDone}
	l.timer.Fire = l.runRound
	d.locates = append(d.locates, l)
	d.timers.After(&l.timer, 0)
	return l
}

// WakeLocates makes all searches retry soon. It must be called when leaders or connections have changed.
func (d *Dispatcher) WakeLocates() {
	for _, l := range d.locates {
		d.timers.Within(&l.timer, minBackoff)
	}
}

// Awaits reports whether the search still needs a response from the shard.
func (l *Locate) Awaits(id shard.ID) bool {
	_, pending := slices.BinarySearch(l.pending, id)
	return pending || !l.started
}

// Stop abandons the search, which may be nil, without calling its callbacks.
func (l *Locate) Stop() {
	if l == nil {
		return
	}
	l.d.timers.Stop(&l.timer)
	for _, q := range l.queries {
		q.Stop()
	}
	l.stopped, l.queries = true, nil
	l.d.locates = slices.DeleteFunc(l.d.locates, func(other *Locate) bool { return other == l })
}

// addShard extends the search to a new shard, to which the session's holds may migrate.
func (l *Locate) addShard(id shard.ID) {
	if l.started {
		i, _ := slices.BinarySearch(l.pending, id)
		l.pending = slices.Insert(l.pending, i, id)
	}
}

// runRound queries each node that may lead a pending shard and has no query in flight.
func (l *Locate) runRound() {
	d := l.d
	if !l.started && d.HasMap() {
		l.started = true
		for _, s := range d.Shards {
			l.pending = append(l.pending, s.ID)
		}
	}
	if l.started && l.complete((*Shard).Skippable) {
		return
	}
	for _, n := range d.Nodes {
		if n.up && l.shouldQuery(n.ID) && l.queryIndex(n) < 0 {
			q := &locateQuery{locate: l, to: n}
			q.Owner, q.Msg.Op = q, &nodev1.Request_Locate{Locate: &nodev1.Locate{SessionId: l.session[:]}}
			q.Msg.Account, l.queries = l.account, append(l.queries, q)
			n.send(&q.Request)
		}
	}
	l.backoff = min(max(2*l.backoff, minBackoff), MaxBackoff)
	if len(l.queries) > 0 { // otherwise no candidate is connected, and WakeLocates resumes the search
		d.timers.After(&l.timer, l.backoff)
	}
}

// shouldQuery reports whether the node leads a pending shard, or is a voter of one that has no connected leader.
func (l *Locate) shouldQuery(node uint64) bool {
	return slices.ContainsFunc(l.pending, func(id shard.ID) bool {
		s := l.d.shards[id]
		return s.LeaderID == node || s.Leader() == nil && slices.Contains(s.Voters, node)
	})
}

// complete stops waiting for the shards that match or have left the map. If none remains, it finishes the search and
// returns true.
func (l *Locate) complete(match func(*Shard) bool) bool {
	l.pending = slices.DeleteFunc(l.pending, func(id shard.ID) bool {
		return l.d.shards[id] == nil || match(l.d.shards[id])
	})
	if len(l.pending) == 0 {
		l.Stop()
		l.onDone()
	}
	return l.stopped
}

func (q *locateQuery) OnResponse(resp *nodev1.Response) {
	l, d, result := q.locate, q.locate.d, resp.GetLocate()
	l.removeQuery(q.to)
	if result == nil {
		return // the next round retries
	}
	for _, h := range result.LeaderHints {
		d.ApplyHint(h)
	}
	staleMap := result.MapGeneration > d.generation
	if staleMap {
		d.Out.WantMap, d.Out.MapAt = true, q.to.ID
	}
	for _, located := range result.Located {
		l.onFound(located)
		if l.stopped {
			return
		}
		l.pending = slices.DeleteFunc(l.pending, func(id shard.ID) bool { return id == shard.ID(located.Shard) })
	}
	// The node sends a hint for each shard that it hosts but does not lead, so it has searched all its other shards.
	// With a stale map the gateway cannot tell which shards the node still hosts.
	searched := func(s *Shard) bool {
		return !staleMap && slices.Contains(s.Voters, q.to.ID) &&
			!slices.ContainsFunc(result.LeaderHints, func(h *nodev1.LeaderHint) bool {
				return shard.ID(h.Shard) == s.ID
			})
	}
	if !l.complete(searched) {
		l.scheduleRound()
	}
}

func (l *Locate) queryIndex(n *Node) int {
	return slices.IndexFunc(l.queries, func(q *locateQuery) bool { return q.to == n })
}

func (l *Locate) removeQuery(n *Node) {
	if i := l.queryIndex(n); i >= 0 {
		l.queries[i].Stop()
		l.queries = slices.Delete(l.queries, i, i+1)
	}
}

// abandonQuery gives up on the query to a node, if any, and retries after the backoff.
func (l *Locate) abandonQuery(n *Node) {
	l.removeQuery(n)
	l.scheduleRound()
}

func (l *Locate) scheduleRound() {
	if len(l.queries) == 0 {
		l.d.timers.Within(&l.timer, max(l.backoff, minBackoff))
	}
}
