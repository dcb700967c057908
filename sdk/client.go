package mortise

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"github.com/mortise-lock/mortise/sdk/core"
	"github.com/mortise-lock/mortise/sdk/internal/compat"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
)

// Client acquires and inspects locks. It is safe for concurrent use, and one per process is usually enough.
//
// Its locks belong to a default [Session]. If the server revokes or permanently rejects that session, its
// grants are lost and the next acquire starts a new one.
type Client struct {
	*clientState
	ns string
}

// clientState is shared by a Client and the namespace views that [Client.In] derives from it.
type clientState struct {
	cfg   Config
	log   *slog.Logger
	waits waitLog
	pool  *pool
	// renewPhase makes all sessions renew together; see core.Config.
	renewPhase uint64
	// strictOnly is nil unless Config.FastBackend is set.
	strictOnly *strictOnlyCache
	// directAcquires has an element for each acquire in flight on Config.FastBackend.
	directAcquires chan struct{}
	// open is cancelled by Close, which ends the blocking calls.
	open       context.Context
	cancelOpen context.CancelFunc
	// preferred is the gateway for the next unary call, as in core.Dial.
	preferred atomic.Int32

	mu             sync.Mutex
	defaultSession *Session
	sessions       map[*Session]struct{}
	closed         bool
}

// Open returns a client that connects in the background, so an unreachable cluster is reported by the first
// call, not by Open. ctx is only checked on entry; the client runs until [Client.Close]. If cfg is invalid,
// the error wraps [ErrInvalid] and lists every invalid field.
func Open(ctx context.Context, cfg Config) (*Client, error) {
	if err := ctx.Err(); err != nil {
		return nil, err
	}
	visible := cmp.Or(cfg.Logger, slog.Default())
	cfg = cfg.WithDefaults()
	if err := cfg.Validate(); err != nil {
		return nil, err
	}
	cfg.Logger = slog.New(recoveringHandler{cfg.Logger.Handler()})
	// Each client prefers the gateways in its own random order, which spreads clients evenly over
	// any subset of them.
	endpoints := slices.Clone(cfg.Endpoints)
	rand.Shuffle(len(endpoints), func(i, j int) { endpoints[i], endpoints[j] = endpoints[j], endpoints[i] })
	cfg.Endpoints, cfg.DialOptions = endpoints, slices.Clone(cfg.DialOptions)
	if cfg.TLSFiles != nil {
		creds, err := newFileCredentials(*cfg.TLSFiles, cfg.Logger)
		if err != nil {
			return nil, fmt.Errorf("%w: config: TLSFiles: %w", ErrInvalid, err)
		}
		cfg.DialOptions = slices.Insert(cfg.DialOptions, 0, grpc.WithTransportCredentials(creds))
	}
	c := &Client{ns: cfg.Namespace, clientState: &clientState{
		cfg: cfg, log: cfg.Logger, pool: newPool(cfg), renewPhase: cfg.rand(), sessions: map[*Session]struct{}{},
	}}
	c.waits.log = slog.New(recoveringHandler{visible.Handler()})
	c.open, c.cancelOpen = context.WithCancel(context.Background())
	if cfg.FastBackend != nil {
		c.strictOnly = newStrictOnlyCache(c.listStrictOnly, cfg.rand)
		c.directAcquires = make(chan struct{}, maxDirectAcquires)
	}
	if _, err := c.session(); err != nil {
		return nil, err
	}
	return c, nil
}

// Connect waits until a gateway has accepted the client's credentials. It is optional: call it at startup to find
// wrong settings, and so that the first acquire need not wait for a connection. It returns [ErrUnavailable] with the
// cause if ctx ends first, or a permanent failure such as [ErrDenied]. The client stays usable either way.
func (c *Client) Connect(ctx context.Context) error {
	// No shard knows a session before its first acquire, so this one needs no close.
	return c.unary(ctx, 0, func(ctx context.Context, api lockv1.LockServiceClient) error {
		_, err := api.OpenSession(ctx, &lockv1.OpenSessionRequest{Client: c.cfg.ClientName})
		return err
	})
}

// In returns a view of c that uses namespace instead of c's namespace; "" means none. The view shares c's
// sessions and connections, so closing either closes both.
func (c *Client) In(namespace string) *Client {
	return &Client{clientState: c.clientState, ns: namespace}
}

