package sim

import (
	"cmp"
	"errors"
	"slices"

	"github.com/mortise-lock/mortise/node/worker"
	"github.com/mortise-lock/mortise/placement"
	"github.com/mortise-lock/mortise/shard"
)

// How commands of a migration get from the leader of the shard that names leave to
// that of the one that gets them: node/host/migrations.go, with its constants. Some
// are lost on their way, some come twice, some come late.
const (
	stepPatience = 500 * ms
	stepLimit    = second
	tripsMore    = 4
	unknownTrip  = 300 * ms
	longestTrip  = second
)

// carrier takes one of them to its leader.
type carrier struct {
	l        *loop
	step     worker.MigrationStep
	until    Time            // on the node's clock
	left     []worker.NodeID // not asked yet
	likely   worker.NodeID
	rejected worker.MigrationStepDone
	asked    int
	trip     Time // to the shard's region and back; 0: it is this one
}

// trip is how far away the shard is.
func (n *node) trip(id shard.ID) (region string, trip Time) {
	region = placement.ShardByID(n.placed, uint32(id)).GetRegion()
	if region == regionNames[n.p.region] {
		return region, 0
	}
	return region, cmp.Or(n.trips[region], unknownTrip)
}

// took notes what an answer from another region took.
func (n *node) took(region string, d Time) {
	if n.trips[region] == 0 {
		n.trips[region] = d
	}
	n.trips[region] = min(n.trips[region]+(d-n.trips[region])/8, longestTrip)
}

func (l *loop) carryStep(s worker.MigrationStep) {
	n := l.n
	_, trip := n.trip(s.Shard)
	c := &carrier{l: l, step: s, trip: trip, until: n.p.local() + stepLimit + tripsMore*trip, likely: n.leaderOf(s.Shard).Leader,
		rejected: worker.MigrationStepDone{Err: worker.ErrNotLeader}}
	for _, r := range placement.ShardByID(n.placed, uint32(s.Shard)).GetReplicas() {
		c.left = append(c.left, worker.NodeID(r.Node))
	}
	if c.likely == 0 {
		c.likely = n.led[s.Shard]
	}
	c.next()
}

// next asks the likely leader, then whom the rejections name, then the others.
func (c *carrier) next() {
	n := c.l.n
	rest := c.until - n.p.local()
	if len(c.left) == 0 || rest <= 0 {
		c.end(c.rejected, 0)
		return
	}
	i := max(0, slices.Index(c.left, c.likely))
	to := c.left[i]
	c.left = slices.Delete(c.left, i, i+1)
	c.asked++
	asked, since := c.asked, n.p.local()
	answer := func(d worker.MigrationStepDone) {
		if c.asked != asked || n.p.inc != c.l.inc {
			return // it was given up
		}
		c.asked++
		switch {
		case errors.Is(d.Err, worker.ErrNotLeader):
			c.likely, c.rejected.Leader = d.Leader, d.Leader
		case errors.Is(d.Err, worker.ErrOutcomeUnknown):
			c.rejected.Err = d.Err
		default:
			if region, trip := n.trip(c.step.Shard); trip > 0 {
				n.took(region, n.p.local()-since)
			}
			c.end(d, to)
			return
		}
		c.next()
	}
	n.ask(n.w.byID[to], c.step, answer)
	n.p.later(min(stepPatience+tripsMore*c.trip, rest), func() { answer(worker.MigrationStepDone{Err: worker.ErrOutcomeUnknown}) })
}

func (c *carrier) end(d worker.MigrationStepDone, leader worker.NodeID) {
	c.l.n.led[c.step.Shard] = leader
	d.ID = c.step.ID
	c.l.in.MigrationStepsDone = append(c.l.in.MigrationStepsDone, d)
	c.l.wake()
}

// ask takes a step to a node, and its answer back.
func (n *node) ask(to *node, s worker.MigrationStep, answer func(worker.MigrationStepDone)) {
	w := n.w
	times, late, lost := 1, Time(0), false
	if w.cfg.StepLoss > 0 && w.chance(w.cfg.StepLoss) {
		w.count(FaultLostStep)
		switch w.rng.IntN(3) {
		case 0:
			lost = true
		case 1:
			late = w.upTo(15 * second)
		case 2:
			times = 2
		}
	}
	back := func(d worker.MigrationStepDone) {
		if !lost && !(w.unheard[s.Migration.Peer] && s.Kind != shard.KindBegin) {
			w.carry(to.p, n.p, 0, func() { answer(d) })
		}
	}
	for i := range times {
		w.carry(n.p, to.p, late+Time(i)*w.upTo(5*second), func() {
			if !to.running() {
				back(worker.MigrationStepDone{Err: worker.ErrOutcomeUnknown})
				return
			}
			q := w.recodeStep(s)
			q.ID = to.begin(func(v any) { back(onTheWire(v.(worker.MigrationStepDone))) })
			l := to.loopOf(q.Shard)
			l.in.MigrationSteps = append(l.in.MigrationSteps, q)
			l.wake()
		})
	}
}

// recodeStep copies a step through its encoding, where the seed wants that.
func (w *World) recodeStep(s worker.MigrationStep) worker.MigrationStep {
	if !w.cfg.Encode {
		return s
	}
	b := shard.Batch{Commands: []shard.Command{{Kind: s.Kind, Migration: s.Migration}}}
	b, err := shard.DecodeBatch(b.AppendTo(nil))
	if err != nil {
		panic(err)
	}
	s.Migration = b.Commands[0].Migration
	return s
}

// onTheWire leaves of an answer what MigrationStepResponse has.
func onTheWire(d worker.MigrationStepDone) worker.MigrationStepDone {
	r := &d.Result
	d.Result = shard.Result{Status: r.Status, LimitName: r.LimitName, LimitValue: r.LimitValue, Migration: r.Migration}
	return d
}
