package httpclient

import (
	"context"
	"crypto/rand"
	"encoding/hex"
	"time"

	mortise "github.com/mortise-lock/mortise/sdk"
)

// fastTTL is the default TTL of a fast lock. Afterwards an abandoned one needs no release.
const fastTTL = 8 * time.Second

// FastGrant is a hold in the fast tier. It is not extended, so it must be released within its TTL.
type FastGrant struct {
	gateways *Gateways
	name     string
	token    uint64
	deadline time.Duration
}

// LockFast acquires a lock in the fast tier, and waits for it until ctx ends.
func (c *Client) LockFast(ctx context.Context, name string) (FastGrant, error) {
	var id [16]byte
	rand.Read(id[:])
	request := lockRequest{Name: name, Tier: "fast", RequestID: hex.EncodeToString(id[:])}
	busy := false
	body := func(attempt int) (any, time.Duration) {
		waiting, wait := request, acquireWait(c.gateways.cfg.TTL, busy && attempt == 0)
		waiting.WaitMS = wait.Milliseconds()
		return waiting, wait
	}
	for {
		r := c.gateways.do(ctx, call{method: "Acquire", body: body, tier: mortise.Fast})
		if r.err != nil {
			c.abandonFast(request)
			return FastGrant{}, r.err
		}
		if r.Granted {
			return FastGrant{c.gateways, name, r.Token, leaseDeadline(r.sent, r.LeaseForMS)}, nil
		}
		busy = true
	}
}

// abandonFast repeats an acquire without waiting, and releases the result.
func (c *Client) abandonFast(request lockRequest) {
	expiry := time.Now().Add(fastTTL)
	c.cleanUp(func() {
		ctx, cancel := context.WithDeadline(c.ctx, expiry)
		defer cancel()
		r := c.gateways.do(ctx, call{method: "Acquire", body: fixed(request), tier: mortise.Fast, retryDenied: true})
		if r.err == nil && r.Granted {
			_ = FastGrant{gateways: c.gateways, name: request.Name, token: r.Token}.Release(ctx)
		}
	})
}

// Err returns an error that matches mortise.ErrNotHeld once the lease has ended.
func (g FastGrant) Err() error {
	if g.gateways.now() >= g.deadline {
		return &mortise.LostError{Name: g.name, Reason: mortise.LostDeadline}
	}
	return nil
}

// Release releases the lock. If it was lost, the error matches mortise.ErrNotHeld.
func (g FastGrant) Release(ctx context.Context) error {
	lost := g.Err()
	request := lockRequest{Name: g.name, Tier: "fast", Token: g.token}
	r := g.gateways.do(ctx, call{method: "Release", body: fixed(request), tier: mortise.Fast, retryDenied: true})
	if lost != nil {
		return lost
	}
	return releaseError(g.name, r)
}
