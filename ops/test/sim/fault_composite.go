package sim

import (
	"slices"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/node/worker"
	"github.com/mortise-lock/mortise/ops/test/history"
	"github.com/mortise-lock/mortise/placement"
	"github.com/mortise-lock/mortise/shard"
)

// Composite faults script sequences of events that independent random faults rarely produce.

// leaderChangeAtExpiry pauses a client for about one TTL, and transfers or crashes leaders around the time
// that it resumes.
func (in *injector) leaderChangeAtExpiry(faultArgs) bool {
	w := in.w
	if len(w.Clients) == 0 {
		return false
	}
	c := pick(w, w.Clients)
	if c.p.paused || !c.p.up || c.Session == nil {
		return false
	}
	ttl := c.Session.core.TTL()
	c.p.pause(false)
	pause := ttl/2 + w.upTo(ttl*6/10)
	in.undoAfter(pause, c.p.resume)
	for _, id := range w.lockShards() {
		w.after(pause-ttl/10+w.upTo(ttl*2/10), func() {
			if in.phase == nil {
				return
			}
			l := w.leader(id)
			if l == nil || w.rng.IntN(2) == 0 {
				return
			}
			if w.rng.IntN(2) == 0 {
				w.transfer(l, id, in.randomReplicaNode(id).id)
				return
			}
			l.crash(false)
			in.undoAfter(ms+w.upTo(2*second), l.restart)
		})
	}
	return true
}

// crashSwingVoter partitions all nodes except one leader into two halves, so that this node's vote decides
// elections. It crashes the node to force an election, and again right after it votes. A vote that was not
// persisted could then elect two leaders in one term.
func (in *injector) crashSwingVoter(faultArgs) bool {
	w := in.w
	l := w.leader(pick(w, w.allShards()))
	if l == nil || in.lostNodes() > 0 {
		return false
	}
	var others []*node
	for _, n := range w.nodes {
		if n != l {
			others = append(others, n)
		}
	}
	w.rng.Shuffle(len(others), func(i, j int) { others[i], others[j] = others[j], others[i] })
	half := len(others) / 2
	cut := func(delta int16) {
		for _, a := range others[:half] {
			for _, b := range others[half:] {
				w.net.cutOneWay(a.p.id, b.p.id, delta)
				w.net.cutOneWay(b.p.id, a.p.id, delta)
			}
		}
	}
	cut(1)
	in.undoAfter(2*second+w.upTo(4*second), func() { cut(-1) })
	l.crash(false)
	in.undoAfter(10*ms+w.upTo(500*ms), func() {
		l.restart()
		l.crashAfterVotes = 1 + w.rng.IntN(2*len(w.lockShards()))
	})
	return true
}

// whenElected calls f as soon as a running node leads the shard, or at the deadline.
func (in *injector) whenElected(id shard.ID, deadline Time, f func()) {
	elected := in.w.now >= deadline
	for _, n := range in.w.nodes {
		if n.running() {
			st, ok := n.loopOf(id).w.Status(id)
			elected = elected || ok && st.Role == "LEADER"
		}
	}
	if elected {
		f()
		return
	}
	in.w.after(5*ms, func() { in.whenElected(id, deadline, f) })
}

// findExpiry returns the shard of the first Expire command in the entries of msgs.
func findExpiry(msgs []worker.RaftMessage) (shard.ID, bool) {
	for i := range msgs {
		for _, e := range msgs[i].Msg.GetEntries() {
			if msgs[i].Shard == 0 || len(e.GetData()) == 0 {
				continue
			}
			b, err := shard.DecodeBatch(e.GetData())
			if err != nil {
				continue
			}
			for k := range b.Commands {
				if b.Commands[k].Kind == shard.KindExpire {
					return msgs[i].Shard, true
				}
			}
		}
	}
	return 0, false
}

