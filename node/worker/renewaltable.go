package worker

import (
	"time"

	"github.com/mortise-lock/mortise/placement/tenancy/share"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	nodev1 "github.com/mortise-lock/mortise/proto/mortise/node/v1"
	"github.com/mortise-lock/mortise/shard"
)

// listRetention is the minimum time for which an unused renewal list stays cached. A renewal list (Renew.known) names
// the registrations that a session renews; later renewals refer to it by ID.
const listRetention = 30 * time.Second

// The memory of an entry of a cached list, and of an ack's event without its strings.
const listEntryBytes, ackEventBytes = 96, 192

// renewal is one RenewOp or KeepAlive of one session. It collects the acknowledgements of this worker's shards into one
// response.
type renewal struct {
	stream  StreamID
	session shard.SessionID
	req     *nodev1.Renew
	known   []*nodev1.ListedTag // req.Known, or the cached list that req refers to
	pending int                  // shards that wait for a ReadIndex round
	reply   *nodev1.Renewed      // not sent yet
	partial bool                 // in renewalTable.partial
}

func (x *renewal) abbreviated() bool { return len(x.req.Known) == 0 }

// hasTags reports whether the entries are the tags of a unary session.
func (x *renewal) hasTags() bool { return x.req.StreamGen == 0 }

func (x *renewal) response() *nodev1.Renewed {
	if x.reply == nil {
		x.reply = &nodev1.Renewed{SessionId: x.req.SessionId, Number: x.req.Number, StreamGen: x.req.StreamGen}
	}
	return x.reply
}

func (x *renewal) markUnchanged(entry int) {
	reply := x.response()
	if reply.Unchanged == nil {
		reply.ListId, reply.Unchanged = x.req.ListId, make([]byte, (len(x.known)+7)/8)
	}
	reply.Unchanged[entry/8] |= 1 << (entry % 8)
}

func (x *renewal) flush(out *Output) {
	if x.reply != nil {
		out.Replies = append(out.Replies, Reply{Stream: x.stream, Renewed: x.reply, Account: x.req.Account})
		x.reply = nil
	}
}

// listKey is the scope of a list ID.
type listKey struct {
	stream    StreamID
	session   shard.SessionID
	streamGen uint64
}

// cachedList is a session's last Renew that carried a list.
type cachedList struct {
	req    *nodev1.Renew
	charge charge
}

// renewalTable caches each session's renewal list and tracks partly acknowledged renewals.
type renewalTable struct {
	*env
	// Every listRetention, t.recent replaces t.old, which evicts the lists that were not used in that time.
	recent, old map[listKey]cachedList
	rotated     Time
	partial     []*renewal

	listBytes         share.Pool[string]
	work, detailBytes share.Pool[string] // of this tick
}

func newRenewalTable(e *env) renewalTable {
	t, l := renewalTable{env: e, recent: map[listKey]cachedList{}}, &e.cfg.Limits
	t.work.Capacity, t.listBytes.Capacity = int64(l.TickRenewals), int64(l.RenewalListBytes)
	t.detailBytes.Capacity = int64(l.AckDetailBytes)
	return t
}

// ackBudget returns the pool for the events and inventories in the acks of this tick.
func (t *renewalTable) ackBudget() *share.Pool[string] { return &t.detailBytes }

// begin starts tracking a renewal. It returns nil if req is malformed, refers to a list that is not cached, or
// exceeds its account's share of this tick. The gateway repeats a renewal that gets no ack.
func (t *renewalTable) begin(stream StreamID, req *nodev1.Renew) *renewal {
	if len(req.SessionId) != len(shard.SessionID{}) {
		return nil
	}
	x := &renewal{stream: stream, session: shard.SessionID(req.SessionId), req: req, known: req.Known}
	if x.abbreviated() {
		full := t.use(listKey{stream, x.session, req.StreamGen}).req
		if full == nil || full.ListId != req.ListId {
			return nil
		}
		x.known = full.Known
	}
	if !t.work.Take(req.Account, int64(1+len(x.known))) {
		return nil
	}
	return x
}

// use returns a cached list, or the zero value, and postpones its eviction.
func (t *renewalTable) use(key listKey) cachedList {
	l, ok := t.recent[key]
	if !ok {
		if l, ok = t.old[key]; ok {
			t.recent[key] = l
			delete(t.old, key)
		}
	}
	return l
}

// cache stores the list of a renewal that carries one, unless the account has used its share. The gateway then gets
// no ack for the next abbreviated renewal, and repeats it in full.
func (t *renewalTable) cache(x *renewal) {
	key := listKey{x.stream, x.session, x.req.StreamGen}
	l := t.use(key)
	l.charge.release()
	if l.req = x.req; l.charge.take(&t.listBytes, x.req.Account, requestOverhead+listEntryBytes*len(x.known)) {
		t.recent[key] = l
	} else {
		delete(t.recent, key)
	}
}

// done records that one shard has finished with x.
func (t *renewalTable) done(x *renewal) {
	if x.pending--; x.pending == 0 {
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
	if t.now-t.rotated >= listRetention {
		for _, l := range t.old {
			l.charge.release()
		}
		t.recent, t.old, t.rotated = make(map[listKey]cachedList, len(t.recent)), t.recent, t.now
	}
}
