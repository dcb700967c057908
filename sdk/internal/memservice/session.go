package memservice

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"time"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"google.golang.org/grpc/codes"
)

// session is the state of one session in all shards.
type session struct {
	client string
	ttl    time.Duration
	closed bool

	streams   []*Stream
	regs      map[uint32]*registration // by shard
	watermark uint64
	ended     map[uint64]*lockv1.Failure   // the result of a repeated acquire, by seq
	lost      map[uint64]lockv1.LostReason // by fencing token
}

// A registration is a session's lease in one shard. It does not expire while it is empty.
type registration struct {
	session  *session
	shard    uint32
	number   uint64
	deadline Time
	affected []uint64 // the seq that ended each epoch
}

const tagFormat = "%d.%d.%d"

func (r *registration) tag() string {
	return fmt.Sprintf(tagFormat, r.shard, r.number, len(r.affected))
}

// raiseEpoch records that an acquire has left the registration without its client's request (T4).
func (r *registration) raiseEpoch(seq uint64) { r.affected = append(r.affected, seq) }

func (r *registration) renew(now Time) { r.deadline = max(r.deadline, now+r.session.ttl) }

// register returns the session's registration in the shard of a lock, creating it if needed.
func (m *Model) register(s *session, name string) *registration {
	shard := m.Shard(name)
	if s.regs[shard] == nil {
		s.regs[shard] = &registration{session: s, shard: shard, number: m.nextNumber()}
	}
	return s.regs[shard]
}

// A Stream is the service's end of a session stream.
type Stream struct {
	send    func(*lockv1.SessionResponse)
	session *session // nil until the first call
}

// NewStream returns a stream that passes its frames to send.
func NewStream(send func(*lockv1.SessionResponse)) *Stream { return &Stream{send: send} }

// Close ends the stream. Its session keeps all holds and waits.
func (st *Stream) Close() {
	st.send = func(*lockv1.SessionResponse) {}
	if s := st.session; s != nil {
		s.streams = slices.DeleteFunc(s.streams, func(other *Stream) bool { return other == st })
	}
}

// A call is a request on a stream.
type call struct {
	stream             *Stream
	id                 uint64
	arrived, waitUntil Time
}

func (c *call) reply(r *lockv1.Reply) {
	r.Id = c.id
	c.stream.send(&lockv1.SessionResponse{Replies: []*lockv1.Reply{r}})
}

func (c *call) fail(f *lockv1.Failure) {
	c.reply(&lockv1.Reply{Result: &lockv1.Reply_Failure{Failure: f}})
}

// Call handles a request. If it returns a failure, the caller must end the stream with it.
func (m *Model) Call(st *Stream, request *lockv1.Call, now Time) *lockv1.Failure {
	m.Tick(now)
	c := &call{stream: st, id: request.Id, arrived: now}
	var f *lockv1.Failure
	if m.Reject != nil {
		f = m.Reject(request)
	}
	switch {
	case st.session == nil && f != nil:
		return f
	case st.session == nil:
		return m.selectSession(c, request)
	case f != nil:
		c.fail(f)
	default:
		m.serve(c, request)
		m.grantWaits()
	}
	return nil
}

// selectSession handles the first call of a stream.
func (m *Model) selectSession(c *call, request *lockv1.Call) *lockv1.Failure {
	var token string
	switch r := request.Request.(type) {
	case *lockv1.Call_Open:
		token = fmt.Sprint("s_", m.nextNumber())
		m.sessions[token] = &session{
			client: r.Open.Client, ttl: fromMillis(r.Open.GetTtlMs()), regs: map[uint32]*registration{},
			ended: map[uint64]*lockv1.Failure{}, lost: map[uint64]lockv1.LostReason{},
		}
		opened := &lockv1.OpenSessionResponse{SessionId: token, TtlMs: r.Open.GetTtlMs()}
		c.reply(&lockv1.Reply{Result: &lockv1.Reply_Open{Open: opened}})
	case *lockv1.Call_Attach:
		token = r.Attach.SessionId
	default:
		return failure(codes.InvalidArgument, reason.Protocol)
	}
	s := m.sessions[token]
	if s == nil {
		return failure(codes.FailedPrecondition, reason.SessionInvalid)
	}
	c.stream.session, s.streams = s, append(s.streams, c.stream)
	return nil
}

