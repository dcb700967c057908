package sim

import "slices"

// crashNode crashes a node, or its whole host, and restarts it later.
func (in *injector) crashNode(f faultArgs) bool {
	if !f.node.p.up {
		return false
	}
	f.node.crash(f.kind == FaultCrashSilent)
	if in.w.rng.IntN(3) == 0 {
		f.duration = ms + in.w.upTo(300*ms) // restart before or during the election
	}
	in.undoAfter(f.duration, f.node.restart)
	return true
}

// crashInStep schedules a crash in one of the node's next 40 worker steps, when only a part of the step's
// output (messages, log appends, replies) has been dispatched.
func (in *injector) crashInStep(f faultArgs) bool {
	if !f.node.p.up || f.node.crashIn > 0 {
		return false
	}
	f.node.crashIn, f.node.crashStage = 1+in.w.rng.IntN(40), in.w.rng.IntN(stages)
	return false // the fault is counted later, at the crash
}

// powerLoss crashes all nodes at once.
func (in *injector) powerLoss(faultArgs) bool {
	for _, victim := range in.w.nodes {
		victim.crash(false)
		in.undoAfter(50*ms+in.w.upTo(3*second), victim.restart)
	}
	return true
}

// outage is a power loss that can outlast a lease.
func (in *injector) outage(f faultArgs) bool {
	for _, victim := range in.w.nodes {
		victim.crash(false)
		in.undoAfter(f.duration+in.w.upTo(3*second), victim.restart)
	}
	return true
}

// pauseNode pauses a node for up to 2 s, or up to 42 s for a long pause or host suspend.
func (in *injector) pauseNode(f faultArgs) bool {
	if !f.node.p.up || f.node.p.paused {
		return false
	}
	d := ms + in.w.upTo(2*second)
	if f.kind != FaultPause {
		d = 2*second + in.w.upTo(40*second)
	}
	f.node.p.pause(f.kind == FaultSuspend)
	in.undoAfter(d, f.node.p.resume)
	return true
}

// stutterNode pauses a node again and again for up to 1.5 s, for longer than a lease.
func (in *injector) stutterNode(f faultArgs) bool {
	w := in.w
	stop := w.Stutter(f.node.idx+1, w.between(200*ms, 1500*ms), w.between(50*ms, 500*ms))
	in.undoAfter(in.lastingDuration(), stop)
	return true
}

// stallWorker stops one worker for up to 5 s, as a saturated scheduler does. The node's ticks and heartbeat repeater
// keep running.
func (in *injector) stallWorker(f faultArgs) bool {
	w := in.w
	if !f.node.running() {
		return false
	}
	l, d := pick(w, f.node.loops), 300*ms+w.upTo(w.upTo(5*second))
	l.stalledUntil = max(l.stalledUntil, min(w.now+d, in.phase.end))
	w.note(f.node.p, "a worker stalls for "+d.String())
	return true
}

// pauseClient pauses or suspends a client for up to 45 s.
func (in *injector) pauseClient(f faultArgs) bool {
	if len(in.w.Clients) == 0 {
		return false
	}
	c := pick(in.w, in.w.Clients)
	if c.p.paused || !c.p.up {
		return false
	}
	c.p.pause(f.kind == FaultSuspendedClient)
	in.undoAfter(ms+in.w.upTo(in.w.upTo(45*second)), c.p.resume)
	return true
}

// pauseGateway pauses or suspends a gateway, with its node if it is embedded.
func (in *injector) pauseGateway(f faultArgs) bool {
	g := pick(in.w, in.w.gws)
	if g.p.paused || !g.p.up {
		return false
	}
	g.p.pause(in.w.rng.IntN(2) == 0)
	in.undoAfter(f.duration, g.p.resume)
	return true
}

// crashGateway crashes a standalone gateway and restarts it later.
func (in *injector) crashGateway(f faultArgs) bool {
	g := pick(in.w, in.w.gws)
	if in.w.cfg.Embedded || !g.p.up {
		return false
	}
	g.crash(in.w.rng.IntN(3) == 0)
	in.undoAfter(f.duration, func() {
		if !g.p.up {
			g.p.boot()
			g.start()
		}
	})
	return true
}

// crashClient kills a client and starts a new one in its place.
func (in *injector) crashClient(faultArgs) bool {
	w := in.w
	if len(w.Clients) == 0 || w.cfg.Load == nil {
		return false
	}
	c := pick(w, w.Clients)
	w.Clients = slices.Delete(w.Clients, slices.Index(w.Clients, c), slices.Index(w.Clients, c)+1)
	c.Kill(w.rng.IntN(2) == 0)
	fresh := w.AddClient()
	fresh.p.later(w.upTo(second), func() { fresh.runWorkload(w.cfg.Load) })
	return true
}

// killHolder starts a client that acquires a fresh lock and two of the workload's, and dies within a TTL. Another
// client waits for the fresh lock.
func (in *injector) killHolder() {
	w, load := in.w, in.w.cfg.Load
	rival, c := pick(w, w.Clients), w.AddClient()
	w.Clients = w.Clients[:len(w.Clients)-1] // the other faults keep to the clients that live long
	name, ttl := in.freshName(), w.randomTTL(load)
	s := c.Open(ttl)
	s.Acquire(exclusive(name, Wait)).onGranted = func(*Grant) {
		if in.phase != nil {
			in.acquireAs(rival, name, 200*ms, nil)
		}
	}
	for range 2 {
		s.Acquire(w.randomRequest(load))
	}
	in.undoAfter(second+w.upTo(ttl), func() {
		w.countFault(FaultHolderDeath)
		c.Kill(w.rng.IntN(2) == 0)
	})
}

// restartGracefully makes a node transfer its leaderships, exit and restart.
func (in *injector) restartGracefully(f faultArgs) bool {
	if !f.node.p.up || f.node.p.paused {
		return false
	}
	f.node.drain()
	return true
}
