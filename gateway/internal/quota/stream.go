package quota

import (
	"sync"

	"github.com/mortise-lock/mortise/gateway/api"
	"github.com/mortise-lock/mortise/internal/tenancy/quota"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"google.golang.org/grpc"
)

func (s service) Stream(caller api.Caller, method api.Method, ss grpc.ServerStream) error {
	if method != lockv1.LockService_Session_FullMethodName {
		return s.next.Stream(caller, method, ss)
	}
	st := &stream{ServerStream: ss, e: s.Enforcer, caller: caller}
	defer st.end()
	err := s.next.Stream(caller, method, api.FilterCalls(st, st.filter))
	s.countRejection(lockv1.FailureOf(err))
	return err
}

// stream applies the quotas to one session stream. Lock order: mu, Enforcer.mu.
type stream struct {
	grpc.ServerStream
	e      *Enforcer
	caller api.Caller

	mu      sync.Mutex
	session session // zero until the first call
	pending api.Pending[pendingCall]
	// reserved is set from the admission of an open until its reply.
	reserved bool
	// unused is set while a session that this stream has opened has sent no strict acquire on it. Such a session needs
	// no CloseSession, so the end of the stream stands for one.
	unused bool
	ended  bool // the reader and the writer can outlive the handler
}

// RecvMsg counts the session as used by a whole frame, which is cheaper than by each call.
func (st *stream) RecvMsg(m any) error {
	err := st.ServerStream.RecvMsg(m)
	if err == nil {
		st.mu.Lock()
		defer st.mu.Unlock()
		st.e.observe(st.session, (*quota.Meter).SessionUsed)
	}
	return err
}

func (st *stream) filter(c *lockv1.Call) *lockv1.Failure {
	st.mu.Lock()
	defer st.mu.Unlock()
	if st.session.client == "" {
		return st.selectSession(c)
	}
	if c.GetAcquire() != nil {
		st.unused = false
	}
	p, f := st.e.begin(st.session, api.RequestOf(c))
	st.pending.Add(c.GetId(), p)
	return f
}

// selectSession handles the first call. An attach is never rejected, because the session may hold locks. The core ends
// the stream if the call is neither an open nor an attach.
func (st *stream) selectSession(c *lockv1.Call) *lockv1.Failure {
	open := c.GetOpen()
	if open == nil || st.ended {
		st.session = st.e.sessionOf(st.caller, c.GetAttach().GetSessionId())
		st.e.observe(st.session, (*quota.Meter).SessionUsed)
		st.e.countTraffic(st.session.client, false)
		return nil
	}
	st.session = newSession(st.caller, open)
	f := st.e.reserveSession(st.session)
	st.reserved, st.unused = f == nil, f == nil
	return f
}

// SendMsg observes the results before the client can, so that its next request finds the counts up to date.
func (st *stream) SendMsg(m any) error {
	frame, _ := m.(*lockv1.SessionResponse)
	st.mu.Lock()
	for _, r := range frame.GetReplies() {
		if opened := r.GetOpen(); opened != nil {
			st.endReservation(opened.SessionId)
		} else if !r.More {
			st.e.end(st.session, st.pending.Take(r.Id), api.ResponseOf(r), r.GetFailure())
		}
	}
	st.mu.Unlock()
	return st.ServerStream.SendMsg(m)
}

// endReservation takes the token of the session that was opened, or "".
func (st *stream) endReservation(token string) {
	if st.reserved {
		opened := st.e.sessionOf(st.caller, token)
		st.e.endReservation(st.session.client, opened)
		st.session, st.reserved = opened, false
	}
}

func (st *stream) end() {
	st.mu.Lock()
	defer st.mu.Unlock()
	st.ended = true
	st.endReservation("")
	if st.unused {
		st.e.observe(st.session, (*quota.Meter).SessionClosed)
	}
}
