package loadgen

import (
	"context"
	"fmt"
	"log/slog"
	"sync"

	"github.com/mortise-lock/mortise/proto/fast"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	mortise "github.com/mortise-lock/mortise/sdk"
	"github.com/mortise-lock/mortise/sdk/redislock"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
)

// A Dialer opens a client other than the SDK. index is the client's number within its Fleet, from 0. The client may use
// ctx until it is closed.
type Dialer func(ctx context.Context, cfg Config, index int) (Client, error)

// Client is one session of a lock service without tiers. It must be safe for concurrent use on distinct names.
type Client interface {
	// Lock acquires an exclusive lock. The Grant is nil if there is an error.
	Lock(ctx context.Context, name string) (Grant, error)
	Close(ctx context.Context) error
}

// FastClient is a Client that has another way to acquire the locks of the fast tier.
type FastClient interface {
	Client
	LockFast(ctx context.Context, name string) (Grant, error)
}

// Grant is a held lock.
type Grant interface {
	Release(ctx context.Context) error
	// Err returns an error if the lock is known to be lost.
	Err() error
}

func (g *generator) connectWith(ctx context.Context, dial Dialer, i int) error {
	c, err := dial(ctx, g.Config, i*g.Processes+g.Index)
	if err != nil {
		return err
	}
	g.closers = append(g.closers, c.Close)
	g.sessions = append(g.sessions, func(ctx context.Context, name string, tier mortise.Tier) (Grant, error) {
		if f, ok := c.(FastClient); ok && tier == mortise.Fast {
			return f.LockFast(ctx, name)
		}
		return c.Lock(ctx, name)
	})
	return nil
}

func (g *generator) clientName(i int) string { return fmt.Sprintf("bench-%s-%d-%d", g.Run, g.Index, i) }

// openSDK opens the client with the given number within its Fleet.
func openSDK(
	ctx context.Context, cfg Config, index int, name string, backend fast.Backend,
	interceptors ...grpc.StreamClientInterceptor,
) (*mortise.Client, error) {
	endpoints := cfg.Endpoints
	if cfg.Pinned {
		endpoints = []string{endpoints[index%len(endpoints)]}
	}
	if cfg.HTTP {
		transport, err := newHTTPTransport(cfg)
		if err != nil {
			return nil, err
		}
		interceptors = append(interceptors, transport.openStream)
	}
	return mortise.Open(ctx, mortise.Config{
		Endpoints:   endpoints,
		TLSFiles:    cfg.TLSFiles,
		Credentials: cfg.Token.Credentials(),
		ClientName:  name,
		Logger:      slog.New(slog.DiscardHandler), // every client would warn of an outage
		SessionTTL:  cfg.TTL,
		MaxSuspend:  cfg.MaxSuspend,
		FastBackend: backend,
		DialOptions: []grpc.DialOption{grpc.WithChainStreamInterceptor(interceptors...)},
	})
}

// DialHTTP is a Dialer for the client that Config.HTTP selects.
func DialHTTP(ctx context.Context, cfg Config, index int) (Client, error) {
	cfg.HTTP = true
	c, err := openSDK(ctx, cfg, index, "bench", nil)
	if err != nil {
		return nil, err
	}
	return sdkClient{c}, nil
}

type sdkClient struct{ *mortise.Client }

func (c sdkClient) Lock(ctx context.Context, name string) (Grant, error) {
	return asGrant(c.Client.Lock(ctx, name))
}

// asGrant returns a nil Grant if there is an error.
func asGrant(grant Grant, err error) (Grant, error) {
	if err != nil {
		return nil, err
	}
	return grant, nil
}

func (g *generator) connectSDK(ctx context.Context, i int) error {
	if g.Redis != "" && g.redis == nil {
		b, err := redislock.New(redislock.Config{Primaries: []string{g.Redis}})
		if err != nil {
			return err
		}
		g.redis = b
	}
	var backend fast.Backend
	if g.redis != nil {
		backend = g.redis
	}
	c, err := openSDK(ctx, g.Config, i*g.Processes+g.Index, g.clientName(i), backend, g.intercept)
	if err != nil {
		return err
	}
	g.closers, g.sessions = append(g.closers, c.Close), append(g.sessions, sdkLockFunc(c))
	for range g.Sessions - 1 {
		s, err := c.NewSession(ctx)
		if err != nil {
			return err
		}
		g.sessions = append(g.sessions, sdkLockFunc(s))
	}
	return nil
}

// sdkSession is a session, or a client with its default session.
type sdkSession interface {
	Lock(ctx context.Context, name string, opts ...mortise.AcquireOption) (*mortise.Grant, error)
}

var tierOptions = [numTiers][]mortise.AcquireOption{mortise.Fast: {mortise.WithTier(mortise.Fast)}}

func sdkLockFunc(s sdkSession) lockFunc {
	return func(ctx context.Context, name string, tier mortise.Tier) (Grant, error) {
		return asGrant(s.Lock(ctx, name, tierOptions[tier]...))
	}
}

// intercept counts rejections on the wire, because the SDK retries them without informing its caller.
func (g *generator) intercept(
	ctx context.Context, desc *grpc.StreamDesc, cc *grpc.ClientConn, method string, open grpc.Streamer,
	opts ...grpc.CallOption,
) (grpc.ClientStream, error) {
	s, err := open(ctx, desc, cc, method, opts...)
	if err != nil {
		return nil, err
	}
	return &countingStream{ClientStream: s, generator: g, fast: map[uint64]bool{}}, nil
}

type countingStream struct {
	grpc.ClientStream
	generator *generator

	mu   sync.Mutex
	fast map[uint64]bool // the IDs of the incomplete calls of the fast tier
}

func (s *countingStream) SendMsg(m any) error {
	const tier = lockv1.Tier_TIER_FAST
	request, _ := m.(*lockv1.StreamRequest)
	s.mu.Lock()
	for _, c := range request.GetCalls() {
		if c.GetExtend() != nil || c.GetAcquire().GetTier() == tier || c.GetRelease().GetTier() == tier {
			s.fast[c.Id] = true
		}
	}
	s.mu.Unlock()
	return s.ClientStream.SendMsg(m)
}

func (s *countingStream) RecvMsg(m any) error {
	if err := s.ClientStream.RecvMsg(m); err != nil {
		return err
	}
	response, _ := m.(*lockv1.StreamResponse)
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, r := range response.GetReplies() {
		tier := mortise.Strict
		if s.fast[r.Id] {
			tier = mortise.Fast
			delete(s.fast, r.Id)
		}
		if codes.Code(r.GetFailure().GetCode()) == codes.ResourceExhausted {
			s.generator.rejections[tier].Add(1)
		}
	}
	return nil
}
