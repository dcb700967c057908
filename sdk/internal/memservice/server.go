package memservice

import (
	"context"
	"strconv"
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

	mu     sync.Mutex
	model  *Model
	start  time.Time
	nextID uint64
	out    map[uint64]chan *lockv1.SessionEvent
	stop   chan struct{}
	// changed is closed when the model may have changed. It is nil if no Describe is blocked.
	changed chan struct{}
}

// NewService returns a service that checks for expiries every 10 ms until Stop is called.
func NewService(shards uint32) *Service {
	s := &Service{start: time.Now(), out: map[uint64]chan *lockv1.SessionEvent{}, stop: make(chan struct{})}
	s.model = New(shards, func(stream uint64, events ...*lockv1.SessionEvent) {
		if c := s.out[stream]; c != nil {
			for _, e := range events {
				select {
				case c <- e:
				default: // the client is not reading; drop the event
				}
			}
		}
	})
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
	// Unready is reported in the header of new session streams.
	Unready atomic.Bool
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
	return metadata.Pairs(lockv1.ClusterIDHeader, g.Service.ClusterID,
		lockv1.ReadyHeader, strconv.FormatBool(!g.Unready.Load()))
}

// Session serves a stream.
func (g *Gateway) Session(rpc grpc.BidiStreamingServer[lockv1.SessionRequest, lockv1.SessionResponse]) error {
	s := g.Service
	g.totalStreams.Add(1)
	g.openStreams.Add(1)
	defer g.openStreams.Add(-1)
	out := make(chan *lockv1.SessionEvent, 100_000)
	s.mu.Lock()
	s.nextID++
	id := s.nextID
	s.out[id] = out
	s.mu.Unlock()
	defer func() {
		s.mu.Lock()
		delete(s.out, id)
		s.model.Hangup(id)
		s.mu.Unlock()
	}()
	if !g.Blackhole.Load() {
		if err := rpc.SendHeader(g.header()); err != nil {
			return err
		}
	}
	ended := make(chan error, 1)
	go func() {
		for {
			f, err := rpc.Recv()
			if err != nil {
				ended <- err
				return
			}
			if !g.Blackhole.Load() {
				s.With(func(m *Model, now Time) { m.Frame(id, f, now) })
			}
		}
	}()
	for {
		select {
		case e := <-out:
			f := &lockv1.SessionResponse{
				ServerTimeMs: uint64(time.Since(s.start) / time.Millisecond), Events: []*lockv1.SessionEvent{e},
			}
			for len(out) > 0 && len(f.Events) < 1000 {
				f.Events = append(f.Events, <-out)
			}
			if g.Blackhole.Load() {
				continue
			}
			if err := rpc.Send(f); err != nil {
				return err
			}
			if e.GetClosed() != nil || e.GetFailed() != nil {
				return nil
			}
		case <-ended: //nolint:errcheck // the stream ends either way
			return nil
		case <-rpc.Context().Done():
			return rpc.Context().Err()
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
func (g *Gateway) CheckToken(_ context.Context, r *lockv1.CheckTokenRequest) (c *lockv1.CheckTokenResponse, _ error) {
	g.Service.With(func(m *Model, _ Time) { c = &lockv1.CheckTokenResponse{Current: m.Current(r.Name, r.Token)} })
	return c, nil
}

// ListStrictOnly implements lockv1.LockServiceServer. There are no patterns.
func (*Gateway) ListStrictOnly(context.Context, *lockv1.ListStrictOnlyRequest) (*lockv1.ListStrictOnlyResponse, error) {
	return &lockv1.ListStrictOnlyResponse{}, nil
}
