package sim

import (
	"context"
	"errors"
	"fmt"

	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	"github.com/mortise-lock/mortise/node/lifecycle"
	"github.com/mortise-lock/mortise/node/peerrpc"
	"github.com/mortise-lock/mortise/node/worker"
	"github.com/mortise-lock/mortise/placement"
	"github.com/mortise-lock/mortise/placement/driver/controller"
	"github.com/mortise-lock/mortise/placement/driver/executor"
	"github.com/mortise-lock/mortise/shard"
)

// driver is the simulated placement driver, the counterpart of placement/driver. It runs one controller on virtual
// time.
type driver struct {
	n   *node
	ctl *controller.Controller

	timer uint64 // generation of the current timer; older timers are ignored
	armed bool   // a step is already scheduled
	// lastActive is the world time of the latest map proposal or request to a shard. The end-of-run check
	// uses it to decide whether placement is idle.
	lastActive Time
}

// updateDriver discards a stale placement driver, and starts a new one if the node leads the meta shard.
func (n *node) updateDriver() {
	term := n.leaders.MetaTerm()
	if n.driver != nil && n.driver.ctl.Stale(term, n.p.mono()) {
		n.driver = nil
	}
	if n.w.cfg.Driver && term != 0 && n.driver == nil {
		n.driver = &driver{n: n, ctl: controller.New(term, n.p.mono()), lastActive: n.w.now}
		n.w.note(n.p, fmt.Sprintf("placement driver started in term %d", term))
		n.driver.round()
	}
}

func (d *driver) stopped() bool { return d.n.driver != d }

func (d *driver) round() {
	if !d.stopped() {
		d.step(true)
		d.n.p.later(controller.RoundInterval, d.round)
	}
}

// wake schedules a step.
func (d *driver) wake() {
	if d.armed {
		return
	}
	d.armed = true
	d.n.p.later(10*us+d.n.w.upTo(d.n.w.cfg.StepTime), func() {
		d.armed = false
		if !d.stopped() {
			d.step(false)
		}
	})
}

func (d *driver) step(round bool) {
	n, now := d.n, d.n.p.mono()
	n.updateDriver()
	if d.stopped() {
		return
	}
	out := d.ctl.Step(now, uint64(n.p.wallMS()), n.currentMap, round)
	for _, p := range out.Proposals {
		d.lastActive = n.w.now
		n.propose(p.Command, nil)
	}
	for _, id := range out.Poll {
		d.poll(id)
	}
	if n.w.tracing() {
		for _, e := range out.Events {
			n.w.note(n.p, fmt.Sprintf("placement: shard %d operator %d: %s", e.GetShard(), e.Operator, e.Text))
		}
	}
	for _, e := range out.Effects {
		d.execute(e)
	}
	d.timer++
	timer := d.timer
	n.p.later(out.Next-now, func() {
		if d.timer == timer && !d.stopped() {
			d.step(false)
		}
	})
}

// responder completes a simulated RPC.
type responder func(response any, err error)

// call models an RPC from the placement driver to the node with the given ID. serve() runs on that node, and
// done() runs on the caller's node unless the placement driver has stopped. With probability CallLoss, the
// response is lost or the request is delayed, possibly until after a failover.
func (d *driver) call(id uint64, done responder, serve func(to *node, respond responder)) {
	from, to, w := d.n, d.n.w.byID[worker.NodeID(id)], d.n.w
	late, lost := Time(0), false
	if w.cfg.CallLoss > 0 && w.chance(w.cfg.CallLoss) {
		w.countFault(FaultLostCall)
		if lost = w.rng.IntN(2) == 0; !lost {
			late = w.upTo(15 * second)
		}
	}
	via := from.router.relayTo(to)
	respond := func(response any, err error) {
		if lost {
			return
		}
		w.transmitVia(to.p, via, from.p, 0, func() {
			if !d.stopped() {
				done(response, err)
			}
		})
	}
	w.transmitVia(from.p, via, to.p, late, func() {
		if to.running() && !forked(d.ctl.Map, to.currentMap) {
			serve(to, respond)
		} else {
			respond(nil, errors.New("connection refused"))
		}
	})
}

// execute performs a map proposal or shard request for the controller and reports the result back.
func (d *driver) execute(e executor.Effect) {
	// SetMembers requests for a shard that has a dead replica may repeat forever, so they do not count as
	// activity.
	if e.SetMembers == nil || !d.n.w.hasDeadReplica(placement.ShardByID(d.ctl.Map, e.SetMembers.Shard)) {
		d.lastActive = d.n.w.now
	}
	done := func(response any, err error) {
		r, _ := response.(worker.CallResult)
		d.ctl.EffectDone(executor.Response{ID: e.ID, Group: r.Members, Migration: r.Migration}.WithError(err))
		d.wake()
	}
	var c worker.Call
	switch {
	case e.Propose != nil:
		d.n.propose(e.Propose, func(r worker.CallResult) { done(nil, r.Err) })
		return
	case e.SetMembers != nil:
		c = worker.Call{Shard: shard.ID(e.SetMembers.Shard), SetMembers: e.SetMembers}
	case e.Transfer != nil:
		c = worker.Call{Shard: shard.ID(e.Transfer.Shard), TransferTo: worker.NodeID(e.Transfer.ToNode)}
	case e.DriveMigration != nil:
		leading, _ := placement.LeadingShard(e.DriveMigration.Migration)
		c = worker.Call{Shard: shard.ID(leading), DriveMigration: e.DriveMigration.Migration}
	}
	d.call(e.Node, done, func(to *node, respond responder) {
		to.call(c, func(r worker.CallResult) {
			if e.Transfer != nil {
				respond(nil, r.Err) // without a leader hint, as in node/internal/workerpool
			} else {
				respond(r, peerrpc.Error(c.Shard, r))
			}
		})
	})
}

// poll requests a node's load report.
func (d *driver) poll(id uint64) {
	finished := false
	finish := func(response any, _ error) {
		if finished {
			return
		}
		finished = true
		r, _ := response.(*nodev1.LoadResponse)
		d.ctl.PollDone(d.n.p.mono(), id, r)
	}
	d.call(id, finish, func(to *node, respond responder) { respond(to.loadReport(), nil) })
	d.n.p.later(controller.PollTimeout, func() { finish(nil, context.DeadlineExceeded) })
}

func (n *node) loadReport() *nodev1.LoadResponse {
	condition := lifecycle.Condition{
		Draining: n.draining, Removed: placement.NodeByID(n.currentMap, uint64(n.id)) == nil,
	}
	if n.disk.pendingFor() > diskStallThreshold {
		condition.DiskStall = "sync"
	}
	r := &nodev1.LoadResponse{
		Node: uint64(n.id), Process: n.p.inc, ClockUs: uint64((n.p.local() - n.started).Microseconds()),
		MapGeneration: n.currentMap.Generation, NotReady: condition.Ineligible(),
	}
	for _, l := range n.loops {
		l.w.AddLoad(r, l.cpu.used)
	}
	return r
}
