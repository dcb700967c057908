package quota

import (
	"math/rand/v2"
	"sync"

	"github.com/mortise-lock/mortise/gateway/api"
	"github.com/mortise-lock/mortise/placement/tenancy/quota"
	"github.com/mortise-lock/mortise/proto/fast"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"google.golang.org/grpc"
)

// maxPending bounds the operations that a stream tracks. The effect of further ones is seen at the next sync.
const maxPending = 1 << 16

func (s service) Stream(caller api.Caller, method api.Method, ss grpc.ServerStream) error {
	if method != lockv1.LockService_Session_FullMethodName {
		return s.next.Stream(caller, method, ss)
	}
	st := &stream{ServerStream: ss, e: s.Enforcer, caller: caller}
	defer st.end()
	return s.next.Stream(caller, method, api.FilterOps(st, st.filter))
}

// stream applies the quotas to one session stream. Lock order: mu, Enforcer.mu.
type stream struct {
	grpc.ServerStream
	e      *Enforcer
	caller api.Caller

	mu    sync.Mutex
	sess  session // zero until the stream opens or resumes a session
	ended bool
	// pending has the incomplete acquires and releases on whose locks a quota limits holds or waiters.
	pending map[pendingKey]pendingOp
	// describes is the number of fast describes whose result might be mistaken for a failed extend or release.
	describes int
}

type pendingKey struct {
	seq     uint64
	release bool
}

type pendingOp struct {
	name string
	adds quota.Counts
}

func (st *stream) filter(op *lockv1.SessionOp) *lockv1.Failure {
	st.mu.Lock()
	defer st.mu.Unlock()
	if st.sess.client == "" {
		return st.begin(op)
	}
	switch o := op.GetOp().(type) {
	case *lockv1.SessionOp_Renew:
		return st.e.admitRenewal(st.sess)
	case *lockv1.SessionOp_Acquire:
		r := acquireRequest(st.sess, o.Acquire)
		f, counted := st.e.admit(&r)
		if counted && f == nil {
			st.track(pendingKey{seq: o.Acquire.GetSeq()}, &r)
		}
		return f
	case *lockv1.SessionOp_Release:
		r := quota.Request{Kind: quota.Upkeep, Client: st.sess.client, Name: lockName(o.Release.GetName())}
		f, counted := st.e.admit(&r)
		if counted {
			st.track(pendingKey{o.Release.GetSeq(), true}, &r)
		}
		return f
	case *lockv1.SessionOp_Cancel:
		r := quota.Request{Kind: quota.Upkeep, Client: st.sess.client, Name: lockName(o.Cancel.GetName())}
		f, _ := st.e.admit(&r)
		return f
	case *lockv1.SessionOp_Fast:
		f := st.e.admitFast(st.sess.client, o.Fast)
		if f == nil && o.Fast.GetVerb() == fast.Describe {
			st.describes++
		}
		return f
	case *lockv1.SessionOp_Inventory: // never rejected, because leases depend on it
		st.e.countUpkeep(st.sess.client, false)
	}
	return nil
}

// begin handles the first operation. A resume is never rejected, because the session may hold locks. The core ends the
// stream if the operation is neither an open nor a resume.
func (st *stream) begin(op *lockv1.SessionOp) *lockv1.Failure {
	s := st.e.sessionOf(st.caller, op.GetResume().GetSessionId())
	open := op.GetOpen()
	if open != nil {
		s = newSession(st.caller, open.Client, open.TtlMs)
	}
	s.key.stream = rand.Uint64()
	st.e.mu.Lock()
	defer st.e.mu.Unlock()
	if open != nil {
		r := quota.Request{Kind: quota.Open, Client: s.client, TTL: s.ttl}
		if f, _ := st.e.meter.Admit(st.e.now(), &r); f != nil {
			return f
		}
	} else {
		st.e.meter.Count(s.client, "", false)
	}
	if !st.ended { // the reader goroutine can outlive the handler
		st.sess = s
		st.e.meter.AddStreams(s.client, 1)
	}
	return nil
}

func (st *stream) end() {
	st.mu.Lock()
	defer st.mu.Unlock()
	if st.ended = true; st.sess.client != "" {
		st.e.mu.Lock()
		defer st.e.mu.Unlock()
		st.e.meter.AddStreams(st.sess.client, -1)
	}
}

func (st *stream) track(key pendingKey, r *quota.Request) {
	if st.pending == nil {
		st.pending = map[pendingKey]pendingOp{}
	}
	if len(st.pending) < maxPending {
		st.pending[key] = pendingOp{r.Name, r.Adds}
	}
}

// SendMsg observes the results before the client can, so that its next request finds the counts up to date.
func (st *stream) SendMsg(m any) error {
	if frame, ok := m.(*lockv1.SessionResponse); ok {
		st.mu.Lock()
		for _, e := range frame.Events {
			st.observe(e)
		}
		st.mu.Unlock()
	}
	return st.ServerStream.SendMsg(m)
}

func (st *stream) observe(event *lockv1.SessionEvent) {
	switch e := event.GetEvent().(type) {
	case *lockv1.SessionEvent_Granted:
		st.acquireEnded(e.Granted.Seq, true)
	case *lockv1.SessionEvent_Ended:
		st.e.countRejection(e.Ended.Failure.GetDetail())
		st.acquireEnded(e.Ended.Seq, false)
	case *lockv1.SessionEvent_Cancelled:
		if st.upkeepEnded(e.Cancelled.Failure) {
			st.acquireEnded(e.Cancelled.Seq, false)
		}
	case *lockv1.SessionEvent_Released:
		op, tracked := st.take(pendingKey{e.Released.Seq, true})
		if st.upkeepEnded(e.Released.Failure) && tracked {
			st.e.adjust(st.sess.client, op.name, quota.Counts{Holds: -1})
		}
	case *lockv1.SessionEvent_Fast:
		st.fastEnded(e.Fast)
	case *lockv1.SessionEvent_Failed:
		st.e.countRejection(e.Failed.Failure.GetDetail())
	}
}

// fastEnded adds an extend or release with a wrong token to the traffic reports, since no quota rejects it.
func (st *stream) fastEnded(e *lockv1.FastResult) {
	st.e.countRejection(e.Failure.GetDetail())
	switch notHeld := !e.Ok && e.Holder == nil && e.Failure == nil; {
	case st.describes > 0 && (notHeld || e.Ok && e.Holder != nil):
		st.describes--
	case notHeld:
		st.e.countUpkeep(st.sess.client, false)
	}
}

func (st *stream) take(key pendingKey) (pendingOp, bool) {
	op, ok := st.pending[key]
	delete(st.pending, key)
	return op, ok
}

func (st *stream) acquireEnded(seq uint64, granted bool) {
	if op, ok := st.take(pendingKey{seq: seq}); ok {
		st.e.adjust(st.sess.client, op.name, acquireEnded(op.adds, granted))
	}
}

// upkeepEnded records the result of a cancel or release, and reports whether it succeeded.
func (st *stream) upkeepEnded(f *lockv1.Failure) bool {
	if f != nil {
		st.e.countRejection(f.Detail)
		st.e.countUpkeep(st.sess.client, reason.Of(f) == reason.QuotaExceeded)
	}
	return f == nil
}