// Close closes all of the client's sessions concurrently, as by [Session.Close], and then its connections. It
// returns the sessions' errors joined. Later acquires fail with [ErrSessionEnded].
func (c *Client) Close(ctx context.Context) error {
	c.mu.Lock()
	c.closed = true
	list := slices.Collect(maps.Keys(c.sessions))
	c.mu.Unlock()
	c.cancelOpen()
	errs := make([]error, len(list))
	var wg sync.WaitGroup
	for i, s := range list {
		compat.Go(&wg, func() { errs[i] = s.Close(ctx) })
	}
	wg.Wait()
	if slices.ContainsFunc(list, func(s *Session) bool { return s.Err() == nil }) {
		go c.disconnectAfter(list) // a session still renews the locks of running work
	} else {
		c.disconnectAfter(list)
	}
	return errors.Join(errs...)
}

// disconnectAfter closes the client's connections once the sessions have ended.
func (c *clientState) disconnectAfter(sessions []*Session) {
	for _, s := range sessions {
		<-s.done
	}
	if c.strictOnly != nil {
		c.strictOnly.close()
	}
	c.pool.close()
}

// SessionOption configures [Client.NewSession].
type SessionOption interface{ applySession(*sessionSettings) }

type sessionSettings struct {
	ttl time.Duration
	err error
}

type sessionOption func(*sessionSettings)

func (f sessionOption) applySession(s *sessionSettings) { f(s) }

// WithTTL overrides Config.SessionTTL for one session. d must be from [MinSessionTTL] to [MaxSessionTTL].
func WithTTL(d time.Duration) SessionOption {
	return sessionOption(func(s *sessionSettings) {
		if d < MinSessionTTL || d > MaxSessionTTL {
			s.err = fmt.Errorf("%w: TTL must be %v to %v (got %v)", ErrInvalid, MinSessionTTL, MaxSessionTTL, d)
		}
		s.ttl = d
	})
}

