package sim

import (
	"github.com/mortise-lock/mortise/node/peerrpc"
	"github.com/mortise-lock/mortise/node/worker"
	"github.com/mortise-lock/mortise/shard"
)

// relayStep delivers a migration step to the leader of its destination shard and returns the result to the worker.
func (l *loop) relayStep(s worker.MigrationStep) {
	l.attemptStep(s, l.n.steps.Start(l.n.p.local(), l.n.currentMap, s, l.n.leaders[s.Shard].Leader))
}

func (l *loop) attemptStep(s worker.MigrationStep, d *peerrpc.Delivery) {
	n := l.n
	to, timeout := d.Next(n.p.local(), n.currentMap)
	if to == 0 {
		l.in.MigrationStepsDone = append(l.in.MigrationStepsDone, d.Result)
		l.wake()
		return
	}
	finished := false
	finish := func(result worker.MigrationStepDone) {
		if !finished && n.p.inc == l.inc {
			finished = true
			n.w.coverImport(&s, &result)
			d.Record(n.p.local(), result)
			l.attemptStep(s, d)
		}
	}
	n.sendStep(n.w.byID[to], s, finish)
	n.p.later(timeout, func() { finish(worker.MigrationStepDone{Err: worker.ErrOutcomeUnknown}) })
}

// sendStep models the MigrationStep call. With probability StepLoss, the request is delayed or duplicated, or the
// response is lost.
func (n *node) sendStep(to *node, s worker.MigrationStep, done func(worker.MigrationStepDone)) {
	w := n.w
	times, late, lost := 1, Time(0), false
	if w.cfg.StepLoss > 0 && w.chance(w.cfg.StepLoss) {
		w.countFault(FaultLostStep)
		switch w.rng.IntN(3) {
		case 0:
			lost = true
		case 1:
			late = w.upTo(15 * second)
		case 2:
			times = 2
		}
	}
	via := n.router.relayTo(to)
	respond := func(d worker.MigrationStepDone) {
		if !lost && !(w.faults.dropStepResults[s.Migration.Peer] && s.Kind != shard.KindBeginMigration) {
			w.transmitVia(to.p, via, n.p, 0, func() { done(d) })
		}
	}
	for i := range times {
		w.transmitVia(n.p, via, to.p, late+Time(i)*w.upTo(5*second), func() {
			if !to.running() {
				respond(worker.MigrationStepDone{Err: worker.ErrOutcomeUnknown})
				return
			}
			q := w.recodeStep(s)
			q.ID = to.registerCall(func(v any) {
				respond(peerrpc.DecodeStepResult(peerrpc.EncodeStepResult(q.Shard, v.(worker.MigrationStepDone))))
			})
			in := to.inbox(q.Shard)
			in.MigrationSteps = append(in.MigrationSteps, q)
		})
	}
}

// recodeStep passes a step through its wire encoding if Config.Encode is set.
func (w *World) recodeStep(s worker.MigrationStep) worker.MigrationStep {
	if !w.cfg.Encode {
		return s
	}
	s, err := peerrpc.DecodeStep(peerrpc.EncodeStep("", s))
	if err != nil {
		panic(err)
	}
	return s
}
