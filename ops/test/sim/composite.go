package sim

import (
	"github.com/mortise-lock/mortise/node/worker"
	"github.com/mortise-lock/mortise/placement"
	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/shard"
)

// Composite faults script sequences of events that independent random faults rarely produce.

// leaderChangeAtExpiry pauses a client for about one TTL, and transfers or crashes leaders around the time
// that it resumes.
func (w *World) leaderChangeAtExpiry() bool {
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
	w.undoAfter(pause, c.p.resume)
	for _, id := range w.lockShards() {
		w.after(pause-ttl/10+w.upTo(ttl*2/10), func() {
			if w.phase == nil {
				return
			}
			l := w.leader(id)
			if l == nil || w.rng.IntN(2) == 0 {
				return
			}
			if w.rng.IntN(2) == 0 {
				w.transfer(l, id, w.randomReplicaNode(id).id)
				return
			}
			l.crash(false)
			w.undoAfter(ms+w.upTo(2*second), l.restart)
		})
	}
	return true
}

// crashSwingVoter partitions all nodes except one leader into two halves, so that this node's vote decides
// elections. It crashes the node to force an election, and again right after it votes. A vote that was not
// persisted could then elect two leaders in one term.
func (w *World) crashSwingVoter() bool {
	l := w.leader(pick(w, w.allShards()))
	if l == nil || w.lostNodes() > 0 {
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
	cut := func(by int16) {
		for _, a := range others[:half] {
			for _, b := range others[half:] {
				w.net.cutOneWay(a.p.id, b.p.id, by)
				w.net.cutOneWay(b.p.id, a.p.id, by)
			}
		}
	}
	cut(1)
	w.undoAfter(2*second+w.upTo(4*second), func() { cut(-1) })
	l.crash(false)
	w.undoAfter(10*ms+w.upTo(500*ms), func() {
		l.restart()
		l.crashAfterVotes = 1 + w.rng.IntN(2*len(w.lockShards()))
	})
	return true
}

// whenElected calls f as soon as a running node leads the shard, or at time until.
func (w *World) whenElected(id shard.ID, until Time, f func()) {
	elected := w.now >= until
	for _, n := range w.nodes {
		if n.running() {
			st, ok := n.loopOf(id).w.Status(id)
			elected = elected || ok && st.Role == "LEADER"
		}
	}
	if elected {
		f()
		return
	}
	w.after(5*ms, func() { w.whenElected(id, until, f) })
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

// expireMigratedWaiter migrates a lock for which an actor waits, drops the destination's responses to the
// source, and blocks renewals at the source. The actor's registration expires at the source, but its wait
// must survive at the destination.
func (w *World) expireMigratedWaiter() bool {
	cs, m := w.pickActors(2), w.maps.newest
	if len(cs) < 2 {
		return false
	}
	holder, c, name := cs[0], cs[1], w.freshName()
	from := placement.ShardByID(m, uint32(w.shardOf(name)))
	var others []*placementv1.Shard
	for _, s := range m.Shards[1:] {
		if s.Id != from.Id && s.Region == from.Region && len(s.Owns) > 0 {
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
	w.acquireAs(holder, name, 3*ttl+5*second, func(*Grant) {
		w.acquireAs(c, destName, 4*ttl+10*second, nil)
		w.acquireAs(c, name, second, nil)
		w.after(300*ms+w.upTo(300*ms), func() {
			l := w.leader(shard.ID(from.Id))
			if w.phase == nil || l == nil || l == w.leader(shard.ID(to.Id)) || !w.propose(placement.BeginMigration{
				From: from.Id, To: to.Id, Names: selectName(name), Kind: placementv1.MigrationKind_MIGRATION_KIND_ISOLATE,
				Reason: "the simulator says so", By: "somebody", StartedUnixMS: uint64(w.procs[0].wallMS())}, nil) {
				return
			}
			cutFromGateways := func(by int16) {
				for _, g := range w.gws {
					if g.p != l.p {
						w.net.cutOneWay(g.p.id, l.p.id, by)
					}
				}
			}
			w.dropStepResults[shard.ID(from.Id)] = true
			cutFromGateways(1)
			w.undoAfter(ttl+second+w.upTo(ttl), func() {
				delete(w.dropStepResults, shard.ID(from.Id))
				cutFromGateways(-1)
			})
		})
	})
	return true
}

// idleAcquire lets a registration become idle and then acquires in it. While the acquire
// is in flight, a leader transfer starts or the client dies.
func (w *World) idleAcquire() bool {
	cs, name, other := w.pickActors(2), w.freshName(), w.freshName()
	id := w.shardOf(name)
	if len(cs) < 2 || w.shardOf(other) == id {
		return false
	}
	c, rival, ttl, dies := cs[0], cs[1], cs[0].Session.core.TTL(), w.rng.IntN(3) == 0
	c.reserve(6 * ttl)
	var onProposal func(polls int)
	onProposal = func(polls int) {
		l := w.leader(id)
		if l == nil || w.phase == nil || polls == 0 {
			return
		}
		if st, _ := l.loopOf(id).w.Status(id); st.Pending == 0 {
			w.after(200*us, func() { onProposal(polls - 1) })
		} else if !dies {
			w.transfer(l, id, w.randomReplicaNode(id).id)
		} else if !c.dead && !c.p.paused {
			c.Kill(false)
		}
	}
	w.acquireAs(c, name, ms, func(*Grant) {
		w.acquireAs(c, other, ms, nil) // a session keeps renewing the registration that it used last
		w.after(2*ttl, func() {
			if w.phase == nil {
				return
			}
			w.acquireAs(c, name, ttl, func(*Grant) {
				w.acquireAs(rival, name, 200*ms, nil)
				w.after(us, func() {
					if w.phase != nil && !c.dead && !c.p.paused {
						c.p.pause(false)
						w.undoAfter(ttl/2, c.p.resume)
					}
				})
			})
			onProposal(500)
		})
	})
	return true
}