// NewSession starts an additional session in c's namespace, for locks that need their own TTL or are to be
// released together. It connects in the background; ctx is only checked on entry. It returns [ErrInvalid] for
// an invalid option and [ErrSessionEnded] if c is closed.
func (c *Client) NewSession(ctx context.Context, opts ...SessionOption) (*Session, error) {
	set := sessionSettings{ttl: c.cfg.SessionTTL}
	for _, o := range opts {
		if o == nil {
			return nil, errNilOption
		}
		o.applySession(&set)
	}
	if set.err != nil {
		return nil, set.err
	}
	if err := ctx.Err(); err != nil {
		return nil, err
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.closed {
		return nil, errClientClosed
	}
	s := newSession(c, c.ns, set.ttl)
	c.sessions[s] = struct{}{}
	return s, nil
}

// session returns the default session, replacing it if it has ended.
func (c *Client) session() (*Session, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.closed {
		return nil, errClientClosed
	}
	if c.defaultSession == nil || c.defaultSession.Err() != nil {
		delete(c.sessions, c.defaultSession)
		c.defaultSession = newSession(&Client{clientState: c.clientState, ns: c.cfg.Namespace}, c.cfg.Namespace,
			c.cfg.SessionTTL)
		c.sessions[c.defaultSession] = struct{}{}
	}
	return c.defaultSession, nil
}

func (c *clientState) removeSession(s *Session) {
	c.mu.Lock()
	defer c.mu.Unlock()
	delete(c.sessions, s)
}

// namespacePrefix returns the start of all names in a namespace.
func namespacePrefix(ns string) string {
	if ns == "" || strings.HasSuffix(ns, "/") {
		return ns
	}
	return ns + "/"
}

// fullName prefixes name with the namespace and validates the result.
func fullName(ns, name string) (string, error) {
	if err := checkText(name, MaxNameBytes); err != nil {
		return "", fmt.Errorf("%w: name %w", ErrInvalid, err)
	}
	name = namespacePrefix(ns) + name
	if err := checkText(name, MaxNameBytes); err != nil {
		return "", fmt.Errorf("%w: name including namespace %w", ErrInvalid, err)
	}
	return name, nil
}

// unaryAttemptTimeout keeps one unresponsive gateway from consuming the caller's whole deadline.
const unaryAttemptTimeout = 3 * time.Second

// unary runs an idempotent call, rotating through the endpoints until it succeeds, fails permanently or ctx
// ends. block is the time for which the server may hold the call.
func (c *clientState) unary(
	ctx context.Context, block time.Duration, call func(context.Context, lockv1.LockServiceClient) error,
) error {
	var last error
	var f *lockv1.Failure
	var failingSince time.Time
	gateways := core.Gateways(len(c.cfg.Endpoints))
	foreign := map[int]bool{} // gateways that serve another cluster
	expired := map[int]bool{} // gateways that reported an expired or revoked credential
	for try := 0; ; try++ {
		if ctx.Err() != nil {
			return unavailableError(ctx, last)
		}
		c.mu.Lock()
		closed := c.closed
		c.mu.Unlock()
		if closed {
			return errClientClosed
		}
		ep := -1 // until the attempt has a slot
		var err error
		attempt := func(ctx context.Context) error {
			ep = int(c.preferred.Load())
			return c.attempt(ctx, ep, block, call)
		}
		if block == watchWait {
			err = attempt(ctx)
		} else {
			err = c.withSlot(ctx, block == listWait, f, attempt)
		}
		if err == nil {
			return nil
		}
		if ep < 0 {
			return unavailableError(ctx, last)
		}
		f = failureOf(err)
		wait, retryable := c.retryAfter(f, try)
		switch f.GetDetail().GetReason() {
		case reason.WrongCluster:
			foreign[ep] = true
			wait, retryable = c.cfg.Retry.Base, len(foreign) < gateways
		case reason.CredentialExpired, reason.CredentialRevoked:
			// Any pooled connection may predate a renewed certificate. The failure has replaced this one.
			wait, retryable = 0, !expired[ep]
			expired[ep] = true
		}
		if !retryable {
			if ctx.Err() != nil {
				return unavailableError(ctx, last)
			}
			return failureError(f)
		}
		if last == nil || f.Detail != nil || codes.Code(f.Code) != codes.DeadlineExceeded {
			last = withRemedy(failureError(f)) // a bare timeout, as at the end of ctx, would hide the cause
		}
		if try == 0 {
			failingSince = time.Now()
		} else if time.Since(failingSince) >= warningDelay {
			c.waits.unavailable(last)
		}
		if reason.Of(f) == reason.ShardStalled {
			continue
		}
		c.preferred.Store(int32((ep + 1) % gateways))
		if try+1 < len(c.cfg.Endpoints) && f.Detail.GetRetryAfterMs() == 0 {
			continue // no backoff during the first pass over the endpoints
		}
		select {
		case <-time.After(wait):
		case <-ctx.Done():
		}
	}
}

func (c *clientState) attempt(
	ctx context.Context, ep int, block time.Duration, call func(context.Context, lockv1.LockServiceClient) error,
) error {
	cn, err := c.pool.get(ep)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, block+unaryAttemptTimeout)
	defer cancel()
	err = call(ctx, lockv1.NewLockServiceClient(cn.cc))
	c.pool.put(cn, err)
	return err
}

// retryAfter returns the backoff for a failed unary call and whether the failure is retryable.
func (c *clientState) retryAfter(f *lockv1.Failure, try int) (time.Duration, bool) {
	hint := time.Duration(min(f.GetDetail().GetRetryAfterMs(), 60_000)) * time.Millisecond
	switch codes.Code(f.GetCode()) {
	case codes.Unavailable, codes.DeadlineExceeded, codes.Aborted:
	case codes.ResourceExhausted:
		if hint == 0 {
			return 0, false
		}
	default:
		return 0, false
	}
	d := hint
	if d == 0 {
		d = min(c.cfg.Retry.Base<<min(try, 16), c.cfg.Retry.Max) / 2
	}
	return d + time.Duration(rand.Int64N(int64(d)+1)), true
}

// unavailableError returns the error for a unary call whose context ended. It includes the previous attempt's
// error, if any.
func unavailableError(ctx context.Context, last error) error {
	if last == nil {
		return fmt.Errorf("%w: %w", ErrUnavailable, context.Cause(ctx))
	}
	return fmt.Errorf("%w: %w; last attempt: %w", ErrUnavailable, context.Cause(ctx), last)
}
