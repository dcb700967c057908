package sim

import (
	"fmt"
	"slices"

	"github.com/mortise-lock/mortise/ops/test/history"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/sdk/core"
	"github.com/mortise-lock/mortise/shard"
)

// Composite faults need clients that do just what the fault wants: these have
// short leases, and take locks of their own.

const maxActors = 6

// cast returns some actors that are at hand, each with a live session; fewer if
// the storm has them.
func (w *World) cast(k int) []*Client {
	if len(w.actors) == 0 {
		for range maxActors {
			w.actors = append(w.actors, w.newActor())
		}
	}
	var free []*Client
	for i, c := range w.actors {
		if c.dead {
			c = w.newActor()
			w.actors[i] = c
		}
		if c.p.paused || c.playing {
			continue
		}
		if c.Session == nil {
			c.Open(second * Time(1+w.rng.IntN(3)))
			continue // the next time
		}
		if c.Session.cur != nil {
			free = append(free, c)
		}
	}
	w.rng.Shuffle(len(free), func(i, j int) { free[i], free[j] = free[j], free[i] })
	return free[:min(k, len(free))]
}

func (w *World) newActor() *Client {
	c := w.AddClient()
	c.quiet = true
	c.Open(second * Time(1+w.rng.IntN(3)))
	return c
}

// freshName is one that nobody else uses.
func (w *World) freshName() string {
	w.fresh++
	return freshName(w.fresh)
}

func freshName(k int) string { return fmt.Sprint(freshPrefix, k) }

func exclusive(name string, wait Time) core.Request {
	return core.Request{Name: name, Mode: lockv1.Mode_MODE_EXCLUSIVE, Wait: wait}
}

// ask lets an actor acquire; then it calls f if it was granted while the storm
// goes on, and gives the lock back after hold.
func (w *World) ask(c *Client, name string, hold Time, f func(*Grant)) *Grant {
	if c.dead || c.p.paused || c.Session == nil {
		return nil
	}
	g := c.Session.Acquire(exclusive(name, 60*second))
	g.granted = func(g *Grant) {
		c.p.later(hold, g.Release)
		if w.storm != nil && f != nil {
			f(g)
		}
	}
	return g
}

// contended lets one actor hold a fresh lock for long and another wait for it;
// then f runs. False if there are no actors.
func (w *World) contended(f func(g *Grant)) bool {
	cs := w.cast(3)
	if len(cs) < 2 {
		return false
	}
	c, rival := cs[0], cs[1]
	if len(cs) > 2 && rival.Session.cur.c.b == c.Session.cur.c.b {
		rival = cs[2] // rather one at another gateway
	}
	name := w.freshName()
	ttl := c.Session.core.TTL()
	c.play(8*ttl + 10*second)
	w.ask(c, name, 6*ttl, func(g *Grant) {
		w.ask(rival, name, 200*ms, nil)
		w.after(100*ms+w.upTo(400*ms), func() {
			if w.storm != nil && g.State == Held && !c.p.paused {
				f(g)
			}
		})
	})
	return true
}

// play keeps an actor out of other composite faults for a while.
func (c *Client) play(d Time) {
	c.playing = true
	c.w.after(d, func() { c.playing = false })
}

// stranded cuts a holder off together with its gateway and the leader that its
// lease depends on: they may believe in each other only for so long.
func (w *World) stranded() bool {
	return w.contended(func(g *Grant) {
		c, l := g.s.c, w.leader(w.shardOf(g.Req.Name))
		if l == nil || g.s.cur == nil {
			return
		}
		gw := g.s.cur.c.b
		if gw.node >= 0 && gw != l.p && w.cfg.Nodes/w.cfg.Regions < 5 {
			return // that would be a majority
		}
		w.stay(2*second+w.upTo(3*g.s.core.TTL()), w.Cut(l.p.id, gw.id, c.p.id))
	})
}

// twoChanges hands leadership over while a holder has nearly run out of its
// lease; it recovers, and the next leader comes by force. Or the handover fails.
func (w *World) twoChanges() bool {
	return w.contended(func(g *Grant) {
		c, id, ttl := g.s.c, w.shardOf(g.Req.Name), g.s.core.TTL()
		pause := ttl/2 + w.upTo(ttl*45/100)
		c.p.pause(false)
		w.stay(pause, c.p.resume)
		w.after(pause-w.upTo(ttl/5), func() {
			if l := w.leader(id); l != nil && w.storm != nil {
				w.transfer(l, id, w.someHost(id).id)
			}
		})
		w.after(pause+ttl/3+w.upTo(2*ttl), func() {
			if l := w.leader(id); l != nil && w.storm != nil {
				l.crash(false)
				w.stay(second+w.upTo(2*second), l.restart)
			}
		})
	})
}

