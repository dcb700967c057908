package worker

import (
	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	"github.com/mortise-lock/mortise/internal/tenancy/share"
	"github.com/mortise-lock/mortise/shard"
)

// renewal is one Renew message. It collects the results of this worker's shards into one response.
type renewal struct {
	stream  StreamID
	session shard.SessionID
	req     *nodev1.Renew
	pending int             // tags that wait for a ReadIndex round
	reply   *nodev1.Renewed // not sent yet
	partial bool            // in renewalTable.partial
}

func (x *renewal) response() *nodev1.Renewed {
	if x.reply == nil {
		x.reply = &nodev1.Renewed{Number: x.req.Number}
	}
	return x.reply
}

func (x *renewal) markUnchanged(entry int) {
	reply := x.response()
	if reply.Unchanged == nil {
		reply.Unchanged = make([]byte, (len(x.req.Tags)+7)/8)
	}
	reply.Unchanged[entry/8] |= 1 << (entry % 8)
}

func (x *renewal) flush(out *Output) {
	if x.reply != nil {
		out.Replies = append(out.Replies, Reply{Stream: x.stream, Renewed: x.reply, Account: x.req.Account})
		x.reply = nil
	}
}

// renewalTable limits the renewals of each tick, and tracks those that are partly acknowledged.
type renewalTable struct {
	*env
	partial           []*renewal
	work, detailBytes share.Pool[string] // of this tick
}

func newRenewalTable(e *env) renewalTable {
	t, l := renewalTable{env: e}, &e.cfg.Limits
	t.work.Capacity, t.detailBytes.Capacity = int64(l.TickRenewals), int64(l.AckDetailBytes)
	return t
}

// ackBudget returns the pool for the affected seqs and the orphans in the acks of this tick.
func (t *renewalTable) ackBudget() *share.Pool[string] { return &t.detailBytes }

// begin starts tracking a renewal. It returns nil if req is malformed, or exceeds its account's share of this tick. The
// client repeats the tags that get no result.
func (t *renewalTable) begin(stream StreamID, req *nodev1.Renew) *renewal {
	if len(req.SessionId) != len(shard.SessionID{}) || !t.work.Take(req.Account, int64(1+len(req.Tags))) {
		return nil
	}
	return &renewal{stream: stream, session: shard.SessionID(req.SessionId), req: req}
}

// done records that one tag of x needs no further work.
func (t *renewalTable) done(x *renewal) {
	x.pending--
	if x.pending == 0 {
		x.flush(t.out)
	} else if !x.partial {
		x.partial = true
		t.partial = append(t.partial, x)
	}
}

// tick sends partial responses, so that a shard without a quorum delays the
// others by at most one tick.
func (t *renewalTable) tick() {
	for _, x := range t.partial {
		x.partial = false
		x.flush(t.out)
	}
	clear(t.partial)
	t.partial = t.partial[:0]
	t.work.Clear()
	t.detailBytes.Clear()
}
