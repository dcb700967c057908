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
	token, client string
	ttl           time.Duration
	closed        bool

	streams   []*Stream                // those on which it has had a call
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

func (m *Model) open(r *lockv1.OpenSessionRequest) *lockv1.OpenSessionResponse {
	s := &session{
		token: fmt.Sprint("s_", m.nextNumber()), client: r.Client, ttl: fromMillis(r.GetTtlMs()),
		regs: map[uint32]*registration{}, ended: map[uint64]*lockv1.Failure{}, lost: map[uint64]lockv1.LostReason{},
	}
	m.sessions[s.token] = s
	return &lockv1.OpenSessionResponse{SessionId: s.token, TtlMs: r.GetTtlMs()}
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
	if err := lockv1.CheckNotHandle(r.Name); err != nil {
		c.reply(&lockv1.Failure{Code: int32(codes.InvalidArgument), Message: err.Error()})
		return
	}
	s := c.session
	s.watermark = max(s.watermark, r.FirstIncompleteSeq)
	a := m.find(s, r.Seq)
	if r.Token != nil {
		if a == nil || a.token != *r.Token {
			c.reply(failure(codes.FailedPrecondition, reason.StaleRequest))
			return
		}
		m.confirm(a)
	}
	if a == nil {
		if f := cmp.Or(s.admit(r.Seq), m.checkReservation(r), m.checkLimit(r)); f != nil {
			c.reply(f)
			return
		}
		a = &acquire{AcquireRequest: r, reg: m.register(s, r.Name)}
		m.acquires = append(m.acquires, a)
		if m.grantable(a) {
			m.grant(a)
		} else if !r.Poll {
			m.remove(a, failure(codes.FailedPrecondition, reason.StaleRequest))
			busy := &lockv1.AcquireResponse{Holders: m.holders(r.Name), Reservation: m.reservation(r.Name)}
			c.reply(busy)
			return
		}
	}
	isSiblingHold := func(b *acquire) bool { return b.reg == a.reg && b.token != 0 }
	if a.token != 0 || !slices.ContainsFunc(m.acquires, isSiblingHold) { // T9
		a.reg.renew(m.now)
	}
	if a.call != nil {
		a.call.reply(failure(codes.Aborted, reason.CallSuperseded))
	}
	a.call, c.waitUntil = c, m.now+fromMillis(r.GetWaitMs())
	m.respond(a)
}

// checkLimit returns the rejection of a counted acquire that does not fit its lock's limit, or nil.
func (m *Model) checkLimit(r *lockv1.AcquireRequest) *lockv1.Failure {
	differs := func(h *acquire) bool { return h.Mode == r.Mode && h.GetLimit() != r.GetLimit() }
	switch set := m.Limits[r.Name]; {
	case r.Mode == lockv1.Mode_MODE_COUNTED && set == 0 && r.Limit == nil:
		return failure(codes.InvalidArgument, reason.NoLimit)
	case set == 0 && slices.ContainsFunc(m.holds(r.Name), differs), set > 0 && r.GetPermits() > set:
		return failure(codes.FailedPrecondition, reason.LimitMismatch)
	}
	return nil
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
	if r.Queued || a.Options.GetClaim() != 0 {
		r.Reservation = m.reservation(a.Name)
	}
	more := r.Queued && m.now < c.waitUntil
	if !more {
		a.call = nil
	}
	c.send(r, more)
}

func (m *Model) release(c *call, r *lockv1.ReleaseRequest) {
	s := c.session
	if a := m.find(s, r.Seq); a != nil && a.token == r.Token {
		m.remove(a, failure(codes.FailedPrecondition, reason.HoldEnded))
	} else if _, lost := s.lost[r.Token]; lost || reason.Of(s.ended[r.Seq]) != reason.HoldEnded {
		c.reply(failure(codes.FailedPrecondition, reason.TokenNotCurrent))
		return
	}
	c.reply(&lockv1.ReleaseResponse{})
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