// serve handles a call other than the first of its stream.
func (m *Model) serve(c *call, request *lockv1.Call) {
	s := c.stream.session
	switch r := request.Request.(type) {
	case *lockv1.Call_KeepAlive:
		c.reply(&lockv1.Reply{Result: &lockv1.Reply_KeepAlive{KeepAlive: m.keepAlive(s, r.KeepAlive)}})
	case *lockv1.Call_Acquire:
		m.acquire(c, r.Acquire)
	case *lockv1.Call_Release:
		m.release(c, r.Release)
	case *lockv1.Call_Cancel:
		m.cancel(s, r.Cancel.Seq)
		c.reply(&lockv1.Reply{Result: &lockv1.Reply_Cancel{Cancel: &lockv1.CancelResponse{}}})
	case *lockv1.Call_Close:
		m.close(s, r.Close)
		c.reply(&lockv1.Reply{Result: &lockv1.Reply_Close{Close: &lockv1.CloseSessionResponse{}}})
	case *lockv1.Call_Fast:
		c.reply(&lockv1.Reply{Result: &lockv1.Reply_Fast{Fast: m.fastOp(s, r.Fast)}})
	default:
		c.fail(failure(codes.InvalidArgument, reason.InvalidField))
	}
}

// find returns the hold or wait with a seq, or nil.
func (m *Model) find(s *session, seq uint64) *acquire {
	for _, a := range m.acquires {
		if a.reg.session == s && a.Seq == seq {
			return a
		}
	}
	return nil
}

func (m *Model) acquire(c *call, r *lockv1.AcquireRequest) {
	s := c.stream.session
	s.watermark = max(s.watermark, r.FirstIncompleteSeq)
	a := m.find(s, r.Seq)
	if r.Token != nil {
		if a == nil || a.token != *r.Token {
			c.fail(failure(codes.FailedPrecondition, reason.StaleRequest))
			return
		}
		m.confirm(a)
	}
	if a == nil {
		if f := cmp.Or(s.admit(r.Seq), m.checkReservation(r)); f != nil {
			c.fail(f)
			return
		}
		a = &acquire{AcquireRequest: r, reg: m.register(s, r.Name)}
		m.acquires = append(m.acquires, a)
		if m.grantable(a) {
			m.grant(a)
		} else if !r.Poll {
			m.remove(a, failure(codes.FailedPrecondition, reason.StaleRequest))
			busy := &lockv1.AcquireResponse{Holders: m.holders(r.Name)}
			c.reply(&lockv1.Reply{Result: &lockv1.Reply_Acquire{Acquire: busy}})
			return
		}
	}
	isSiblingHold := func(b *acquire) bool { return b.reg == a.reg && b.token != 0 }
	if a.token != 0 || !slices.ContainsFunc(m.acquires, isSiblingHold) { // T9
		a.reg.renew(m.now)
	}
	if a.call != nil {
		a.call.fail(failure(codes.Aborted, reason.CallSuperseded))
	}
	a.call, c.waitUntil = c, m.now+fromMillis(r.GetWaitMs())
	m.respond(a)
}

// admit returns the rejection of a seq that neither holds nor waits, or nil (T2).
func (s *session) admit(seq uint64) *lockv1.Failure {
	switch {
	case s.closed:
		return failure(codes.FailedPrecondition, reason.SessionEnded)
	case seq < s.watermark:
		return failure(codes.FailedPrecondition, reason.StaleRequest)
	}
	return s.ended[seq]
}

// respond reports the state of an acquire to its open call, if any. The call of a wait stays open for its wait_ms.
func (m *Model) respond(a *acquire) {
	c := a.call
	if c == nil {
		return
	}
	r := &lockv1.AcquireResponse{Tag: a.reg.tag(), Fenced: true}
	if a.token != 0 {
		r.Granted, r.Token, r.LeaseForMs = true, a.token, toMillis(a.reg.deadline-c.arrived)
	} else {
		r.Queued, r.Holders, r.Position = true, m.holders(a.Name), uint64(slices.Index(m.waits(a.Name), a))
	}
	more := r.Queued && m.now < c.waitUntil
	if !more {
		a.call = nil
	}
	c.reply(&lockv1.Reply{More: more, Result: &lockv1.Reply_Acquire{Acquire: r}})
}

