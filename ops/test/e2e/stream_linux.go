package e2e

import (
	"context"
	"testing"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/mortise-lock/mortise/proto/fast"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
)

// longTTLMS is the TTL of the sessions that a test never renews.
const longTTLMS = 600_000

// OpenCall returns a call that opens a session.
func OpenCall(client string, ttlMS uint64) *lockv1.Call {
	return lockv1.NewCall(&lockv1.OpenSessionRequest{Client: client, TtlMs: &ttlMS})
}

// AcquireCall returns the first attempt of a try-lock.
func AcquireCall(seq uint64, name string) *lockv1.Call {
	return lockv1.NewCall(&lockv1.AcquireRequest{Seq: seq, Name: name, FirstAttempt: true})
}

// WaitCall returns a poll that outlasts the test. If it is queued, it has a reply at once and stays open.
func WaitCall(seq uint64, name string) *lockv1.Call {
	c := AcquireCall(seq, name)
	c.GetAcquire().Poll, c.GetAcquire().WaitMs = true, new(uint64(lockv1.MaxWait.Milliseconds()))
	return c
}

// KeepAliveCall returns a call that sends the renewal r.
func KeepAliveCall(r *lockv1.KeepAliveRequest) *lockv1.Call { return lockv1.NewCall(r) }

// ReleaseCall returns a call that releases the hold with the token.
func ReleaseCall(seq uint64, name string, token uint64) *lockv1.Call {
	return lockv1.NewCall(&lockv1.ReleaseRequest{Seq: seq, Name: name, Token: token})
}

// CancelCall returns a call that cancels an acquire.
func CancelCall(seq uint64, name string) *lockv1.Call {
	return lockv1.NewCall(&lockv1.CancelRequest{Seq: seq, Name: name})
}

// FastCall returns the call for an operation of the fast tier. A TTL of 0 selects the default.
func FastCall(op fast.Op) *lockv1.Call {
	const tier = lockv1.Tier_TIER_FAST
	var ttlMS *uint64
	if op.TTL > 0 {
		ttlMS = new(uint64(op.TTL.Milliseconds()))
	}
	switch op.Verb {
	case fast.Acquire:
		return lockv1.NewCall(&lockv1.AcquireRequest{Name: op.Name, Tier: tier, Token: &op.Token, TtlMs: ttlMS})
	case fast.Extend:
		return lockv1.NewCall(&lockv1.ExtendRequest{Name: op.Name, Token: op.Token, TtlMs: ttlMS})
	case fast.Release:
		return lockv1.NewCall(&lockv1.ReleaseRequest{Name: op.Name, Tier: tier, Token: op.Token})
	}
	return lockv1.NewCall(&lockv1.DescribeRequest{Name: op.Name, Tier: tier})
}

// RawStream is a stream that follows no rule of the client protocol. All its calls belong to one session. The gateway
// ends it after two minutes without a call.
type RawStream struct {
	stream  lockv1.LockService_StreamClient
	session string
	lastID  uint64
}

// StartStream makes the first call of a stream, and returns its failure as an error. session is empty if the call opens
// the stream's session, or if the stream needs no session.
func StartStream(
	ctx context.Context, locks lockv1.LockServiceClient, session string, call *lockv1.Call,
) (*RawStream, *lockv1.Reply, error) {
	stream, err := locks.Stream(ctx)
	if err != nil {
		return nil, nil, err
	}
	s := &RawStream{stream: stream, session: session}
	replies, err := s.Exchange(call)
	if err != nil {
		return nil, nil, err
	}
	if opened := replies[0].GetOpen(); opened != nil {
		s.session = opened.SessionId
	}
	return s, replies[0], replies[0].GetFailure().Err()
}

// OpenStream opens a session that needs no renewal.
func OpenStream(ctx context.Context, locks lockv1.LockServiceClient, client string) (*RawStream, error) {
	s, _, err := StartStream(ctx, locks, "", OpenCall(client, longTTLMS))
	return s, err
}

// Send sends a frame with copies of the calls, which get new IDs and the stream's session. It is not safe for
// concurrent use.
func (s *RawStream) Send(calls ...*lockv1.Call) error {
	frame := &lockv1.StreamRequest{Calls: make([]*lockv1.Call, len(calls))}
	var request proto.Message
	for i, call := range calls {
		if i == 0 || call != calls[i-1] { // a flood of one call must outpace the gateway
			request = proto.Clone(call.Message())
			m := request.ProtoReflect()
			if f := m.Descriptor().Fields().ByName("session_id"); f != nil {
				m.Set(f, protoreflect.ValueOfString(s.session))
			}
		}
		s.lastID++
		frame.Calls[i] = lockv1.NewCall(request)
		frame.Calls[i].Id = s.lastID
	}
	return s.stream.Send(frame)
}

// Recv returns the next frame. It may run concurrently with Send.
func (s *RawStream) Recv() (*lockv1.StreamResponse, error) { return s.stream.Recv() }

// Exchange sends a frame, and reads frames until they have had as many replies as it has calls.
func (s *RawStream) Exchange(calls ...*lockv1.Call) (replies []*lockv1.Reply, _ error) {
	_ = s.Send(calls...) // Recv returns the error
	for len(replies) < len(calls) {
		f, err := s.Recv()
		if err != nil {
			return nil, err
		}
		replies = append(replies, f.Replies...)
	}
	return replies, nil
}

// Do sends a call and returns the next reply.
func (s *RawStream) Do(t *testing.T, call *lockv1.Call) *lockv1.Reply {
	t.Helper()
	return Must(s.Exchange(call))(t)[0]
}
