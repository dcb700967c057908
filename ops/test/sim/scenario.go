package sim

import (
	"fmt"

	"github.com/mortise-lock/mortise/ops/test/history"
	"github.com/mortise-lock/mortise/shard"
)

// This file has the API for scripted scenarios. Nodes and gateways are numbered from 1.

// Wait is a Request.Wait that never times out within a run.
const Wait = 48 * hour

// Start waits until every shard has a leader.
func (w *World) Start() {
	if !w.Until(20*second, w.allShardsHaveLeaders) {
		w.violateIfFirst("liveness", "not every shard has a leader 20 s after the start: "+w.clusterStatus())
	}
}

// Leader returns the number of the node that is the shard's ready leader, or 0.
func (w *World) Leader(id shard.ID) int {
	if n := w.leader(id); n != nil {
		return n.idx + 1
	}
	return 0
}

// Crash kills a node's process; Restart starts it again.
func (w *World) Crash(node int)   { w.nodes[node-1].crash(false) }
func (w *World) Restart(node int) { w.nodes[node-1].restart() }

// Pause and Resume stop and continue a node's process, like SIGSTOP and SIGCONT.
func (w *World) Pause(node int)  { w.nodes[node-1].p.pause(false) }
func (w *World) Resume(node int) { w.nodes[node-1].p.resume() }

// PauseAll pauses all nodes, and resumes them after d.
func (w *World) PauseAll(d Time) {
	w.availability.pausedAt, w.availability.pausedFor = w.now, d
	for _, n := range w.nodes {
		n.p.pause(false)
		w.after(d, n.p.resume)
	}
}

// Stutter alternately pauses a node's process and lets it run, for the given times, until stop is called.
func (w *World) Stutter(node int, pause, run Time) (stop func()) {
	p, stopped := w.nodes[node-1].p, false
	var cycle func()
	cycle = func() {
		if stopped {
			return
		}
		if !p.paused { // or another fault has paused it, and will resume it
			p.pause(false)
			w.after(pause, p.resume)
		}
		w.after(pause+run, cycle)
	}
	cycle()
	return func() { stopped = true }
}

// StallDisk blocks all syncs of a node's disk until UnstallDisk.
func (w *World) StallDisk(node int)   { w.nodes[node-1].disk.stall() }
func (w *World) UnstallDisk(node int) { w.nodes[node-1].disk.unstall() }

// Transfer transfers a shard's leadership to a node, and reports whether that node leads within 5 s.
func (w *World) Transfer(id shard.ID, node int) bool {
	l := w.leader(id)
	if l == nil || l.idx == node-1 {
		return l != nil
	}
	w.transfer(l, id, w.nodes[node-1].id)
	return w.Until(5*second, func() bool { return w.Leader(id) == node })
}

// Cut partitions the given hosts from all other existing hosts until heal is called. Node, Gateway and
// Client.Host return host addresses.
func (w *World) Cut(hosts ...int) (heal func()) {
	in := map[int]bool{}
	for _, h := range hosts {
		in[h] = true
	}
	size := len(w.procs)
	set := func(delta int16) {
		for a := range size {
			for b := range size {
				if in[a] != in[b] {
					w.net.cutOneWay(a, b, delta)
				}
			}
		}
	}
	set(1)
	return func() { set(-1) }
}

// CutZone partitions the nodes and gateways of a zone, numbered from 0, from all other hosts until heal is called.
func (w *World) CutZone(zone int) (heal func()) {
	var hosts []int
	for _, p := range w.serversInZone(zone) {
		w.note(p, "its zone is cut off")
		hosts = append(hosts, p.id)
	}
	return w.Cut(hosts...)
}

// CutOneWay blocks all traffic from one host to another until heal is called.
func (w *World) CutOneWay(from, to int) (heal func()) {
	w.net.cutOneWay(from, to, 1)
	return func() { w.net.cutOneWay(from, to, -1) }
}

// CutLink blocks the traffic between two hosts in both directions until heal is called.
func (w *World) CutLink(a, b int) (heal func()) {
	out, in := w.CutOneWay(a, b), w.CutOneWay(b, a)
	return func() { out(); in() }
}

// DropLarge drops the packets above 1,400 bytes between two hosts until heal is called. As with TCP, such a frame also
// blocks the later ones of its stream.
func (w *World) DropLarge(a, b int) (heal func()) {
	n := &w.net
	if n.narrow == nil {
		n.narrow = map[[2]int]int{}
	}
	add := func(delta int) {
		n.changes++
		n.narrow[[2]int{a, b}] += delta
		n.narrow[[2]int{b, a}] += delta
	}
	add(1)
	return func() {
		add(-1)
		n.release(func(p *pipe) bool { return p.from.id == a && p.to.id == b || p.from.id == b && p.to.id == a })
	}
}

// Slow adds a latency of d to frames sent from one host to another until heal is called.
func (w *World) Slow(from, to int, d Time) (heal func()) {
	add := func(d Time) {
		w.net.changes++
		w.net.slow[from][to] += d
	}
	add(d)
	return func() { add(-d) }
}

// Node, Gateway and Host return host addresses for Cut, CutLink, CutOneWay and Slow.
func (w *World) Node(n int) int    { return w.nodes[n-1].p.id }
func (w *World) Gateway(n int) int { return w.gws[n-1].p.id }
func (c *Client) Host() int        { return c.p.id }

// KillGateway kills a standalone gateway; StartGateway restarts it.
func (w *World) KillGateway(n int) { w.gws[n-1].crash(false) }
func (w *World) StartGateway(n int) {
	w.gws[n-1].p.boot()
	w.gws[n-1].start()
}

// Lock starts an acquire and runs the world until it is granted or fails, for at most d.
func (w *World) Lock(s *Session, req Request, d Time) *Grant {
	g := s.Acquire(req)
	w.Until(d, func() bool { return g.State != Pending })
	return g
}

// Holders returns a lock's holders from a linearizable Describe, or nil if there is no response within d.
func (w *World) Holders(c *Client, name string, d Time) []history.Holder {
	from := len(w.history)
	c.Describe(name)
	var found []history.Holder
	seen := false
	w.Until(d, func() bool {
		for ; from < len(w.history); from++ {
			if e := &w.history[from]; e.Kind == history.Return && e.Op == history.Describe && e.Client == c.Index &&
				e.Name == name {
				found, seen = e.Holders, true
			}
		}
		return seen
	})
	return found
}

// End heals the cluster, runs the end-of-run liveness, leak and convergence checks, and returns the first
// violation of the run.
func (w *World) End() error {
	w.faults.heal()
	w.final.checkServing()
	w.final.checkShutdown()
	if len(w.problems) > 0 {
		return fmt.Errorf("%v", w.problems[0])
	}
	return nil
}

// Expired returns the number of registrations that the running nodes have expired since they started.
func (w *World) Expired() uint64 {
	k := uint64(0)
	for _, n := range w.nodes {
		for _, l := range n.loops {
			k += l.w.Counters().Expired
		}
	}
	return k
}
