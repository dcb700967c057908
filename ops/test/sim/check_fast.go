package sim

import (
	"fmt"
	"slices"

	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	"github.com/mortise-lock/mortise/node/worker"
	"github.com/mortise-lock/mortise/proto/fast"
	"github.com/mortise-lock/mortise/shard"
)

// fastChecker verifies the fast tier's contract at each response of a leader:
//
//   - Without a leader change or a migration, a lock that a client believes it holds is neither granted to another
//     client nor reported as lost.
//   - A hold is extended only by the shard that granted it, and only if no leader up to that term has since released
//     the hold or granted its lock to another token.
type fastChecker struct {
	w        *World
	requests map[fastRequestKey]fastRequest
	// grantedBy has the tables that have granted each token.
	grantedBy map[uint64][]fastTable
	// latest has the token that each term last granted for a lock, or 0 if the term has since released that token.
	latest map[fastLockKey]map[uint64]uint64
	// holds has the grants that clients received, by lock name. Ended ones are removed lazily.
	holds map[string][]*fastHold
}

// fastTable identifies a leader's table between two migration steps. The zero value means unknown.
type fastTable struct {
	shard            shard.ID
	term, generation uint64
}

type fastLockKey struct {
	shard shard.ID
	name  string
}

type fastRequestKey struct {
	loop   *loop
	stream worker.StreamID
	id     uint64
}

type fastRequest struct {
	*nodev1.Request
	table fastTable // on arrival
}

func newFastChecker(w *World) *fastChecker {
	return &fastChecker{w: w, requests: map[fastRequestKey]fastRequest{}, grantedBy: map[uint64][]fastTable{},
		latest: map[fastLockKey]map[uint64]uint64{}, holds: map[string][]*fastHold{}}
}

func (l *loop) fastTable(id shard.ID) fastTable {
	if s, _ := l.w.Status(id); s.Ready {
		return fastTable{id, s.Term, l.w.Machine(id).Generation()}
	}
	return fastTable{}
}

func (c *fastChecker) granted(h *fastHold) {
	c.holds[h.name] = append(slices.DeleteFunc(c.holds[h.name], func(o *fastHold) bool { return !o.believed() }), h)
}

// beforeStep records the fast operations that a worker is about to receive.
func (c *fastChecker) beforeStep(l *loop, in *worker.Input) {
	for _, q := range in.Requests {
		if q.Req.GetFast() != nil {
			c.requests[fastRequestKey{l, q.Stream, q.Req.Id}] = fastRequest{q.Req, l.fastTable(shard.ID(q.Req.Shard))}
		}
	}
}

// afterStep checks the responses to fast operations.
func (c *fastChecker) afterStep(l *loop, out *worker.Output) {
	for _, r := range out.Replies {
		key := fastRequestKey{l, r.Stream, r.Response.GetId()}
		q, found := c.requests[key]
		delete(c.requests, key)
		if result := r.Response.GetFast(); found && result != nil {
			if q.table != l.fastTable(shard.ID(q.Shard)) {
				q.table = fastTable{} // the table changed while the request was at the worker
			}
			c.check(q.GetFast(), result.Ok, q.table)
		}
	}
}

// holder returns the only token that the leader of a term may have for a lock, or 0.
func (c *fastChecker) holder(key fastLockKey, term uint64) (token uint64) {
	var newest uint64
	for t, granted := range c.latest[key] {
		if newest < t && t <= term {
			newest, token = t, granted
		}
	}
	return token
}

func (c *fastChecker) check(op *nodev1.Fast, ok bool, table fastTable) {
	verb := fast.Verb(op.Verb)
	if verb == fast.Acquire && ok && !slices.Contains(c.grantedBy[op.Token], table) {
		c.grantedBy[op.Token] = append(c.grantedBy[op.Token], table)
	}
	if table == (fastTable{}) {
		return
	}
	key := fastLockKey{table.shard, op.Name}
	if c.latest[key] == nil {
		c.latest[key] = map[uint64]uint64{}
	}
	switch {
	case !ok:
	case verb == fast.Acquire:
		c.latest[key][table.term] = op.Token
	case verb == fast.Release:
		c.latest[key][table.term] = 0
	case verb == fast.Extend && c.holder(key, table.term) != op.Token &&
		!slices.Contains(c.grantedBy[op.Token], fastTable{}):
		c.w.violate("fast", fmt.Sprintf("%+v extended %s, which %+v granted", table, op.Name, c.grantedBy[op.Token]))
	}
	for _, h := range c.holds[op.Name] {
		granted, lost := verb == fast.Acquire && ok && op.Token != h.token,
			verb == fast.Extend && !ok && op.Token == h.token
		if (granted || lost) && h.believed() && slices.Equal(c.grantedBy[h.token], []fastTable{table}) {
			c.w.violate("fast", fmt.Sprintf("%+v responded %v to %v while client %d relies on token %d",
				table, ok, op, h.c.Index, h.token))
		}
	}
}
