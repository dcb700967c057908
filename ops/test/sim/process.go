package sim

import (
	"fmt"
	"slices"

	"github.com/mortise-lock/mortise/ops/test/history"
)

// proc is a process on its own host. It has a clock with an offset and a drift, and it can crash, pause and
// be partitioned.
type proc struct {
	w    *World
	id   int // index in World.procs; also the address in the network
	name string
	// region is an index into regionNames.
	region int

	offset Time
	ppm    int64 // clock drift in parts per million
	wall   int64 // wall clock error in ms

	up           bool
	inc          uint64 // incarnation; rises with every start and crash
	paused       bool
	suspended    bool // the pause is a host suspend, which stops CLOCK_MONOTONIC
	pausedAt     Time // start of the pause, on the local clock
	suspendedFor Time // total suspended time of this incarnation
	deferred     []deferredEvent
	// The process's client index and node index in history events. Each is -1 if the process is not of that
	// kind.
	client, node int
	server       servers // has only this process, or is empty for a client

	conns []*conn // open streams, oldest first
	// accept has the listener for each kind of stream. Without one, the connection is reset.
	accept [connKinds]func(c *conn) (endpoint, *rejection)

	// deliveredAt is when a frame last arrived on a stream that the process has dialed.
	deliveredAt Time
}

// deferredEvent is a timer or I/O event that became due while the process was paused.
type deferredEvent struct {
	isTimer bool
	run     func()
}

func (w *World) newProc(name string, region int) *proc {
	p := &proc{w: w, id: len(w.procs), name: name, region: region, client: -1, node: -1, up: true, inc: 1}
	p.ppm = w.rng.Int64N(2*w.cfg.ClockPPM+1) - w.cfg.ClockPPM
	p.offset = Time(w.rng.Int64N(int64(48 * hour)))
	w.procs = append(w.procs, p)
	w.net.grow(len(w.procs))
	for _, o := range w.downHosts {
		w.net.cutOneWay(o.id, p.id, 1)
		w.net.cutOneWay(p.id, o.id, 1)
	}
	return p
}

// local returns the process's CLOCK_BOOTTIME, which advances while the host is suspended.
func (p *proc) local() Time { return p.localAt(p.w.now) }

// localAt converts world time to the local clock. It does not overflow in runs of up to ten days.
func (p *proc) localAt(t Time) Time { return p.offset + t + t*Time(p.ppm)/1_000_000 }

// mono returns the process's CLOCK_MONOTONIC, which excludes suspended time.
func (p *proc) mono() Time { return p.local() - p.suspendedFor }

// at converts a reading of the local clock to world time. For a reading in the past, it returns the current
// time.
func (p *proc) at(local Time) Time {
	d := local - p.local()
	if d <= 0 {
		return p.w.now
	}
	if p.ppm == 0 {
		return p.w.now + d
	}
	t := p.w.now + d - d/1_000_000*Time(p.ppm) // first-order estimate, refined below
	for e := local - p.localAt(t); e > 0 || e < -1_000; e = local - p.localAt(t) {
		t += e
		if e > 0 {
			t++
		}
	}
	return t
}

func (p *proc) wallMS() int64 { return p.w.clocks.trueMS() + p.wall }

// later runs f after d of world time, unless the process exits first. A pause defers the call.
func (p *proc) later(d Time, f func()) {
	inc := p.inc
	p.w.after(d, func() {
		if p.inc == inc {
			p.whenAwake(true, f)
		}
	})
}

// whenAwake runs f immediately or, if the process is paused, when it resumes. isTimer distinguishes timers
// from I/O events, because a resuming process runs all events of one kind before those of the other.
func (p *proc) whenAwake(isTimer bool, f func()) {
	if !p.paused {
		f()
		return
	}
	p.deferred = append(p.deferred, deferredEvent{isTimer, f})
}

// pause stops the process. If the pause is a host suspend, the process's monotonic clock stops too.
func (p *proc) pause(suspended bool) {
	if !p.up || p.paused {
		return
	}
	p.paused, p.suspended, p.pausedAt = true, suspended, p.local()
	p.w.note(p, "pause")
	if p.client >= 0 {
		p.w.record(history.Event{Kind: history.Paused, Client: p.client, Node: -1})
	}
}

// resume continues a paused process and runs its deferred events: at random, either timers or I/O first.
func (p *proc) resume() {
	if !p.up || !p.paused {
		return
	}
	p.paused = false
	if p.suspended {
		p.suspendedFor += p.local() - p.pausedAt
	}
	if p.client >= 0 {
		p.w.record(history.Event{Kind: history.Resumed, Client: p.client, Node: -1})
	}
	p.w.note(p, "resume")
	deferred, inc := p.deferred, p.inc
	p.deferred = nil
	first := p.w.rng.IntN(2) == 0
	for _, timers := range []bool{first, !first} {
		for _, l := range deferred {
			if l.isTimer == timers && p.inc == inc {
				p.whenAwake(timers, l.run)
			}
		}
	}
}

// exit ends this incarnation of the process and resets its connections. If hostDown is set, its host fails
// too, and peers see the resets only after the host has rebooted.
func (p *proc) exit(hostDown bool) {
	if !p.up {
		return
	}
	p.up, p.paused, p.deferred = false, false, nil
	p.inc++
	if hostDown {
		p.w.net.isolate(p.id, 1)
		p.w.downHosts = append(p.w.downHosts, p)
	}
	for _, c := range slices.Clone(p.conns) {
		c.reset(p)
	}
	p.conns = nil
}

// boot starts a new incarnation, and reconnects the host if it was down.
func (p *proc) boot() {
	if i := slices.Index(p.w.downHosts, p); i >= 0 {
		p.w.downHosts = slices.Delete(p.w.downHosts, i, i+1)
		p.w.net.isolate(p.id, -1)
	}
	p.up, p.suspendedFor = true, 0
	p.inc++
}

func (p *proc) String() string { return fmt.Sprintf("%s#%d", p.name, p.inc) }