func (m *Model) release(c *call, r *lockv1.ReleaseRequest) {
	s := c.stream.session
	if a := m.find(s, r.Seq); a != nil && a.token == r.Token {
		m.remove(a, failure(codes.FailedPrecondition, reason.HoldEnded))
	} else if _, lost := s.lost[r.Token]; lost || reason.Of(s.ended[r.Seq]) != reason.HoldEnded {
		c.fail(failure(codes.FailedPrecondition, reason.TokenNotCurrent))
		return
	}
	c.reply(&lockv1.Reply{Result: &lockv1.Reply_Release{Release: &lockv1.ReleaseResponse{}}})
}

func (m *Model) cancel(s *session, seq uint64) {
	cancelled := failure(codes.Aborted, reason.Cancelled)
	if a := m.find(s, seq); a != nil {
		if a.token != 0 && a.Options.GetClaim() == 0 {
			delete(m.minHolds, a.Name)
		}
		m.remove(a, cancelled)
	} else if s.ended[seq] == nil {
		s.ended[seq] = cancelled
	}
}

// close ends the session's acquires in the shards that the request selects (T10), and those that have been moved.
func (m *Model) close(s *session, r *lockv1.CloseSessionRequest) {
	s.closed = true
	visited := map[uint32]bool{}
	for _, tag := range r.Tags {
		visited[TagShard(tag)] = true
	}
	for _, name := range r.Names {
		visited[m.Shard(name)] = true
	}
	for _, a := range m.filter(func(a *acquire) bool { return a.reg.session == s }) {
		if len(visited) == 0 || visited[a.reg.shard] || m.moves[a.Name] > 0 {
			delete(s.regs, a.reg.shard)
			s.lost[a.token] = lockv1.LostReason_LOST_REASON_CLOSED
			m.remove(a, failure(codes.FailedPrecondition, reason.SessionEnded))
		}
	}
}

// TagShard returns the shard of a tag, or 0 if the tag is malformed.
func TagShard(tag string) uint32 {
	shard, _, _ := parseTag(tag)
	return shard
}

func parseTag(tag string) (shard uint32, number, epoch uint64) {
	if _, err := fmt.Sscanf(tag, tagFormat, &shard, &number, &epoch); err != nil {
		return 0, 0, 0
	}
	return shard, number, epoch
}

// keepAlive renews by tag and by name (T5 to T7).
func (m *Model) keepAlive(s *session, r *lockv1.KeepAliveRequest) *lockv1.KeepAliveResponse {
	resp := &lockv1.KeepAliveResponse{LeaseForMs: toMillis(s.ttl)}
	for _, tag := range slices.Sorted(maps.Keys(r.Tags)) {
		shard, number, epoch := parseTag(tag)
		reg := s.regs[shard]
		switch {
		case reg == nil || reg.number != number || epoch > uint64(len(reg.affected)):
			resp.ChangedTags = append(resp.ChangedTags, &lockv1.ChangedTag{Tag: tag})
		case tag != reg.tag():
			reg.renew(m.now)
			change := &lockv1.ChangedTag{Tag: tag, NextTag: reg.tag(), Affected: slices.Clone(reg.affected[epoch:])}
			resp.ChangedTags = append(resp.ChangedTags, change)
		default:
			reg.renew(m.now)
			resp.RenewedTags = append(resp.RenewedTags, tag)
			resp.Orphans = append(resp.Orphans, m.orphans(reg, r.Tags[tag], r.ChecksumBelow)...)
		}
	}
	for _, ref := range r.Holds {
		resp.Holds = append(resp.Holds, m.checkHold(s, ref))
	}
	return resp
}

// orphans lists the acquires of a registration below a bound, unless their seqs have the given sum.
func (m *Model) orphans(reg *registration, sum, below uint64) (list []*lockv1.Orphan) {
	for _, a := range m.filter(func(a *acquire) bool { return a.reg == reg && a.Seq < below }) {
		list = append(list, &lockv1.Orphan{Name: a.Name, Seq: a.Seq})
		sum -= a.Seq
	}
	if sum == 0 {
		return nil
	}
	return list
}

func (m *Model) checkHold(s *session, ref *lockv1.HoldRef) *lockv1.HoldStatus {
	status := &lockv1.HoldStatus{Name: ref.Name, Token: ref.Token}
	for _, h := range m.holds(ref.Name) {
		if h.token == ref.Token && h.reg.session == s {
			h.reg.renew(m.now)
			status.State, status.Tag = lockv1.HoldState_HOLD_STATE_HELD, h.reg.tag()
			return status
		}
	}
	status.State, status.Reason = lockv1.HoldState_HOLD_STATE_LOST, s.lost[ref.Token]
	return status
}
