//go:build system

package chaos

import (
	"context"
	"sync"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"google.golang.org/grpc"
)

// unknownSeq is recorded for a grant whose seq was not observed. It matches no wait.
const unknownSeq = 1 << 63

// seqTracker intercepts a session's streams to learn the seq of each acquire, which the FIFO check needs and
// the SDK does not expose. A session has at most one acquire per name, so a name's highest seq is that of the
// current acquire.
type seqTracker struct {
	mu      sync.Mutex
	waits   map[string]uint64 // the highest seq that was reported as queued, by lock name
	granted map[granted]uint64
}

type granted struct {
	name  string
	token uint64
}

func newSeqTracker() *seqTracker {
	return &seqTracker{waits: map[string]uint64{}, granted: map[granted]uint64{}}
}

// option installs the tracker on a client's connections.
func (s *seqTracker) option() grpc.DialOption {
	return grpc.WithChainStreamInterceptor(func(ctx context.Context, d *grpc.StreamDesc, cc *grpc.ClientConn,
		method string, open grpc.Streamer, opts ...grpc.CallOption) (grpc.ClientStream, error) {
		st, err := open(ctx, d, cc, method, opts...)
		return trackedStream{st, s, map[uint64]*lockv1.AcquireRequest{}}, err
	})
}

// waiting returns the seq of the latest queued acquire of name, or 0.
func (s *seqTracker) waiting(name string) uint64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.waits[name]
}

// ofGrant returns the seq of the acquire that was granted the given fencing token.
func (s *seqTracker) ofGrant(name string, token uint64) uint64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	if seq := s.granted[granted{name, token}]; seq != 0 {
		return seq
	}
	return unknownSeq
}

type trackedStream struct {
	grpc.ClientStream
	s        *seqTracker
	acquires map[uint64]*lockv1.AcquireRequest // the open ones, by call ID; guarded by s.mu
}

func (o trackedStream) SendMsg(m any) error {
	if frame, ok := m.(*lockv1.StreamRequest); ok {
		o.s.mu.Lock()
		for _, call := range frame.Calls {
			if a := call.GetAcquire(); a != nil {
				o.acquires[call.Id] = a
			}
		}
		o.s.mu.Unlock()
	}
	return o.ClientStream.SendMsg(m)
}

func (o trackedStream) RecvMsg(m any) error {
	err := o.ClientStream.RecvMsg(m)
	frame, ok := m.(*lockv1.StreamResponse)
	if err != nil || !ok {
		return err
	}
	o.s.mu.Lock()
	defer o.s.mu.Unlock()
	for _, reply := range frame.Replies {
		switch a, r := o.acquires[reply.Id], reply.GetAcquire(); {
		case r.GetQueued(): // the reply to an earlier acquire can arrive later, on another stream
			o.s.waits[a.Name] = max(o.s.waits[a.Name], a.Seq)
		case r.GetGranted():
			o.s.granted[granted{a.Name, r.Token}] = a.Seq
		}
		if !reply.More {
			delete(o.acquires, reply.Id)
		}
	}
	return nil
}
