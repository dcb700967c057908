package worker

import (
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	nodev1 "github.com/mortise-lock/mortise/proto/mortise/node/v1"
	"github.com/mortise-lock/mortise/shard"
)

// unaryClient plays the gateway and SDK for one unary session in shard 1.
type unaryClient struct {
	s       *sim
	session shard.SessionID
	name    string
	ttl     uint64 // ms
	stream  StreamID
	seq     uint64
}

// unary returns a session without a registration. Its account is its client name.
func (s *sim) unary(name string, ttlMS uint64) *unaryClient {
	clientSeq++
	return &unaryClient{
		s: s, session: shard.NewSessionID(0, clientSeq, 0), name: name, ttl: ttlMS, stream: StreamID(clientSeq),
	}
}

func (u *unaryClient) header() *nodev1.SessionHeader {
	return &nodev1.SessionHeader{SessionId: u.session[:], Client: u.name, TtlMs: u.ttl}
}

// next returns an acquire with the next seq that does not wait.
func (u *unaryClient) next(name string) *nodev1.Request {
	u.seq++
	return &nodev1.Request{Op: &nodev1.Request_Acquire{Acquire: &nodev1.Acquire{
		Header: u.header(), Id: &nodev1.AcquireId{Seq: u.seq}, Name: name, Mode: lockv1.Mode_MODE_EXCLUSIVE,
	}}}
}

func (u *unaryClient) nextPoll(name string) *nodev1.Request {
	q := u.next(name)
	q.GetAcquire().Poll, q.GetAcquire().WaitMs = true, 1
	return q
}

func (u *unaryClient) cancel(seq uint64, name string) *nodev1.Request {
	return &nodev1.Request{Op: &nodev1.Request_Cancel{Cancel: &nodev1.Cancel{
		Header: u.header(), Id: &nodev1.AcquireId{Seq: seq}, Name: name,
	}}}
}

// send gives a copy of a request to a node, and returns its ID.
func (u *unaryClient) send(n *simNode, q *nodev1.Request) uint64 {
	return u.s.send(n, u.stream, 1, &nodev1.Request{Op: q.Op, OverQuota: q.OverQuota, Account: u.name})
}

func (u *unaryClient) do(q *nodev1.Request) *nodev1.Response {
	u.s.t.Helper()
	return u.s.do(1, u.stream, &nodev1.Request{Op: q.Op, Account: u.name})
}

func (u *unaryClient) mustAcquire(name string) *nodev1.Granted {
	u.s.t.Helper()
	r := u.do(u.next(name))
	if r.GetAcquire().GetGranted() == nil {
		u.s.t.Fatalf("acquire %s: got %v, want a grant", name, r)
	}
	return r.GetAcquire().GetGranted()
}

func (u *unaryClient) mustWait(q *nodev1.Request) *nodev1.Waiting {
	u.s.t.Helper()
	r := u.do(q)
	if r.GetAcquire().GetWaiting() == nil {
		u.s.t.Fatalf("%v: got %v, want a wait", q, r)
	}
	return r.GetAcquire().GetWaiting()
}

// left returns the remaining lease at the leader, or 0 if the session has no registration.
func (u *unaryClient) left() Time {
	r := u.s.waitLeader(1).w.byShard[1]
	v, _ := r.m.Lookup(u.session)
	return Time(r.leader.leases.remaining(v.Registration, u.s.now))
}

// about reports whether a lease is at most want, and shorter only by the time that a few requests take.
func about(got, want Time) bool { return got <= want && got > want-400*milli }

func (s *sim) forceRelease(name string) {
	s.t.Helper()
	q := &nodev1.ForceRelease{Name: name, Actor: "op", Reason: "test"}
	if r := s.do(1, 9, &nodev1.Request{Op: &nodev1.Request_ForceRelease{ForceRelease: q}}); r.Failure != nil {
		s.t.Fatal(r.Failure)
	}
}
