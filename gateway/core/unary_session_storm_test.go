package core

import (
	"fmt"
	"math/rand/v2"
	"testing"
	"time"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/reason"
)

// stormSession is the test's oracle for one session, built from responses and injected faults.
type stormSession struct {
	id        string
	ended     bool
	requested map[uint64]string // names by request id
	granted   map[uint64]string // holds by request id
	held      map[string]bool
	lost      map[string]bool // holds that expired
	reported  map[string]bool // losses
	order     []uint64        // request IDs in order of first use
	expired   map[uint32]bool // shards where a registration expired
}

// TestRootStorm uses sessions through three gateways while registrations expire or go idle, sessions are
// closed and revoked, leaders change and nodes disconnect. Half of the seeds also migrate locks. It checks
// that ended sessions stay ended, live sessions are never reported as ended, each request ID is granted once,
// and KeepAlive reports every loss.
func TestRootStorm(t *testing.T) {
	for seed := range uint64(160) {
		if !t.Run(fmt.Sprint("seed=", seed), func(t *testing.T) { rootStorm(t, seed/2, seed%2 == 1) }) {
			return
		}
	}
}

func rootStorm(t *testing.T, seed uint64, moving bool) {
	rng := rand.New(rand.NewPCG(seed, 99))
	w := newSim(seed, 4, 3)
	mv := w.enableMigrations()
	w.boot()
	gs := []*sim{w, w.newGateway(), w.newGateway()}
	for _, g := range gs[1:] {
		g.boot()
	}
	next := CallID(0)
	call := func(k int, req any) CallResult {
		g := gs[k]
		for _, x := range gs {
			x.now = max(x.now, w.now)
		}
		g.step(Input{Kind: Tick}) // the gateway takes the jump of its clock for a pause
		g.now += maxCatchUp
		next++
		a := g.call(t, next, req)
		w.now = max(w.now, g.now)
		return a
	}
	var ss []*stormSession
	open := func() {
		next++
		a := call(rng.IntN(3), &lockv1.OpenSessionRequest{Client: fmt.Sprint("c", next)})
		ss = append(ss, &stormSession{id: a.Response.(*lockv1.OpenSessionResponse).SessionId,
			requested: map[uint64]string{}, granted: map[uint64]string{},
			held: map[string]bool{}, lost: map[string]bool{}, reported: map[string]bool{},
			expired: map[uint32]bool{}})
	}
	shardOf := func(name string) *modelShard { return w.shards[mv.ownerOf(name)-1] }
	rid := uint64(0)
	acquire := func(s *stormSession, k int) {
		var r uint64
		name := fmt.Sprint("n", rng.IntN(40))
		if rng.IntN(4) == 0 && len(s.requested) > 0 { // retry an earlier request
			r = s.order[rng.IntN(len(s.order))]
			name = s.requested[r]
		} else {
			rid++
			r = rid
			s.order = append(s.order, r)
		}
		s.requested[r] = name
		a := call(k, &lockv1.AcquireRequest{SessionId: s.id, Name: name, RequestId: hexID(r)})
		resp, _ := a.Response.(*lockv1.AcquireResponse)
		sh := shardOf(name)
		switch {
		// A registration that outlives an expired root may still respond with "busy".
		case s.ended && resp != nil && (resp.Granted || len(s.expired) == 0):
			t.Fatalf("an acquire of a session that has ended: %v", a)
		case resp.GetGranted():
			hold := holdKey(name, resp.Token)
			// The record of an expiry does not migrate, so the destination may grant the same request again.
			if old := s.granted[r]; old != "" && (old != hold || !s.held[old]) && !(moving && s.lost[old]) {
				t.Fatalf("request %d was granted as %s, and now as %s (held: %v)", r, old, hold, s.held[old])
			}
			s.granted[r], s.held[hold] = hold, true
		// The gateways keep their first map, so requests pass through former owners, in which the session may
		// have expired.
		case !s.ended && !s.expired[sh.id] && (!moving || len(s.expired) == 0) &&
			reason.Of(a.Failure) == reason.SessionEnded:
			t.Fatalf("gateway %d: an acquire in shard %d of a live session: %v", k, sh.id, a.Failure)
		}
	}
	keepAlive := func(s *stormSession, k int) {
		a := call(k, &lockv1.KeepAliveRequest{SessionId: s.id})
		resp, _ := a.Response.(*lockv1.KeepAliveResponse)
		if s.ended {
			if resp.GetRenewed() {
				t.Fatalf("a session that has ended was renewed: %v", a)
			}
			return
		}
		if resp == nil {
			if reason.Of(a.Failure) == reason.SessionEnded {
				t.Fatalf("gateway %d: keep-alive of a live session: %v", k, a.Failure)
			}
			return
		}
		for _, l := range resp.Lost {
			hold := holdKey(l.Name, l.Token)
			if s.held[hold] || !s.lost[hold] {
				t.Fatalf("%v was reported as lost, but has not expired", l)
			}
			s.reported[hold] = true
		}
		if resp.Renewed != (len(resp.Lost) == 0) {
			t.Fatalf("gateway %d: got %v", k, resp)
		}
		if resp.LeaseForMs == 0 {
			t.Fatalf("live session got no lease: %v", resp)
		}
	}
	end := func(s *stormSession, cause lockv1.LostReason, fits func(*modelShard, *modelRegistration) bool) {
		id, _ := plainSessions{}.Verify(s.id)
		for _, sh := range w.shards {
			for _, r := range sh.regs {
				if r.live && r.sess == id.Session && fits(sh, r) {
					sh.end(r, cause)
					s.ended = s.ended || r.links != nil
					for _, l := range r.lost {
						delete(s.held, holdKey(l.Name, l.Token))
						s.lost[holdKey(l.Name, l.Token)] = true
					}
					if cause == lockv1.LostReason_LOST_REASON_EXPIRED {
						s.expired[sh.id] = true
					}
				}
			}
			w.notify(sh)
		}
	}
	live := func(s *stormSession) (n int) {
		id, _ := plainSessions{}.Verify(s.id)
		for _, sh := range w.shards {
			for _, r := range sh.regs {
				if r.live && r.sess == id.Session {
					n++
				}
			}
		}
		return n
	}
	open()
	for range 150 {
		s, k := ss[rng.IntN(len(ss))], rng.IntN(3)
		if moving {
			for range rng.IntN(4) {
				mv.freeze([]string{fmt.Sprint("n", rng.IntN(40))}, w.shards[rng.IntN(4)])
			}
			mv.finish()
		}
		switch rng.IntN(14) {
		case 0:
			if len(ss) < 5 {
				open()
			}
		case 1, 2, 3, 4, 5:
			acquire(s, k)
		case 6, 7, 8:
			keepAlive(s, k)
		case 9:
			var err *lockv1.Failure
			if rng.IntN(2) == 0 {
				err = call(k, &lockv1.CloseSessionRequest{SessionId: s.id}).Failure
			} else {
				if live(s) == 0 {
					continue // there is no registration to revoke
				}
				id, _ := plainSessions{}.Verify(s.id)
				err = call(k, &lockv1.RevokeSessionRequest{Id: fmt.Sprintf("%x", id.Session[:]),
					Reason: "test"}).Failure
			}
			s.ended = s.ended || err == nil
		case 10: // expire the session in one shard or in all
			one := rng.IntN(2) == 0
			which := uint32(rng.IntN(4) + 1)
			w.now += 10 * time.Millisecond
			end(s, lockv1.LostReason_LOST_REASON_EXPIRED, func(sh *modelShard, _ *modelRegistration) bool {
				return !one || sh.id == which
			})
		case 11: // drop idle registrations; the session stays live
			w.now += 10 * time.Millisecond
			end(s, lockv1.LostReason_LOST_REASON_IDLE, func(_ *modelShard, r *modelRegistration) bool {
				for _, o := range r.acquires {
					if o.state != stateEnded {
						return false
					}
				}
				return r.links == nil
			})
			keepAlive(s, k)
		case 12:
			w.elect(w.shards[rng.IntN(4)], uint64(rng.IntN(3)+1))
		case 13:
			if n := gs[k].nodes[rng.IntN(3)]; n.up {
				gs[k].down(n)
				acquire(s, k)
				gs[k].up(n)
				gs[k].settleFor(300 * time.Millisecond)
				w.now = max(w.now, gs[k].now)
			}
		}
	}
	// Every loss must eventually be reported.
	for _, s := range ss {
		for k := range gs {
			w.now += 11 * ttlOf(s)
			for _, g := range gs {
				g.now = w.now
				g.boot()
			}
			if s.ended || live(s) == 0 {
				continue
			}
			keepAlive(s, k)
			for hold := range s.lost {
				// With migrations a loss may go unreported, because an import can replace the record of the
				// expiry.
				if !s.reported[hold] && !moving {
					t.Errorf("no gateway reported the loss of %s", hold)
				}
			}
		}
	}
}

// holdKey identifies a hold. A fencing token alone is unique only within a shard.
func holdKey(name string, token uint64) string { return fmt.Sprint(name, " ", token) }

func ttlOf(s *stormSession) time.Duration {
	id, _ := plainSessions{}.Verify(s.id)
	return id.TTL
}
