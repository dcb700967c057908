package memservice

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"
)

// Service is one model behind any number of gateways. Safe for concurrent use.
type Service struct {
	// ClusterID is reported in response headers. Set it before the first request.
	ClusterID string

	mu    sync.Mutex
	model *Model
	start time.Time
	stop  chan struct{}
	// changed is closed when the model may have changed. It is nil if no Describe is blocked.
	changed chan struct{}
}

// NewService returns a service that checks for expiries every 10 ms until Stop is called.
func NewService(shards uint32) *Service {
	s := &Service{model: New(shards), start: time.Now(), stop: make(chan struct{})}
	go func() {
		t := time.NewTicker(10 * time.Millisecond)
		defer t.Stop()
		for {
			select {
			case <-t.C:
				s.With(func(m *Model, now Time) { m.Tick(now) })
			case <-s.stop:
				return
			}
		}
	}()
	return s
}

// With calls f with exclusive access to the model.
func (s *Service) With(f func(m *Model, now Time)) {
	s.mu.Lock()
	defer s.mu.Unlock()
	f(s.model, time.Since(s.start))
	if s.changed != nil {
		close(s.changed)
		s.changed = nil
	}
}

// describe returns the state of a lock, and a channel that is closed when that state may be outdated.
func (s *Service) describe(name string) (*lockv1.DescribeResponse, <-chan struct{}) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.changed == nil {
		s.changed = make(chan struct{})
	}
	return s.model.Describe(name), s.changed
}

// Stop ends the expiry goroutine.
func (s *Service) Stop() { close(s.stop) }

// Gateway exposes a Service over gRPC.
type Gateway struct {
	lockv1.UnimplementedLockServiceServer
	Service *Service
	// Blackhole silently drops all stream frames in both directions.
	Blackhole atomic.Bool

	openStreams, totalStreams atomic.Int64
}

// Streams returns the number of open session streams and the total ever opened.
func (g *Gateway) Streams() (open, total int) {
	return int(g.openStreams.Load()), int(g.totalStreams.Load())
}

// Register adds the gateway's LockService to s.
func (g *Gateway) Register(s *grpc.Server) { lockv1.RegisterLockServiceServer(s, g) }

func (g *Gateway) header() metadata.MD {
	return metadata.Pairs(lockv1.ClusterIDHeader, g.Service.ClusterID)
}

// Session serves a stream.
func (g *Gateway) Session(rpc lockv1.LockService_SessionServer) error {
	g.totalStreams.Add(1)
	g.openStreams.Add(1)
	defer g.openStreams.Add(-1)
	if !g.Blackhole.Load() {
		if err := rpc.SendHeader(g.header()); err != nil {
			return err
		}
	}
	pending, wake := &lockv1.SessionResponse{}, make(chan struct{}, 1) // Service.mu guards pending
	st := NewStream(func(f *lockv1.SessionResponse) {
		if g.Blackhole.Load() {
			return
		}
		pending.Replies, pending.Renew = append(pending.Replies, f.Replies...), pending.Renew || f.Renew
		select {
		case wake <- struct{}{}:
		default:
		}
	})
	defer g.Service.With(func(*Model, Time) { st.Close() })
	ended := make(chan error, 1)
	go func() { ended <- g.receive(rpc, st) }()
	for {
		select {
		case err := <-ended:
			return err
		case <-wake:
		}
		frame := &lockv1.SessionResponse{}
		g.Service.With(func(*Model, Time) { frame, pending = pending, frame })
		if err := rpc.Send(frame); err != nil {
			return err
		}
	}
}

// receive passes a stream's calls to the model until the stream ends.
func (g *Gateway) receive(rpc lockv1.LockService_SessionServer, st *Stream) error {
	for {
		frame, err := rpc.Recv()
		if err != nil {
			return err
		}
		if g.Blackhole.Load() {
			continue
		}
		for _, c := range frame.Calls {
			var f *lockv1.Failure
			g.Service.With(func(m *Model, now Time) { f = m.Call(st, c, now) })
			if f != nil {
				return f.Err()
			}
		}
	}
}

// Describe implements lockv1.LockServiceServer.
func (g *Gateway) Describe(ctx context.Context, r *lockv1.DescribeRequest) (*lockv1.DescribeResponse, error) {
	wait, cancel := context.WithTimeout(ctx, time.Duration(r.GetWaitMs())*time.Millisecond)
	defer cancel()
	for {
		d, changed := g.Service.describe(r.Name)
		if d.Version != r.Version || wait.Err() != nil {
			return d, grpc.SetHeader(ctx, g.header())
		}
		select {
		case <-changed:
		case <-wait.Done():
		}
	}
}

// List implements lockv1.LockServiceServer. The first page has all locks.
func (g *Gateway) List(_ context.Context, r *lockv1.ListRequest) (l *lockv1.ListResponse, _ error) {
	g.Service.With(func(m *Model, _ Time) { l = &lockv1.ListResponse{Locks: m.List(r.Prefix)} })
	return l, nil
}

// CheckToken implements lockv1.LockServiceServer.
func (g *Gateway) CheckToken(_ context.Context, r *lockv1.CheckTokenRequest) (*lockv1.CheckTokenResponse, error) {
	c := &lockv1.CheckTokenResponse{}
	g.Service.With(func(m *Model, _ Time) { _, c.Current = m.Lease(r.Name, r.Token) })
	return c, nil
}

// SetMinHold implements lockv1.LockServiceServer.
func (g *Gateway) SetMinHold(_ context.Context, r *lockv1.SetMinHoldRequest) (*lockv1.SetMinHoldResponse, error) {
	var f *lockv1.Failure
	g.Service.With(func(m *Model, now Time) { f = m.SetMinHold(r, now) })
	if f != nil {
		return nil, f.Err()
	}
	return &lockv1.SetMinHoldResponse{}, nil
}

// OpenSession implements lockv1.LockServiceServer for Client.Connect, which does not use the session.
func (*Gateway) OpenSession(context.Context, *lockv1.OpenSessionRequest) (*lockv1.OpenSessionResponse, error) {
	return &lockv1.OpenSessionResponse{}, nil
}

// ListStrictOnly implements lockv1.LockServiceServer. There are no patterns.
func (*Gateway) ListStrictOnly(context.Context, *lockv1.ListStrictOnlyRequest) (*lockv1.ListStrictOnlyResponse, error) {
	return &lockv1.ListStrictOnlyResponse{}, nil
}
