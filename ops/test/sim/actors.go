package sim

import (
	"fmt"
	"slices"

	"github.com/mortise-lock/mortise/ops/test/history"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/sdk/core"
	"github.com/mortise-lock/mortise/shard"
)

// maxActors is the number of actors: clients with short TTLs that run no workload and are scripted by
// composite faults.

const maxActors = 6

// pickActors returns up to k random actors that are running, connected and not reserved by another fault.
func (w *World) pickActors(k int) []*Client {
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
		if c.p.paused || c.reserved {
			continue
		}
		if c.Session == nil {
			c.Open(second * Time(1+w.rng.IntN(3)))
			continue // usable once it has connected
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
	c.scripted = true
	c.Open(second * Time(1+w.rng.IntN(3)))
	return c
}

// freshName returns a lock name that has not been used before.
func (w *World) freshName() string {
	w.freshNames++
	return freshName(w.freshNames)
}

func freshName(k int) string { return fmt.Sprint(freshPrefix, k) }

func exclusive(name string, wait Time) core.Request {
	return core.Request{Name: name, Mode: lockv1.Mode_MODE_EXCLUSIVE, Wait: wait}
}

// acquireAs makes actor c acquire a lock and release it after hold. If the grant arrives during the fault
// phase, it calls f, which may be nil.
func (w *World) acquireAs(c *Client, name string, hold Time, f func(*Grant)) *Grant {
	if c.dead || c.p.paused || c.Session == nil {
		return nil
	}
	g := c.Session.Acquire(exclusive(name, 60*second))
	g.granted = func(g *Grant) {
		c.p.later(hold, g.Release)
		if w.phase != nil && f != nil {
			f(g)
		}
	}
	return g
}

// withContendedLock makes one actor hold a fresh lock for six TTLs and another wait for it, and then calls f
// with the hold. It returns false if too few actors are available.
func (w *World) withContendedLock(f func(g *Grant)) bool {
	cs := w.pickActors(3)
	if len(cs) < 2 {
		return false
	}
	c, rival := cs[0], cs[1]
	if len(cs) > 2 && rival.Session.cur.c.b == c.Session.cur.c.b {
		rival = cs[2] // prefer a rival on a different gateway
	}
	name := w.freshName()
	ttl := c.Session.core.TTL()
	c.reserve(8*ttl + 10*second)
	w.acquireAs(c, name, 6*ttl, func(g *Grant) {
		w.acquireAs(rival, name, 200*ms, nil)
		w.after(100*ms+w.upTo(400*ms), func() {
			if w.phase != nil && g.State == Held && !c.p.paused {
				f(g)
			}
		})
	})
	return true
}

// reserve excludes an actor from other composite faults for d.
func (c *Client) reserve(d Time) {
	c.reserved = true
	c.w.after(d, func() { c.reserved = false })
}

// isolateHolder partitions a holder, its gateway and its shard's leader from the rest. The deposed leader
// must not keep extending the holder's lease.
func (w *World) isolateHolder() bool {
	return w.withContendedLock(func(g *Grant) {
		c, l := g.s.c, w.leader(w.shardOf(g.Req.Name))
		if l == nil || g.s.cur == nil {
			return
		}
		gw := g.s.cur.c.b
		if gw.node >= 0 && gw != l.p && w.cfg.Nodes/w.cfg.Regions < 5 {
			return // the two nodes could form a quorum
		}
		w.undoAfter(2*second+w.upTo(3*g.s.core.TTL()), w.Cut(l.p.id, gw.id, c.p.id))
	})
}

// transferThenCrash attempts a leadership transfer while a paused holder's lease is nearly expired, lets the
// holder renew, and then crashes the leader. The next leader must not use the stale lease checkpoint.
func (w *World) transferThenCrash() bool {
	return w.withContendedLock(func(g *Grant) {
		c, id, ttl := g.s.c, w.shardOf(g.Req.Name), g.s.core.TTL()
		pause := ttl/2 + w.upTo(ttl*45/100)
		c.p.pause(false)
		w.undoAfter(pause, c.p.resume)
		w.after(pause-w.upTo(ttl/5), func() {
			if l := w.leader(id); l != nil && w.phase != nil {
				w.transfer(l, id, w.randomReplicaNode(id).id)
			}
		})
		w.after(pause+ttl/3+w.upTo(2*ttl), func() {
			if l := w.leader(id); l != nil && w.phase != nil {
				l.crash(false)
				w.undoAfter(second+w.upTo(2*second), l.restart)
			}
		})
	})
}

// inheritExpiry pauses a waiter across its grant until the leader proposes to expire it. The leader crashes
// after sending that entry, and the client resumes as soon as a new leader is elected. That leader must not
// acknowledge a renewal before it has applied the inherited expiry.
func (w *World) inheritExpiry() bool {
	cs := w.pickActors(3)
	if len(cs) < 3 {
		return false
	}
	holder, c, rival := cs[0], cs[1], cs[2]
	name, ttl := w.freshName(), c.Session.core.TTL()
	id := w.shardOf(name)
	c.reserve(3*ttl + 12*second)
	w.acquireAs(holder, name, 700*ms+w.upTo(ttl*8/10), func(*Grant) {
		w.acquireAs(c, name, second, nil)
		w.after(200*ms, func() { w.acquireAs(rival, name, 200*ms, nil) })
		w.after(500*ms, func() {
			if w.phase == nil || c.p.paused || c.dead {
				return
			}
			c.p.pause(false)
			r := w.undoAfter(ttl+6*second, c.p.resume)
			w.crashOnExpiry(id, ttl+6*second, func() {
				w.whenElected(id, w.now+4*second, r.run)
			})
		})
	})
	return true
}

// crashOnExpiry waits up to d for the shard's leader to send an expiry entry. It then crashes that leader,
// slows all disks to delay the commit, and calls f.
func (w *World) crashOnExpiry(id shard.ID, d Time, f func()) {
	for _, n := range w.nodes {
		n.onExpire = func(of shard.ID) bool {
			if of != id {
				return false
			}
			for _, o := range w.nodes {
				o.onExpire = nil
				d := 50*ms + w.upTo(300*ms)
				o.disk.extra += d
				w.undoAfter(4*second, func() { o.disk.extra = max(0, o.disk.extra-d) })
			}
			n.crash(false)
			w.undoAfter(3*second, n.restart)
			f()
			return true
		}
	}
	w.undoAfter(d, func() {
		for _, n := range w.nodes {
			n.onExpire = nil
		}
	})
}

// lateAcquire delays an acquire between gateway and leader while the client cancels it through another
// gateway. A second actor describes the lock to check that the delayed request creates no hold.
func (w *World) lateAcquire() bool {
	cs := w.pickActors(2)
	if len(cs) < 2 || len(cs[0].gws) < 2 {
		return false
	}
	c, other := cs[0], cs[1]
	d := second + w.upTo(4*second)
	name := w.freshName()
	c.reserve(d + 20*second)
	if w.rng.IntN(3) == 0 {
		w.lateUnaryAcquire(c, name, d)
	} else {
		w.lateStreamAcquire(c, name, d)
	}
	for _, at := range []Time{d + w.upTo(second), d + second + w.upTo(3*second)} {
		w.after(at, func() {
			if !other.dead && !other.p.paused && w.phase != nil {
				other.Describe(name)
			}
		})
	}
	return true
}

// delayToNodes adds a latency of d to the frames that p sends to other nodes during the next window.
func (w *World) delayToNodes(p *proc, d, window Time) {
	for _, n := range w.nodes {
		if n.p != p {
			w.net.slow[p.id][n.p.id] += d
			w.undoAfter(window, func() { w.net.slow[p.id][n.p.id] -= d })
		}
	}
}

func (w *World) lateStreamAcquire(c *Client, name string, d Time) {
	// Hold another lock in the shard first. That registers the session and pins its first incomplete seq,
	// which would otherwise suffice to reject the late acquire.
	first := c.Session.Acquire(exclusive(w.neighbour(name), 0))
	first.granted = func(g *Grant) {
		s := g.s
		c.p.later(d+10*second, g.Release)
		if s.cur == nil || s.closed || w.phase == nil {
			return
		}
		st := s.cur
		transit := 5*ms + w.cfg.Latency + w.cfg.Jitter + w.cfg.StepTime + w.upTo(20*ms)
		w.delayToNodes(st.c.b, d, transit+50*ms)
		g2 := s.Acquire(exclusive(name, []Time{0, 60 * second}[w.rng.IntN(2)]))
		c.p.later(transit, func() {
			if s.cur == st {
				st.c.abort()
				g2.Cancel()
			}
		})
	}
}

func (w *World) lateUnaryAcquire(c *Client, name string, d Time) {
	u := c.unarySession
	if u == nil || u.id == "" || !u.live() {
		if u == nil {
			c.openUnary(20 * second)
		}
		return
	}
	kept := u.acquire(exclusive(w.neighbour(name), 0), true)
	kept.granted = func(k *unaryHold) {
		c.p.later(d+10*second, k.release)
		if w.phase == nil {
			return
		}
		transit := 5*ms + w.cfg.Latency + w.cfg.Jitter + w.cfg.StepTime + w.upTo(20*ms)
		w.delayToNodes(u.gateway().p, d, transit+50*ms)
		h := u.acquire(exclusive(name, 0), true)
		h.granted = func(h *unaryHold) { h.release() }
		c.p.later(transit, func() {
			if slices.Contains(u.holds, h) && h.token == 0 && u.live() { // no response yet
				h.done = true
				u.gw++
				h.finish(history.OutcomeUnknown)
				u.drop(h)
				h.cancel(0)
			}
		})
	}
}
