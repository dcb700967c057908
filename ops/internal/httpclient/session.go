package httpclient

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/mortise-lock/mortise/internal/await"
	"github.com/mortise-lock/mortise/proto/reason"
	mortise "github.com/mortise-lock/mortise/sdk"
)

// maxStaleGrants limits the repetitions of an acquire whose grant has too little of its lease left (H7).
const maxStaleGrants = 5

// session makes the calls that its leases need.
type session struct {
	client   *Client
	gateways *Gateways
	wake     chan struct{}

	mu     sync.Mutex
	leases *leases
	// cursor is the gateway after which the next repeats go.
	cursor gateway
	// awaited has the gateways that have not responded to their latest renewal, since the latest regular one.
	awaited map[gateway]*renewal
}

// startSession starts the renewals at a random phase, because a load process opens all its sessions at once.
func startSession(c *Client, id string) *session {
	g := c.gateways
	s := &session{client: c, gateways: g, wake: make(chan struct{}, 1), awaited: map[gateway]*renewal{}}
	s.leases = newLeases(id, g.cfg.TTL, g.now()+rand.N(g.cfg.TTL/3))
	go s.renewLeases()
	return s
}

// update calls f with the current time, and starts the calls that have become necessary. The clock is read under the
// mutex, so that the times are in the order of the updates.
func (s *session) update(f func(now time.Duration)) {
	s.mu.Lock()
	defer s.mu.Unlock()
	due := s.leases.due()
	f(s.gateways.now())
	if s.leases.due() < due {
		await.Notify(s.wake)
	}
	for _, a := range s.leases.unreleased {
		s.endLater(a)
	}
	s.leases.unreleased = nil
}

func (s *session) renewLeases() {
	timer := time.NewTimer(0)
	defer timer.Stop()
	for {
		select {
		case <-s.client.ctx.Done():
			return
		case <-s.wake:
		case <-timer.C:
		}
		s.update(func(now time.Duration) {
			s.startRenewals(now)
			timer.Reset(s.leases.due() - now)
		})
	}
}

// startRenewals repeats a late renewal, and then starts a regular renewal or a naming if one is due (H5).
func (s *session) startRenewals(now time.Duration) {
	preferred := s.gateways.first()
	var alternatives []gateway
	var lateness time.Duration
	if s.awaited[preferred] != nil {
		lateness = s.leases.ttl/9 + s.gateways.commonLatency()
	}
	repeat := s.leases.repeat(now, lateness)
	if repeat != nil {
		alternatives = s.gateways.alternatives(s.cursor, preferred, 1+repeat.postponed)
	}
	for _, gw := range alternatives {
		s.cursor = gw
		s.start(gw, repeat, true)
	}
	r := s.leases.renew(now)
	if r != nil && r.regular {
		clear(s.awaited)
		if s.leases.pendingSince == now { // no repeats are under way
			s.cursor = preferred
		}
	}
	// An only gateway may be a load balancer, where another connection reaches another gateway.
	if r == nil && (s.awaited[preferred] == nil || len(alternatives) == 0) {
		r = repeat
	}
	if r != nil {
		s.start(preferred, r, repeat != nil && len(alternatives) == 0)
	}
}

// start sends a renewal. isRepeat is set if it seeks another gateway than the preferred one.
func (s *session) start(gw gateway, r *renewal, isRepeat bool) {
	s.awaited[gw] = r
	go s.keepAlive(gw, r, isRepeat)
}

func (s *session) keepAlive(gw gateway, r *renewal, isRepeat bool) {
	resp, err := s.gateways.post(s.client.ctx, gw, "KeepAlive", r.encode(), 0)
	if err == nil && len(resp.RenewedTags)+len(resp.ChangedTags) > 0 {
		s.gateways.observeRenewal(r.sent, isRepeat)
	}
	s.update(func(now time.Duration) {
		if s.awaited[gw] == r {
			delete(s.awaited, gw)
		}
		if err != nil {
			s.leases.failed(err)
		} else if s.leases.renewed(r, resp, now) {
			s.gateways.prefer(gw)
		}
	})
}

