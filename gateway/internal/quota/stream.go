package quota

import (
	"github.com/mortise-lock/mortise/gateway/api"
	"github.com/mortise-lock/mortise/internal/tenancy/quota"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"google.golang.org/grpc"
)

func (s service) Stream(caller api.Caller, method api.Method, ss grpc.ServerStream) error {
	if method != lockv1.LockService_Session_FullMethodName {
		return s.next.Stream(caller, method, ss)
	}
	st := &stream{e: s.Enforcer, caller: caller}
	defer st.end()
	hook := api.Hook{Received: st.received, Filter: st.filter, Sending: st.sending}
	err := s.next.Stream(caller, method, api.WithHook(ss, hook))
	s.countRejection(lockv1.FailureOf(err))
	return err
}

// stream applies the quotas to one session stream.
type stream struct {
	e      *Enforcer
	caller api.Caller

	session session // zero until the first call
	pending api.Pending[pendingCall]
	// reserved is set from the admission of an open until its reply.
	reserved bool
	// unused is set while a session that this stream has opened has sent no strict acquire on it. Such a session needs
	// no CloseSession, so the end of the stream stands for one.
	unused bool
}

// received counts the session as used by a whole frame, which is cheaper than by each call.
func (st *stream) received([]*lockv1.Call) { st.e.observe(st.session, (*quota.Meter).SessionUsed) }

func (st *stream) filter(c *lockv1.Call) *lockv1.Failure {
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
	if open == nil {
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

// sending observes the results before the client can, so that its next request finds the counts up to date.
func (st *stream) sending(replies []*lockv1.Reply) {
	for _, r := range replies {
		if opened := r.GetOpen(); opened != nil {
			st.endReservation(opened.SessionId)
		} else if !r.More {
			st.e.end(st.session, st.pending.Take(r.Id), api.ResponseOf(r), r.GetFailure())
		}
	}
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
	st.endReservation("")
	if st.unused {
		st.e.observe(st.session, (*quota.Meter).SessionClosed)
	}
}