// expireMigratedWaiter migrates a lock for which a client waits, drops the destination's responses to the
// source, and pauses the client. Its registration expires at the source, but its wait survives at the destination.
func (in *injector) expireMigratedWaiter(faultArgs) bool {
	w := in.w
	cs, m := in.pickActors(2), w.maps.newest
	if len(cs) < 2 {
		return false
	}
	holder, c, name := cs[0], cs[1], in.freshName()
	from := placement.ShardByID(m, uint32(w.shardOf(name)))
	var others []*placementv1.Shard
	for _, s := range m.Shards[1:] {
		if s.Id != from.Id && placement.SameHome(s, from) && len(s.Owns) > 0 {
			others = append(others, s)
		}
	}
	if len(others) == 0 || placement.MigrationOf(m, from.Id) != nil {
		return false
	}
	to, ttl := pick(w, others), c.Session.core.TTL()
	destName := w.nameIn(name+"/there", shard.ID(to.Id), 0)
	if destName == "" {
		return false // the destination owns too few names
	}
	c.reserve(4*ttl + 12*second)
	holder.reserve(4*ttl + 12*second)
	in.acquireAs(holder, name, 3*ttl+5*second, func(*Grant) {
		in.acquireAs(c, destName, 4*ttl+10*second, nil)
		in.acquireAs(c, name, second, nil)
		w.after(300*ms+w.upTo(300*ms), func() {
			isolate := &placementv1.BeginMigrationCommand{
				FromShard: from.Id, ToShard: to.Id, Names: placement.EncodeSelectors(selectName(name)),
				Kind: placementv1.MigrationKind_MIGRATION_KIND_ISOLATE, Reason: "injected by simulator",
				Actor: "simadmin", StartedUnixMs: uint64(w.procs[0].wallMS()),
			}
			if in.phase == nil || c.p.paused || !c.p.up || !w.propose(isolate, nil) {
				return
			}
			stall := ttl + second + w.upTo(ttl)
			in.dropStepResults[shard.ID(from.Id)] = true
			in.undoAfter(stall, func() { delete(in.dropStepResults, shard.ID(from.Id)) })
			c.p.pause(false)
			in.undoAfter(stall+w.upTo(ttl), c.p.resume)
			w.after(ttl/2, func() { w.watchFrozenQueue(shard.ID(from.Id), name) })
		})
	})
	return true
}

// idleAcquire lets a session's registration in a shard become idle (empty and no longer renewed), and then
// acquires a lock in that shard. While the acquire is in flight, a leadership transfer starts or the client
// dies.
func (in *injector) idleAcquire(faultArgs) bool {
	w := in.w
	cs, name := in.pickActors(2), in.freshName()
	id := w.shardOf(name)
	if len(cs) < 2 {
		return false
	}
	c, rival, ttl, dies := cs[0], cs[1], cs[0].Session.core.TTL(), w.rng.IntN(3) == 0
	c.reserve(6 * ttl)
	var onProposal func(polls int)
	onProposal = func(polls int) {
		l := w.leader(id)
		if l == nil || in.phase == nil || polls == 0 {
			return
		}
		if st, _ := l.loopOf(id).w.Status(id); st.Pending == 0 {
			w.after(200*us, func() { onProposal(polls - 1) })
		} else if !dies {
			w.transfer(l, id, in.randomReplicaNode(id).id)
		} else if !c.dead && !c.p.paused {
			c.Kill(false)
		}
	}
	in.acquireAs(c, name, ms, func(*Grant) {
		w.after(2*ttl, func() {
			if in.phase == nil {
				return
			}
			in.acquireAs(c, name, ttl, func(*Grant) {
				in.acquireAs(rival, name, 200*ms, nil)
				w.after(us, func() {
					if in.phase != nil && !c.dead && !c.p.paused {
						c.p.pause(false)
						in.undoAfter(ttl/2, c.p.resume)
					}
				})
			})
			onProposal(500)
		})
	})
	return true
}

// isolateHolder partitions a holder, its gateway and its shard's leader from the rest. The deposed leader
// must not keep extending the holder's lease.
func (in *injector) isolateHolder(faultArgs) bool {
	return in.withContendedLock(func(g *Grant) {
		c, l := g.s.c, in.w.leader(in.w.shardOf(g.Req.Name))
		if l == nil || g.s.current() == nil {
			return
		}
		gw := g.s.gateway()
		if gw.node >= 0 && gw != l.p && in.w.cfg.Nodes/in.w.cfg.Regions < 5 {
			return // the leader and the gateway's node could form a quorum
		}
		in.undoAfter(2*second+in.w.upTo(3*g.s.core.TTL()), in.w.Cut(l.p.id, gw.id, c.p.id))
	})
}

// transferThenCrash attempts a leadership transfer while a paused holder's lease is nearly expired, lets the
// holder renew, and then crashes the leader. The next leader must not use the stale lease checkpoint.
func (in *injector) transferThenCrash(faultArgs) bool {
	w := in.w
	return in.withContendedLock(func(g *Grant) {
		c, id, ttl := g.s.c, w.shardOf(g.Req.Name), g.s.core.TTL()
		pause := ttl/2 + w.upTo(ttl*45/100)
		c.p.pause(false)
		in.undoAfter(pause, c.p.resume)
		w.after(pause-w.upTo(ttl/5), func() {
			if l := w.leader(id); l != nil && in.phase != nil {
				w.transfer(l, id, in.randomReplicaNode(id).id)
			}
		})
		w.after(pause+ttl/3+w.upTo(2*ttl), func() {
			if l := w.leader(id); l != nil && in.phase != nil {
				l.crash(false)
				in.undoAfter(second+w.upTo(2*second), l.restart)
				for d := Time(0); d < 3*second; d += 20 * ms { // the next renewal would hide a shortened lease
					w.after(d, g.checkLease)
				}
			}
		})
	})
}

