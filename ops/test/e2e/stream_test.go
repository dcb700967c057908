package e2e

import (
	"context"
	"fmt"
	"testing"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
)

// longTTLMS is the TTL of the sessions that a test never renews.
const longTTLMS = 600_000

func frameOf(calls ...*lockv1.Call) *lockv1.SessionRequest {
	return &lockv1.SessionRequest{Calls: calls}
}

func openCall(client string, ttlMS uint64) *lockv1.Call {
	return &lockv1.Call{Request: &lockv1.Call_Open{Open: &lockv1.OpenSessionRequest{Client: client, TtlMs: &ttlMS}}}
}

func attachCall(session string) *lockv1.Call {
	return &lockv1.Call{Request: &lockv1.Call_Attach{Attach: &lockv1.AttachRequest{SessionId: session}}}
}

// acquireCall returns the first attempt of a try-lock.
func acquireCall(seq uint64, name string) *lockv1.Call {
	acquire := &lockv1.AcquireRequest{Seq: seq, Name: name, FirstAttempt: true}
	return &lockv1.Call{Id: seq, Request: &lockv1.Call_Acquire{Acquire: acquire}}
}

// waitCall returns a poll that outlasts the test. If it is queued, it has a reply at once and stays open.
func waitCall(seq uint64, name string) *lockv1.Call {
	c := acquireCall(seq, name)
	c.GetAcquire().Poll, c.GetAcquire().WaitMs = true, new(uint64(lockv1.MaxWait.Milliseconds()))
	return c
}

func keepAliveCall(r *lockv1.KeepAliveRequest) *lockv1.Call {
	return &lockv1.Call{Request: &lockv1.Call_KeepAlive{KeepAlive: r}}
}

func releaseCall(seq uint64, name string, token uint64) *lockv1.Call {
	release := &lockv1.ReleaseRequest{Seq: seq, Name: name, Token: token}
	return &lockv1.Call{Request: &lockv1.Call_Release{Release: release}}
}

func cancelCall(seq uint64, name string) *lockv1.Call {
	return &lockv1.Call{Request: &lockv1.Call_Cancel{Cancel: &lockv1.CancelRequest{Seq: seq, Name: name}}}
}

func fastCall(op *lockv1.FastOp) *lockv1.Call {
	return &lockv1.Call{Request: &lockv1.Call_Fast{Fast: op}}
}

// rawStream is a session stream that follows no rule of the client protocol. The gateway ends it after 30 s without a
// frame.
type rawStream struct {
	lockv1.LockService_SessionClient
}

// startStream sends the first frame of a stream, and returns the next reply.
func startStream(
	ctx context.Context, locks lockv1.LockServiceClient, calls ...*lockv1.Call,
) (rawStream, *lockv1.Reply, error) {
	stream, err := locks.Session(ctx)
	if err != nil {
		return rawStream{}, nil, err
	}
	s := rawStream{stream}
	_ = s.Send(frameOf(calls...)) // Recv returns the error
	replies, err := s.receive(1)
	if err != nil {
		return s, nil, err
	}
	return s, replies[0], nil
}

// openStream opens a session that needs no renewal.
func openStream(ctx context.Context, locks lockv1.LockServiceClient, client string) (rawStream, error) {
	s, reply, err := startStream(ctx, locks, openCall(client, longTTLMS))
	if err == nil && reply.GetOpen() == nil {
		err = fmt.Errorf("open: %v", reply)
	}
	return s, err
}

// receive reads frames until they have had at least n replies.
func (s rawStream) receive(n int) (replies []*lockv1.Reply, err error) {
	for len(replies) < n {
		f, err := s.Recv()
		if err != nil {
			return nil, err
		}
		replies = append(replies, f.Replies...)
	}
	return replies, nil
}

// exchange sends a frame, and awaits as many replies as it has calls.
func (s rawStream) exchange(calls ...*lockv1.Call) ([]*lockv1.Reply, error) {
	_ = s.Send(frameOf(calls...)) // Recv returns the error
	return s.receive(len(calls))
}

// do sends a call and returns the next reply.
func (s rawStream) do(t *testing.T, call *lockv1.Call) *lockv1.Reply {
	t.Helper()
	return must(s.exchange(call))(t)[0]
}
