package e2e

import (
	"context"
	"fmt"
	"testing"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
)

// longTTLMS is the TTL of the sessions that a test never renews.
const longTTLMS = 600_000

// FrameOf returns a frame that contains the calls.
func FrameOf(calls ...*lockv1.Call) *lockv1.SessionRequest {
	return &lockv1.SessionRequest{Calls: calls}
}

// OpenCall returns a call that opens a session.
func OpenCall(client string, ttlMS uint64) *lockv1.Call {
	return &lockv1.Call{Request: &lockv1.Call_Open{Open: &lockv1.OpenSessionRequest{Client: client, TtlMs: &ttlMS}}}
}

// AttachCall returns a call that attaches the stream to a session.
func AttachCall(session string) *lockv1.Call {
	return &lockv1.Call{Request: &lockv1.Call_Attach{Attach: &lockv1.AttachRequest{SessionId: session}}}
}

// AcquireCall returns the first attempt of a try-lock.
func AcquireCall(seq uint64, name string) *lockv1.Call {
	acquire := &lockv1.AcquireRequest{Seq: seq, Name: name, FirstAttempt: true}
	return &lockv1.Call{Id: seq, Request: &lockv1.Call_Acquire{Acquire: acquire}}
}

// WaitCall returns a poll that outlasts the test. If it is queued, it has a reply at once and stays open.
func WaitCall(seq uint64, name string) *lockv1.Call {
	c := AcquireCall(seq, name)
	c.GetAcquire().Poll, c.GetAcquire().WaitMs = true, new(uint64(lockv1.MaxWait.Milliseconds()))
	return c
}

// KeepAliveCall returns a call that sends the renewal r.
func KeepAliveCall(r *lockv1.KeepAliveRequest) *lockv1.Call {
	return &lockv1.Call{Request: &lockv1.Call_KeepAlive{KeepAlive: r}}
}

// ReleaseCall returns a call that releases the hold with the token.
func ReleaseCall(seq uint64, name string, token uint64) *lockv1.Call {
	release := &lockv1.ReleaseRequest{Seq: seq, Name: name, Token: token}
	return &lockv1.Call{Request: &lockv1.Call_Release{Release: release}}
}

// CancelCall returns a call that cancels an acquire.
func CancelCall(seq uint64, name string) *lockv1.Call {
	return &lockv1.Call{Request: &lockv1.Call_Cancel{Cancel: &lockv1.CancelRequest{Seq: seq, Name: name}}}
}

// FastCall returns a call that sends an operation of the fast tier.
func FastCall(op *lockv1.FastOp) *lockv1.Call {
	return &lockv1.Call{Request: &lockv1.Call_Fast{Fast: op}}
}

// RawStream is a session stream that follows no rule of the client protocol. The gateway ends it after 30 s without a
// frame.
type RawStream struct {
	lockv1.LockService_SessionClient
}

// StartStream sends the first frame of a stream, and returns the next reply.
func StartStream(
	ctx context.Context, locks lockv1.LockServiceClient, calls ...*lockv1.Call,
) (RawStream, *lockv1.Reply, error) {
	stream, err := locks.Session(ctx)
	if err != nil {
		return RawStream{}, nil, err
	}
	s := RawStream{stream}
	_ = s.Send(FrameOf(calls...)) // Recv returns the error
	replies, err := s.receive(1)
	if err != nil {
		return s, nil, err
	}
	return s, replies[0], nil
}

// OpenStream opens a session that needs no renewal.
func OpenStream(ctx context.Context, locks lockv1.LockServiceClient, client string) (RawStream, error) {
	s, reply, err := StartStream(ctx, locks, OpenCall(client, longTTLMS))
	if err == nil && reply.GetOpen() == nil {
		err = fmt.Errorf("open: %v", reply)
	}
	return s, err
}

// receive reads frames until they have had at least n replies.
func (s RawStream) receive(n int) (replies []*lockv1.Reply, err error) {
	for len(replies) < n {
		f, err := s.Recv()
		if err != nil {
			return nil, err
		}
		replies = append(replies, f.Replies...)
	}
	return replies, nil
}

// Exchange sends a frame, and awaits as many replies as it has calls.
func (s RawStream) Exchange(calls ...*lockv1.Call) ([]*lockv1.Reply, error) {
	_ = s.Send(FrameOf(calls...)) // Recv returns the error
	return s.receive(len(calls))
}

// Do sends a call and returns the next reply.
func (s RawStream) Do(t *testing.T, call *lockv1.Call) *lockv1.Reply {
	t.Helper()
	return Must(s.Exchange(call))(t)[0]
}
