package worker

import (
	"time"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	nodev1 "github.com/mortise-lock/mortise/proto/mortise/node/v1"
	"github.com/mortise-lock/mortise/shard"
)

// listRetention is the minimum time for which an unused renewal list stays cached. A renewal list (Renew.known) names
// the registrations that a session renews; later heartbeats refer to it by ID.
const listRetention = Time(30 * time.Second)

// renewal is one heartbeat of one session. It collects the acknowledgements of
// this worker's shards into one response.
type renewal struct {
	stream  StreamID
	session shard.SessionID
	req     *nodev1.Renew
	known   []*lockv1.KnownEpoch // req.Known, or the cached list that req refers to
	pending int                  // shards that wait for a ReadIndex round
	reply   *nodev1.Renewed      // not sent yet
	partial bool                 // in renewalTable.partial
}

func (x *renewal) abbreviated() bool { return len(x.req.Known) == 0 }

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
		out.Replies = append(out.Replies, Reply{Stream: x.stream, Renewed: x.reply})
		x.reply = nil
	}
}

// listKey is the scope of a list ID.
type listKey struct {
	stream    StreamID
	session   shard.SessionID
	streamGen uint64
}

// renewalTable caches each session's renewal list and tracks partly acknowledged
// renewals. The zero value is ready to use.
type renewalTable struct {
	// These two maps hold each session's last Renew that carried a list. Every listRetention, t.recent replaces t.old,
	// which evicts the lists that were not used in that time.
	recent, old map[listKey]*nodev1.Renew
	rotated     Time
	partial     []*renewal
}

// begin starts tracking a heartbeat. It returns nil if req is malformed or refers to a list that is not cached.
func (t *renewalTable) begin(stream StreamID, req *nodev1.Renew) *renewal {
	if len(req.SessionId) != len(shard.SessionID{}) {
		return nil
	}
	x := &renewal{stream: stream, session: shard.SessionID(req.SessionId), req: req}
	key, full := listKey{stream, x.session, req.StreamGen}, req
	if x.abbreviated() {
		if full = t.recent[key]; full == nil {
			full = t.old[key]
		}
		if full == nil || full.ListId != req.ListId {
			return nil
		}
	}
	if t.recent == nil {
		t.recent = make(map[listKey]*nodev1.Renew, len(t.old))
	}
	t.recent[key], x.known = full, full.Known
	return x
}

// done records that one shard has finished with x.
func (t *renewalTable) done(x *renewal, out *Output) {
	if x.pending--; x.pending == 0 {
		x.flush(out)
	} else if !x.partial {
		x.partial = true
		t.partial = append(t.partial, x)
	}
}

// tick sends partial responses, so that a shard without a quorum delays the
// others by at most one tick.
func (t *renewalTable) tick(now Time, out *Output) {
	for _, x := range t.partial {
		x.partial = false
		x.flush(out)
	}
	clear(t.partial)
	t.partial = t.partial[:0]
	if now-t.rotated >= listRetention {
		t.recent, t.old, t.rotated = nil, t.recent, now
	}
}
