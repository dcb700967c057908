package sim

import (
	"fmt"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
)

// maxActors is the number of actors. An actor is a client with a short TTL that runs no random workload and is
// scripted by the multi-step faults in fault_composite.go.
const maxActors = 6

// pickActors returns up to k random scripted clients (actors) that are running, connected and not reserved by
// another fault.
func (in *injector) pickActors(k int) []*Client {
	if in.w.workloadStopped {
		return nil // a late step of a fault must not open sessions during the shutdown
	}
	if len(in.actors) == 0 {
		for range maxActors {
			in.actors = append(in.actors, in.newActor())
		}
	}
	var free []*Client
	for i, c := range in.actors {
		if c.dead {
			c = in.newActor()
			in.actors[i] = c
		}
		if c.p.paused || c.reserved {
			continue
		}
		if c.Session == nil {
			c.Open(second * Time(1+in.w.rng.IntN(3)))
			continue // usable once it is open
		}
		if c.Session.isOpen() {
			free = append(free, c)
		}
	}
	in.w.rng.Shuffle(len(free), func(i, j int) { free[i], free[j] = free[j], free[i] })
	return free[:min(k, len(free))]
}

func (in *injector) newActor() *Client {
	c := in.w.AddClient()
	c.scripted = true
	c.Open(second * Time(1+in.w.rng.IntN(3)))
	return c
}

// freshName returns a lock name that has not been used before.
func (in *injector) freshName() string {
	in.freshNames++
	return freshName(in.freshNames)
}

func freshName(k int) string { return fmt.Sprint(freshPrefix, k) }

func exclusive(name string, wait Time) Request {
	return Request{Name: name, Mode: lockv1.Mode_MODE_EXCLUSIVE, Wait: wait}
}

// acquireAs makes client c acquire a lock and hold it for the given time. If the grant arrives during the
// fault phase, it calls f, which may be nil.
func (in *injector) acquireAs(c *Client, name string, hold Time, f func(*Grant)) *Grant {
	if c.dead || c.p.paused || c.Session == nil {
		return nil
	}
	g := c.Session.Acquire(exclusive(name, 60*second))
	g.onGranted = func(g *Grant) {
		c.p.later(hold, g.Release)
		if in.phase != nil && f != nil {
			f(g)
		}
	}
	return g
}

// withContendedLock makes one scripted client hold a fresh lock for six TTLs and another wait for it, and
// then calls f with the hold. It returns false if too few scripted clients are available.
func (in *injector) withContendedLock(f func(g *Grant)) bool {
	cs := in.pickActors(3)
	if len(cs) < 2 {
		return false
	}
	c, rival := cs[0], cs[1]
	if len(cs) > 2 && rival.Session.gateway() == c.Session.gateway() {
		rival = cs[2] // prefer a rival on a different gateway
	}
	name := in.freshName()
	ttl := c.Session.core.TTL()
	c.reserve(8*ttl + 10*second)
	in.acquireAs(c, name, 6*ttl, func(g *Grant) {
		in.acquireAs(rival, name, 200*ms, nil)
		in.w.after(100*ms+in.w.upTo(400*ms), func() {
			if in.phase != nil && g.State == Held && !c.p.paused {
				f(g)
			}
		})
	})
	return true
}

// reserve keeps other faults from scripting this client for the duration d.
func (c *Client) reserve(d Time) {
	c.reserved = true
	c.w.after(d, func() { c.reserved = false })
}
