package core

import (
	"fmt"
	"math/rand/v2"
	"testing"
	"time"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/reason"
)

// stormSession is what a naive observer knows of a session: what was granted,
// and what the test itself did to it.
type stormSession struct {
	id      string
	over    bool
	asked   map[uint64]string // names by request id
	granted map[uint64]string // holds by request id
	held    map[string]bool
	lost    map[string]bool   // holds taken away
	told    []map[string]bool // by gateway: losses told
	order   []uint64          // keys of asked
	kept    []Time            // by gateway: when it was last kept alive there
	expired map[uint32]bool   // shards where a registration expired
}

// TestHomeStorm uses sessions through three gateways in turn, while
// registrations expire and leave, sessions are closed and revoked, leaders move
// and gateways lose nodes. A naive observer checks that what has ended stays
// ended, that what lives is not called ended, that a request id is granted once,
// that KeepAlive renews what is held and tells what was lost. Half of the time names
// move between the shards all the while.
func TestHomeStorm(t *testing.T) {
	for seed := range uint64(160) {
		if !t.Run(fmt.Sprint("seed=", seed), func(t *testing.T) { homeStorm(t, seed/2, seed%2 == 1) }) {
			return
		}
	}
}

func homeStorm(t *testing.T, seed uint64, moving bool) {
	rng := rand.New(rand.NewPCG(seed, 99))
	w := newSim(seed, 4, 3)
	mv := w.movable()
	w.boot()
	gs := []*sim{w, w.second(), w.second()}
	for _, g := range gs[1:] {
		g.boot()
	}
	next := CallID(0)
	call := func(k int, req any) Answer {
		g := gs[k]
		for _, x := range gs {
			x.now = max(x.now, w.now)
		}
		next++
		a := g.call(t, next, req)
		w.now = max(w.now, g.now)
		return a
	}
	var ss []*stormSession
	open := func() {
		next++
		a := call(rng.IntN(3), &lockv1.OpenSessionRequest{Client: fmt.Sprint("c", next)})
		ss = append(ss, &stormSession{id: a.Response.(*lockv1.OpenSessionResponse).SessionId, asked: map[uint64]string{}, granted: map[uint64]string{},
			held: map[string]bool{}, lost: map[string]bool{}, told: []map[string]bool{{}, {}, {}}, kept: make([]Time, 3), expired: map[uint32]bool{}})
	}
	shardOf := func(name string) *mshard { return w.shards[mv.at(name)-1] }
	rid := uint64(0)
	acquire := func(s *stormSession, k int) {
		var r uint64
		name := fmt.Sprint("n", rng.IntN(40))
		if rng.IntN(4) == 0 && len(s.asked) > 0 { // the same again
			r = s.order[rng.IntN(len(s.order))]
			name = s.asked[r]
		} else {
			rid++
			r = rid
			s.order = append(s.order, r)
		}
		s.asked[r] = name
		a := call(k, &lockv1.AcquireRequest{SessionId: s.id, Name: name, RequestId: hexID(r)})
		resp, _ := a.Response.(*lockv1.AcquireResponse)
		sh := shardOf(name)
		switch {
		// A registration that outlives an expired home may still answer "busy".
		case s.over && resp != nil && (resp.Granted || len(s.expired) == 0):
			t.Fatalf("an acquire of a session that has ended: %v", a)
		case resp.GetGranted():
			hold := holdKey(name, resp.Token)
			// That a registration has expired stays with its shard: after its name moved,
			// the same request may be granted anew, and is told so.
			if old := s.granted[r]; old != "" && (old != hold || !s.held[old]) && !(moving && s.lost[old]) {
				t.Fatalf("request %d was granted as %s, and now as %s (held: %v)", r, old, hold, s.held[old])
			}
			s.granted[r], s.held[hold] = hold, true
		// Gateways have the first map all the time, and ask their way through shards
		// where the name was, which may reject the session.
		case !s.over && !s.expired[sh.id] && (!moving || len(s.expired) == 0) && reason.Of(a.Failure) == reason.SessionEnded:
			t.Fatalf("gateway %d: an acquire in shard %d of a live session: %v", k, sh.id, a.Failure)
		}
	}
	keepAlive := func(s *stormSession, k int) {
		a := call(k, &lockv1.KeepAliveRequest{SessionId: s.id})
		resp, _ := a.Response.(*lockv1.KeepAliveResponse)
		if s.over {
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
		news := false
		for _, l := range resp.Lost {
			hold := holdKey(l.Name, l.Token)
			if s.held[hold] || !s.lost[hold] {
				t.Fatalf("%v is told as lost, and is held", l)
			}
			news = news || !s.told[k][hold]
			s.told[k][hold] = true
		}
		// A gateway that did not hear of a session for a minute has forgotten what
		// it told, and tells it once more.
		forgot := w.now-s.kept[k] > time.Minute
		s.kept[k] = w.now
		if news == resp.Renewed && !forgot {
			t.Fatalf("gateway %d: news of losses %v: %v", k, news, resp)
		}
		if resp.LeaseForMs == 0 {
			t.Fatalf("a live session: %v", resp)
		}
	}
	end := func(s *stormSession, why lockv1.LostReason, fits func(*mshard, *mreg) bool) {
		id, _ := plainSessions{}.Verify(s.id)
		for _, sh := range w.shards {
			for _, r := range sh.regs {
				if r.live && r.sess == id.Session && fits(sh, r) {
					sh.end(r, why)
					s.over = s.over || r.links != nil
					for _, l := range r.lost {
						delete(s.held, holdKey(l.Name, l.Token))
						s.lost[holdKey(l.Name, l.Token)] = true
					}
					if why == lockv1.LostReason_LOST_REASON_EXPIRED {
						s.expired[sh.id] = true
					}
				}
			}
			w.news(sh)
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
					continue // not known to operators
				}
				id, _ := plainSessions{}.Verify(s.id)
				err = call(k, &lockv1.RevokeSessionRequest{Id: fmt.Sprintf("%x", id.Session[:]), Reason: "test"}).Failure
			}
			s.over = s.over || err == nil
		case 10: // one shard, or all, got no renewal
			one := rng.IntN(2) == 0
			which := uint32(rng.IntN(4) + 1)
			w.now += 10 * time.Millisecond
			end(s, lockv1.LostReason_LOST_REASON_EXPIRED, func(sh *mshard, _ *mreg) bool { return !one || sh.id == which })
		case 11: // what is empty leaves; the session goes on
			w.now += 10 * time.Millisecond
			end(s, lockv1.LostReason_LOST_REASON_IDLE, func(_ *mshard, r *mreg) bool {
				for _, o := range r.out {
					if o.state != 3 {
						return false
					}
				}
				return r.links == nil
			})
			keepAlive(s, k)
		case 12:
			w.lead(w.shards[rng.IntN(4)], uint64(rng.IntN(3)+1))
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
	// What was lost is told in the end.
	for _, s := range ss {
		for k := range gs {
			w.now += 11 * ttlOf(s)
			for _, g := range gs {
				g.now = w.now
				g.boot()
			}
			if s.over || live(s) == 0 {
				continue // or unused for longer than a TTL
			}
			keepAlive(s, k)
			for hold := range s.lost {
				if !s.told[0][hold] && !s.told[1][hold] && !s.told[2][hold] && !moving { // what came to that shard since may have taken the place of that end
					t.Errorf("no gateway told the loss of %s", hold)
				}
			}
		}
	}
}

// holdKey names a hold: tokens are unique per shard.
func holdKey(name string, token uint64) string { return fmt.Sprint(name, " ", token) }

func ttlOf(s *stormSession) time.Duration {
	id, _ := plainSessions{}.Verify(s.id)
	return id.TTL
}
