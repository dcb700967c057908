package sim

import (
	"fmt"
	"slices"
)

// This file has the faults that are partial, that recur, or that have one cause in many places.

// losePackets drops 5 to 80% of the packets of a link, a node, a zone or a region, in one or both directions.
func (in *injector) losePackets(f faultArgs) bool {
	w := in.w
	rate := pick(w, []float64{0.05, 0.15, 0.3, 0.3, 0.5, 0.8})
	direction := pick(w, []string{"out", "in", "both", "both"})
	hosts, peer := []*proc{f.node.p}, (*proc)(nil)
	switch scope := w.rng.IntN(4); {
	case f.kind == FaultLossyRegion:
		region := in.preferSurvivingHome(f.region)
		hosts = slices.DeleteFunc(slices.Clone(w.procs), func(p *proc) bool { return p.region != region })
	case scope == 0:
		peer = pick(w, w.availability.servers)
	case scope == 1 && w.cfg.Zones > 0:
		hosts = w.serversInZone(w.rng.IntN(w.cfg.Zones))
	}
	leaves := func(from, to *proc) bool {
		return slices.Contains(hosts, from) && !slices.Contains(hosts, to) && (peer == nil || to == peer)
	}
	w.note(nil, fmt.Sprintf("packet loss of %v at %v, direction %s, peer %v", rate, hosts, direction, peer))
	in.undoAfter(in.lastingDuration(), w.losePackets(rate, func(from, to *proc) bool {
		return direction != "in" && leaves(from, to) || direction != "out" && leaves(to, from)
	}))
	return true
}

// stallRaftStream stalls one Raft stream from or to a node until its keepalive times out. The link keeps working.
func (in *injector) stallRaftStream(f faultArgs) bool {
	w, from, to := in.w, f.node, pick(in.w, in.w.nodes)
	if w.rng.IntN(2) == 0 {
		from, to = to, from
	}
	rs := from.raftStreams[to.idx][w.rng.IntN(classes)]
	if rs == nil || !rs.up || rs.pipe.stalled {
		return false
	}
	w.note(from.p, fmt.Sprintf("its Raft stream of class %d to %s stalls", rs.class, to.p.name))
	w.availability.late(from.p, to.p, rs.pipe.timeout) // the check of P12 counts it as a failed link
	resume := rs.pipe.stall()
	in.undoAfter(rs.pipe.timeout, func() {
		rs.broken()
		resume()
	})
	return true
}

// recur repeats a fault for three to eight cycles. It lasts for the time on, and is then undone for the time off.
func (in *injector) recur(on, off Time, inject func() (undo func())) {
	var current *repair
	series := in.undoAfter(Time(3+in.w.rng.IntN(6))*(on+off), func() { current.run() })
	var cycle func()
	cycle = func() {
		if !series.done {
			current = in.undoAfter(on, inject())
			in.w.after(on+off, cycle)
		}
	}
	cycle()
}

// recurrence returns the time between two occurrences of a fault. It can be long enough for leaders to return.
func (in *injector) recurrence() Time {
	return in.w.between(200*ms, pick(in.w, []Time{second, 5 * second, 45 * second}))
}

// pausePeriodically pauses a node once or twice in every period.
func (in *injector) pausePeriodically(f faultArgs) bool {
	w := in.w
	pause := w.between(300*ms, 2*second)
	in.recur(pause*Time(1+w.rng.IntN(2)), 200*ms+in.recurrence(), func() func() {
		return w.Stutter(f.node.idx+1, pause, 200*ms)
	})
	return true
}

// flapLinks repeatedly cuts one or all of a node's links.
func (in *injector) flapLinks(f faultArgs) bool {
	w := in.w
	peer, all := pick(w, w.availability.servers), w.rng.IntN(2) == 0
	in.recur(w.between(200*ms, 4*second), in.recurrence(), func() func() {
		if all {
			return w.Cut(f.node.p.id)
		}
		return w.CutLink(f.node.p.id, peer.id)
	})
	return true
}

// crashRepeatedly keeps crashing one node, or with FaultRepeatedLeaderCrash whichever node leads one shard.
func (in *injector) crashRepeatedly(f faultArgs) bool {
	w := in.w
	id, silent := pick(w, w.lockShards()), w.rng.IntN(2) == 0
	in.recur(w.between(100*ms, 3*second), in.recurrence(), func() func() {
		n := f.node
		if f.kind == FaultRepeatedLeaderCrash {
			n = w.leader(id)
		}
		if n == nil || !n.p.up {
			return func() {}
		}
		n.crash(silent)
		return n.restart
	})
	return true
}

// stallDiskRepeatedly keeps stalling a node's disk for up to 3 s.
func (in *injector) stallDiskRepeatedly(f faultArgs) bool {
	in.recur(in.w.between(300*ms, 3*second), in.recurrence(), func() func() {
		f.node.disk.stall()
		return f.node.disk.unstall
	})
	return true
}

// impairAll applies one fault to all nodes, as shared storage, a shared host or a shared switch does.
func (in *injector) impairAll(faultArgs) bool {
	w, duration := in.w, in.lastingDuration()
	switch d := w.between(20*ms, second); w.rng.IntN(4) {
	case 0:
		w.note(nil, "all syncs take another "+d.String())
		for _, n := range w.nodes {
			n.disk.extra += d
			in.undoAfter(duration, func() { n.disk.extra = max(0, n.disk.extra-d) })
		}
	case 1:
		for _, n := range w.nodes {
			in.undoAfter(duration, w.Stutter(n.idx+1, 200*ms+d, w.between(100*ms, 500*ms)))
		}
	case 2:
		rate := 0.3 * w.rng.Float64()
		w.note(nil, fmt.Sprint("packet loss between all servers: ", rate))
		in.undoAfter(duration, w.losePackets(rate, func(a, b *proc) bool { return a.server != 0 && b.server != 0 }))
	case 3:
		w.note(nil, "all connections are reset")
		for _, p := range w.availability.servers {
			for _, c := range slices.Clone(p.conns) {
				c.abort()
			}
		}
		for _, n := range w.nodes {
			for _, streams := range n.raftStreams {
				for _, rs := range streams {
					if rs != nil {
						rs.broken()
					}
				}
			}
		}
	}
	return true
}
