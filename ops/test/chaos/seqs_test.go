package chaos

import (
	"context"
	"sync"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"google.golang.org/grpc"
)

// anotherSeq stands for a seq that was not overheard: not that of any wait.
const anotherSeq = 1 << 63

// seqs overhears a session's streams, for what the library does not tell its
// callers: under which seq the service knows an acquire. A session asks for a
// name once at a time, so the newest seq of a name is that of the present
// acquire.
type seqs struct {
	mu      sync.Mutex
	name    map[uint64]string // of every acquire sent
	waits   map[string]uint64 // by name: the seq that the service said waits
	granted map[granted]uint64
}

type granted struct {
	name  string
	token uint64
}

func newSeqs() *seqs {
	return &seqs{name: map[uint64]string{}, waits: map[string]uint64{}, granted: map[granted]uint64{}}
}

// option makes the client's connections go by s.
func (s *seqs) option() grpc.DialOption {
	return grpc.WithChainStreamInterceptor(func(ctx context.Context, d *grpc.StreamDesc, cc *grpc.ClientConn, method string, open grpc.Streamer, opts ...grpc.CallOption) (grpc.ClientStream, error) {
		st, err := open(ctx, d, cc, method, opts...)
		return overheard{st, s}, err
	})
}

// waiting is the seq under which a name waits; 0: not known.
func (s *seqs) waiting(name string) uint64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.waits[name]
}

// of is the seq of a grant.
func (s *seqs) of(name string, token uint64) uint64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	if seq := s.granted[granted{name, token}]; seq != 0 {
		return seq
	}
	return anotherSeq
}

type overheard struct {
	grpc.ClientStream
	s *seqs
}

func (o overheard) SendMsg(m any) error {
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

func (o overheard) RecvMsg(m any) error {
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
