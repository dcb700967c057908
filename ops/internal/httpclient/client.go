package httpclient

import (
	"context"
	"errors"
	"sync"

	"github.com/mortise-lock/mortise/proto/reason"
)

// maxCleanups bounds the concurrent releases and cancels that no caller waits for, such as those after a mass loss.
const maxCleanups = 8

var errClosed = errors.New("the client is closed")

// Client acquires locks in one session, which it replaces if the cluster ends it. It is safe for concurrent use.
type Client struct {
	gateways *Gateways
	ctx      context.Context // ends at Close
	cancel   context.CancelFunc

	mu       sync.Mutex
	sessions []*session // the last one takes new acquires
	cleanups []func()
	cleaners int
}

// Open opens a session. Unless it fails, the caller must close the client, and then the gateways.
func Open(ctx context.Context, gateways *Gateways) (*Client, error) {
	c := &Client{gateways: gateways}
	c.ctx, c.cancel = context.WithCancel(gateways.ctx)
	if err := c.replaceSession(ctx, nil); err != nil {
		c.cancel()
		return nil, err
	}
	return c, nil
}

// replaceSession opens the successor of a session, unless another caller does so first.
func (c *Client) replaceSession(ctx context.Context, old *session) error {
	cfg := &c.gateways.cfg
	r := c.gateways.do(ctx, call{method: "OpenSession", body: fixed(openRequest{cfg.Name, cfg.TTL.Milliseconds()})})
	if r.err != nil {
		return r.err
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if old == nil || old == c.sessions[len(c.sessions)-1] { // an unused session needs no CloseSession
		c.sessions = append(c.sessions, startSession(c, r.SessionID))
	}
	return nil
}

func (c *Client) session() *session {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.sessions[len(c.sessions)-1]
}

// Lock acquires an exclusive lock in the strict tier, and waits for it until ctx ends (H8).
func (c *Client) Lock(ctx context.Context, name string) (Grant, error) {
	for c.ctx.Err() == nil {
		s := c.session()
		grant, err := s.lock(ctx, name)
		switch {
		case hasReason(err, reason.HoldEnded, reason.StaleRequest, reason.Cancelled):
		case hasReason(err, reason.SessionEnded, reason.SessionInvalid, reason.SessionForeign):
			if err := c.replaceSession(ctx, s); err != nil {
				return Grant{}, err
			}
		default:
			return grant, err
		}
	}
	return Grant{}, errClosed
}

// cleanUp runs f in the background, unless the client is closed first.
func (c *Client) cleanUp(f func()) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.cleanups = append(c.cleanups, f)
	if c.cleaners < maxCleanups {
		c.cleaners++
		go func() {
			for f := c.nextCleanup(); f != nil; f = c.nextCleanup() {
				f()
			}
		}()
	}
}

// nextCleanup returns nil if the calling goroutine must exit.
func (c *Client) nextCleanup() func() {
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(c.cleanups) == 0 || c.ctx.Err() != nil {
		c.cleanups = nil
		c.cleaners--
		return nil
	}
	f := c.cleanups[0]
	c.cleanups = c.cleanups[1:]
	return f
}

// Close releases the client's strict locks. If it fails, they expire instead.
func (c *Client) Close(ctx context.Context) error {
	c.cancel()
	c.mu.Lock()
	sessions := c.sessions
	c.mu.Unlock()
	var errs []error
	for _, s := range sessions {
		errs = append(errs, s.close(ctx))
	}
	return errors.Join(errs...)
}
