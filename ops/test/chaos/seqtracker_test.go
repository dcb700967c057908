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
// the SDK does not expose. A session has at most one acquire per name, so a name's latest seq is that of the
// current acquire.
type seqTracker struct {
	mu      sync.Mutex
	name    map[uint64]string // lock name by seq
	waits   map[string]uint64 // seq of the latest Waiting event, by lock name
	granted map[granted]uint64
}

type granted struct {
	name  string
	token uint64
}

func newSeqTracker() *seqTracker {
	return &seqTracker{name: map[uint64]string{}, waits: map[string]uint64{}, granted: map[granted]uint64{}}
}

// option installs the tracker on a client's connections.
func (s *seqTracker) option() grpc.DialOption {
	return grpc.WithChainStreamInterceptor(func(ctx context.Context, d *grpc.StreamDesc, cc *grpc.ClientConn,
		method string, open grpc.Streamer, opts ...grpc.CallOption) (grpc.ClientStream, error) {
		st, err := open(ctx, d, cc, method, opts...)
		return trackedStream{st, s}, err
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
	s *seqTracker
}

func (o trackedStream) SendMsg(m any) error {
	if q, ok := m.(*lockv1.SessionRequest); ok {
		o.s.mu.Lock()
		for _, op := range q.Ops {
			if a := op.GetAcquire(); a != nil {
				o.s.name[a.Seq] = a.Name
			}
		}
		o.s.mu.Unlock()
	}
	return o.ClientStream.SendMsg(m)
}

func (o trackedStream) RecvMsg(m any) error {
	err := o.ClientStream.RecvMsg(m)
	q, ok := m.(*lockv1.SessionResponse)
	if err != nil || !ok {
		return err
	}
	o.s.mu.Lock()
	defer o.s.mu.Unlock()
	for _, e := range q.Events {
		switch e := e.Event.(type) {
		case *lockv1.SessionEvent_Waiting:
			o.s.waits[o.s.name[e.Waiting.Seq]] = e.Waiting.Seq
		case *lockv1.SessionEvent_Granted:
			o.s.granted[granted{o.s.name[e.Granted.Seq], e.Granted.Token}] = e.Granted.Seq
		case *lockv1.SessionEvent_Inventory:
			for _, h := range e.Inventory.Holds {
				o.s.granted[granted{h.Name, h.Token}] = h.Seq
			}
		}
	}
	return nil
}
