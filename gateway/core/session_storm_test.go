package core

import (
	"fmt"
	"slices"
	"testing"
	"time"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/reason"
)

// TestSessionStorm uses sessions through three gateways while holds are released by token, registrations expire or go
// idle, sessions are closed and revoked, leaders change and nodes disconnect. Half of the seeds also migrate locks, and
// the gateways keep their first map. It checks that a renewal reports exactly the existing holds as renewed, that a
// close or revocation leaves no hold, that a revoked session gets no grant, and that a live one is not rejected.
func TestSessionStorm(t *testing.T) {
	for seed := range uint64(160) {
		if !t.Run(fmt.Sprint("seed=", seed), func(t *testing.T) { runSessionStorm(t, seed/2, seed%2 == 1) }) {
			return
		}
	}
}

type sessionStorm struct {
	t        *testing.T
	w        *sim
	gateways []*sim
	clients  []*unaryClient
}

func runSessionStorm(t *testing.T, seed uint64, moving bool) {
	w := newSim(seed, 4, 3)
	mv := w.enableMigrations()
	s := &sessionStorm{t: t, w: w, gateways: []*sim{w, w.newGateway(), w.newGateway()}}
	for _, g := range s.gateways {
		g.boot()
		s.clients = append(s.clients, g.openUnary(t))
	}
	for range 150 {
		if moving {
			for range w.rng.IntN(4) {
				mv.freeze([]string{s.randomName()}, w.shards[w.rng.IntN(4)])
			}
			mv.finish()
		}
		i := w.rng.IntN(len(s.clients))
		s.clients[i].w = s.randomGateway()
		s.act(i)
	}
	for _, c := range s.clients {
		c.w = s.randomGateway()
		s.renew(c, true)
		s.close(c)
	}
	w.checkEmpty(t)
	for _, g := range s.gateways {
		g.settle()
		g.checkNoLeaks(t)
	}
}

func (s *sessionStorm) randomName() string { return fmt.Sprint("n", s.w.rng.IntN(40)) }

// randomGateway returns a gateway that has caught up with the clocks of the others.
func (s *sessionStorm) randomGateway() *sim {
	g := s.gateways[s.w.rng.IntN(len(s.gateways))]
	for _, other := range s.gateways {
		g.run(other.now - g.now)
	}
	return g
}

func (s *sessionStorm) act(i int) {
	w, c := s.w, s.clients[i]
	sh, holds := w.shards[w.rng.IntN(4)], c.sortedHolds()
	switch kind := w.rng.IntN(20); {
	case kind < 8 || len(holds) == 0:
		s.acquire(c)
	case kind < 12:
		s.renew(c, true)
	case kind == 12:
		h := holds[w.rng.IntN(len(holds))]
		c.w.do(s.t, &lockv1.ReleaseRequest{Name: h.name, Token: h.token})
	case kind == 13:
		if h := holds[w.rng.IntN(len(holds))]; s.exists(c, h) {
			c.release(h)
		}
	case kind == 14:
		s.close(c)
		s.clients[i] = c.w.openUnary(s.t)
	case kind == 15:
		s.revoke(c)
		s.clients[i] = c.w.openUnary(s.t)
	case kind < 18:
		if r := sh.lookup(c.id); r != nil && len(r.holds()) > 0 {
			sh.end(r, lockv1.LostReason_LOST_REASON_EXPIRED)
		} else if r != nil {
			s.renew(c, true) // the idle timeout exceeds the TTL
			sh.end(r, endedIdle)
		}
	case kind == 18:
		w.elect(sh, uint64(w.rng.IntN(3)+1))
	default:
		n := c.w.nodes[w.rng.IntN(3)]
		c.w.down(n)
		s.renew(c, false)
		c.w.up(n)
		c.w.settleFor(300 * time.Millisecond)
	}
}

func (s *sessionStorm) exists(c *unaryClient, h *clientHold) bool {
	return slices.ContainsFunc(s.w.shards, func(sh *modelShard) bool { return sh.lookup(c.id).has(h.name, h.token) })
}

func (s *sessionStorm) acquire(c *unaryClient) {
	request := c.nextAcquire(s.randomName())
	r := success[lockv1.AcquireResponse](s.t, c.w.do(s.t, request))
	if !r.Granted {
		return
	}
	c.holds[c.seq] = &clientHold{c.seq, r.Token, request.Name, r.Tag}
	c.w = s.randomGateway()
	if again := success[lockv1.AcquireResponse](s.t, c.w.do(s.t, request)); again.Token != r.Token {
		s.t.Fatalf("the acquire got %v, and its retry %v", r, again)
	}
}

// renew checks the results of a renewal. If complete is set, every hold must have one.
func (s *sessionStorm) renew(c *unaryClient, complete bool) {
	n := len(c.holds)
	renewed, lost := c.renew()
	for i, h := range slices.Concat(renewed, lost) {
		if exists := s.exists(c, h); exists != (i < len(renewed)) {
			s.t.Fatalf("%+v: exists %v, but the renewal reported the opposite", *h, exists)
		}
	}
	if complete && len(renewed)+len(lost) != n {
		s.t.Fatalf("of %d holds, %d were renewed and %d lost", n, len(renewed), len(lost))
	}
}

func (s *sessionStorm) close(c *unaryClient) {
	request := &lockv1.CloseSessionRequest{SessionId: c.token}
	switch s.w.rng.IntN(3) {
	case 0:
		s.renew(c, true) // a hold can outlive the registration of its tag by at most a TTL
		request = c.closeByTag()
	case 1:
		for _, h := range c.sortedHolds() {
			request.Names = append(request.Names, h.name)
		}
	}
	success[lockv1.CloseSessionResponse](s.t, c.w.do(s.t, request))
	s.checkNoHolds(c)
}

func (s *sessionStorm) revoke(c *unaryClient) {
	if !slices.ContainsFunc(s.w.shards, func(sh *modelShard) bool { return sh.lookup(c.id) != nil }) {
		return
	}
	success[lockv1.RevokeSessionResponse](s.t, c.w.do(s.t, c.revocation()))
	s.checkNoHolds(c)
	c.w = s.randomGateway()
	s.renew(c, true)
	if a := c.w.do(s.t, c.nextAcquire(s.randomName())); reason.Of(a.Failure) != reason.SessionEnded {
		s.t.Fatalf("an acquire of a revoked session: got %v, want SESSION_ENDED", a)
	}
}

func (s *sessionStorm) checkNoHolds(c *unaryClient) {
	for _, h := range c.holds {
		if s.exists(c, h) {
			s.t.Fatalf("%+v has outlived its session", *h)
		}
	}
}