// inheritExpiry pauses a waiting client, which is granted the lock during the pause, until the leader
// proposes to expire its registration. The leader crashes after sending that entry, and the client resumes as
// soon as a new leader is elected. The new leader must not acknowledge a renewal before it has applied the
// inherited expiry entry.
func (in *injector) inheritExpiry(faultArgs) bool {
	cs := in.pickActors(3)
	if len(cs) < 3 {
		return false
	}
	holder, c, rival := cs[0], cs[1], cs[2]
	name, ttl := in.freshName(), c.Session.core.TTL()
	id := in.w.shardOf(name)
	c.reserve(3*ttl + 12*second)
	in.acquireAs(holder, name, 700*ms+in.w.upTo(ttl*8/10), func(*Grant) {
		in.acquireAs(c, name, second, nil)
		in.w.after(200*ms, func() { in.acquireAs(rival, name, 200*ms, nil) })
		in.w.after(500*ms, func() {
			if in.phase == nil || c.p.paused || c.dead {
				return
			}
			c.p.pause(false)
			r := in.undoAfter(ttl+6*second, c.p.resume)
			in.crashOnExpiry(id, ttl+6*second, func() {
				in.whenElected(id, in.w.now+4*second, r.run)
			})
		})
	})
	return true
}

// crashOnExpiry waits up to d for the shard's leader to send an expiry entry. It then crashes that leader,
// slows all disks to delay the commit, and calls f.
func (in *injector) crashOnExpiry(id shard.ID, d Time, f func()) {
	for _, n := range in.w.nodes {
		n.onExpire = func(of shard.ID) bool {
			if of != id {
				return false
			}
			for _, o := range in.w.nodes {
				o.onExpire = nil
				d := 50*ms + in.w.upTo(300*ms)
				o.disk.extra += d
				in.undoAfter(4*second, func() { o.disk.extra = max(0, o.disk.extra-d) })
			}
			n.crash(false)
			in.undoAfter(3*second, n.restart)
			f()
			return true
		}
	}
	in.undoAfter(d, func() {
		for _, n := range in.w.nodes {
			n.onExpire = nil
		}
	})
}

// lateAcquire delays an acquire between gateway and leader while the client cancels it through another
// gateway. A second client calls Describe to check that the delayed request creates no hold.
func (in *injector) lateAcquire(faultArgs) bool {
	cs := in.pickActors(2)
	if len(cs) < 2 || len(cs[0].gws) < 2 {
		return false
	}
	c, other := cs[0], cs[1]
	d := second + in.w.upTo(4*second)
	name := in.freshName()
	c.reserve(d + 20*second)
	if in.w.rng.IntN(3) == 0 {
		in.lateCurlAcquire(c, name, d)
	} else {
		in.lateStreamAcquire(c, name, d)
	}
	for _, at := range []Time{d + in.w.upTo(second), d + second + in.w.upTo(3*second)} {
		in.w.after(at, func() {
			if !other.dead && !other.p.paused && in.phase != nil {
				other.Describe(name)
			}
		})
	}
	return true
}

// delayToNodes adds a latency of d to the frames that p sends to other nodes, for the given duration.
func (in *injector) delayToNodes(p *proc, d, duration Time) {
	for _, n := range in.w.nodes {
		if n.p != p {
			in.undoAfter(duration, in.w.Slow(p.id, n.p.id, d))
		}
	}
}

func (in *injector) lateStreamAcquire(c *Client, name string, d Time) {
	// Hold another lock in the shard first. The late acquire then finds a registration that is being renewed.
	first := c.Session.Acquire(exclusive(in.w.neighbour(name), 0))
	first.onGranted = func(g *Grant) {
		s := g.s
		c.p.later(d+10*second, g.Release)
		if s.current() == nil || s.closed || in.phase == nil {
			return
		}
		st := s.current()
		transit := 5*ms + in.w.cfg.Latency + in.w.cfg.Jitter + in.w.cfg.StepTime + in.w.upTo(20*ms)
		in.delayToNodes(st.c.b, d, transit+50*ms)
		g2 := s.Acquire(exclusive(name, []Time{0, 60 * second}[in.w.rng.IntN(2)]))
		c.p.later(transit, func() {
			if s.current() == st {
				st.c.abort()
				g2.Cancel()
			}
		})
	}
}

func (in *injector) lateCurlAcquire(c *Client, name string, d Time) {
	u := c.curlSession
	if u == nil || u.id == "" || !u.live() {
		if u == nil {
			c.openCurl(20 * second)
		}
		return
	}
	kept := u.acquire(exclusive(in.w.neighbour(name), 0), true)
	kept.onGranted = func(k *curlHold) {
		c.p.later(d+10*second, k.release)
		if in.phase == nil {
			return
		}
		transit := 5*ms + in.w.cfg.Latency + in.w.cfg.Jitter + in.w.cfg.StepTime + in.w.upTo(20*ms)
		in.delayToNodes(u.gateway().p, d, transit+50*ms)
		h := u.acquire(exclusive(name, 0), true)
		h.onGranted = func(h *curlHold) { h.release() }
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