func (s *session) request(a *acquire) lockRequest {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.leases.request(a)
}

// lock acquires a lock under one number.
func (s *session) lock(ctx context.Context, name string) (Grant, error) {
	s.mu.Lock()
	a := s.leases.begin(name)
	s.mu.Unlock()
	if err := s.poll(ctx, a); err != nil {
		s.update(func(time.Duration) { s.leases.abandon(a, err) })
		return Grant{}, err
	}
	return Grant{s, a}, nil
}

// poll repeats an acquire until it is a hold.
func (s *session) poll(ctx context.Context, a *acquire) error {
	ttl, queued := s.gateways.cfg.TTL, false
	body := func(attempt int) (any, time.Duration) {
		request, wait := s.request(a), acquireWait(ttl, queued && attempt == 0)
		request.Poll, request.WaitMS = true, wait.Milliseconds()
		return request, wait
	}
	for stale := 0; stale <= maxStaleGrants; {
		r := s.gateways.do(ctx, call{method: "Acquire", body: body})
		if r.err != nil {
			return r.err
		}
		if !r.Granted && !r.Queued {
			return errors.New("the acquire was neither granted nor queued")
		}
		var held bool
		s.update(func(now time.Duration) { held = s.leases.answer(a, r.response, r.sent, now) })
		if held {
			return nil
		}
		queued = r.Queued
		if r.Granted {
			await.Sleep(ctx, time.Duration(stale)*ttl/20) // the renewal of the tag needs time
			stale++
		}
	}
	return errors.New("every grant had less than a third of its lease left")
}

// end releases a hold, or cancels any other acquire (H9).
func (s *session) end(ctx context.Context, a *acquire) result {
	method := "Release"
	if a.token == 0 {
		method = "Cancel"
	}
	r := s.gateways.do(ctx, call{method: method, retryDenied: true, body: func(int) (any, time.Duration) {
		request := s.request(a)
		request.Token = a.token
		return request, 0
	}})
	if r.err != nil && ctx.Err() != nil {
		s.endLater(a)
		return r
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.leases.forget(a)
	return r
}

func (s *session) endLater(a *acquire) {
	s.client.cleanUp(func() { s.end(s.client.ctx, a) })
}

func (s *session) close(ctx context.Context) error {
	s.mu.Lock()
	request := s.leases.close()
	s.mu.Unlock()
	if request == nil {
		return nil
	}
	return s.gateways.do(ctx, call{method: "CloseSession", body: fixed(request)}).err
}

// Grant is a hold in the strict tier.
type Grant struct {
	session *session
	acquire *acquire
}

// Err returns nil while the lock is held. After a loss, the error matches mortise.ErrNotHeld.
func (g Grant) Err() (err error) {
	g.session.update(func(now time.Duration) { err = g.session.leases.check(g.acquire, now) })
	return err
}

// Release releases the lock, and continues in the background if ctx ends first. If the lock was lost, the error matches
// mortise.ErrNotHeld.
func (g Grant) Release(ctx context.Context) (err error) {
	s, a := g.session, g.acquire
	s.update(func(now time.Duration) {
		if err = s.leases.check(a, now); err == nil {
			s.leases.end(a, mortise.ErrReleased) // H10
		}
	})
	if err != nil {
		return err
	}
	return releaseError(a.name, s.end(ctx, a))
}

// releaseError reports a hold that had already ended as lost, unless another attempt may have released it.
func releaseError(name string, r result) error {
	switch {
	case !hasReason(r.err, reason.TokenNotCurrent, reason.SessionEnded):
		return r.err
	case r.repeated:
		return nil
	}
	return fmt.Errorf("%w: %s: %w", mortise.ErrNotHeld, name, r.err)
}