// inherited has a waiter stand still while it is granted its lock, until the
// leader proposes that its session expires. That leader dies when the proposal
// has left it, and the client goes on when the next one is elected and has not
// come to know everything yet.
func (w *World) inherited() bool {
	cs := w.cast(3)
	if len(cs) < 3 {
		return false
	}
	holder, c, rival := cs[0], cs[1], cs[2]
	name, ttl := w.freshName(), c.Session.core.TTL()
	id := w.shardOf(name)
	c.play(3*ttl + 12*second)
	w.ask(holder, name, 700*ms+w.upTo(ttl*8/10), func(*Grant) {
		w.ask(c, name, second, nil)
		w.after(200*ms, func() { w.ask(rival, name, 200*ms, nil) })
		w.after(500*ms, func() {
			if w.storm == nil || c.p.paused || c.dead {
				return
			}
			c.p.pause(false)
			r := w.stay(ttl+6*second, c.p.resume)
			w.whenExpiring(id, ttl+6*second, func() {
				w.whenElected(id, w.now+4*second, r.run)
			})
		})
	})
	return true
}

// whenExpiring runs f when a leader of the shard has proposed to expire somebody
// and died of it, if that is within d.
func (w *World) whenExpiring(id shard.ID, d Time, f func()) {
	for _, n := range w.nodes {
		n.onExpire = func(of shard.ID) bool {
			if of != id {
				return false
			}
			for _, o := range w.nodes {
				o.onExpire = nil
				d := 50*ms + w.upTo(300*ms)
				o.disk.extra += d
				w.stay(4*second, func() { o.disk.extra = max(0, o.disk.extra-d) })
			}
			n.crash(false)
			w.stay(3*second, n.restart)
			f()
			return true
		}
	}
	w.stay(d, func() {
		for _, n := range w.nodes {
			n.onExpire = nil
		}
	})
}

// lateCommand holds an acquire up between its gateway and the leader, lets its
// client go to another gateway, and withdraws the acquire there. Somebody looks
// whether it comes to something when it arrives.
func (w *World) lateCommand() bool {
	cs := w.cast(2)
	if len(cs) < 2 || len(cs[0].gws) < 2 {
		return false
	}
	c, other := cs[0], cs[1]
	d := second + w.upTo(4*second)
	name := w.freshName()
	c.play(d + 20*second)
	if w.rng.IntN(3) == 0 {
		w.lateUnary(c, name, d)
	} else {
		w.lateStream(c, name, d)
	}
	for _, at := range []Time{d + w.upTo(second), d + second + w.upTo(3*second)} {
		w.after(at, func() {
			if !other.dead && !other.p.paused && w.storm != nil {
				other.Describe(name)
			}
		})
	}
	return true
}

// slowDown makes what leaves a process for the nodes take longer, for a moment.
func (w *World) slowDown(p *proc, d, moment Time) {
	for _, n := range w.nodes {
		if n.p != p {
			w.net.slow[p.id][n.p.id] += d
			w.stay(moment, func() { w.net.slow[p.id][n.p.id] -= d })
		}
	}
}

func (w *World) lateStream(c *Client, name string, d Time) {
	// The session has to be known to the shard already, and what it did first
	// may not be over, or numbers alone would show that the late one is old.
	first := c.Session.Acquire(exclusive(w.neighbour(name), 0))
	first.granted = func(g *Grant) {
		s := g.s
		c.p.later(d+10*second, g.Release)
		if s.cur == nil || s.over || w.storm == nil {
			return
		}
		st := s.cur
		way := 5*ms + w.cfg.Latency + w.cfg.Jitter + w.cfg.StepTime + w.upTo(20*ms)
		w.slowDown(st.c.b, d, way+50*ms)
		g2 := s.Acquire(exclusive(name, []Time{0, 60 * second}[w.rng.IntN(2)]))
		c.p.later(way, func() {
			if s.cur == st {
				st.c.timeOut()
				g2.Cancel()
			}
		})
	}
}

func (w *World) lateUnary(c *Client, name string, d Time) {
	u := c.un
	if u == nil || u.id == "" || !u.live() {
		if u == nil {
			c.openUnary(20 * second)
		}
		return
	}
	kept := u.acquire(exclusive(w.neighbour(name), 0), true)
	kept.granted = func(k *unaryHold) {
		c.p.later(d+10*second, k.release)
		if w.storm == nil {
			return
		}
		way := 5*ms + w.cfg.Latency + w.cfg.Jitter + w.cfg.StepTime + w.upTo(20*ms)
		w.slowDown(u.gateway().p, d, way+50*ms)
		h := u.acquire(exclusive(name, 0), true)
		h.granted = func(h *unaryHold) { h.release() }
		c.p.later(way, func() {
			if slices.Contains(u.holds, h) && h.token == 0 && u.live() { // no answer yet
				h.over = true
				u.gw++
				h.finish(history.OutcomeUnknown)
				u.drop(h)
				h.cancel(0)
			}
		})
	}
}
