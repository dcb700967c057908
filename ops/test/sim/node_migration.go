package sim

import (
	"github.com/mortise-lock/mortise/node/peerrpc"
	"github.com/mortise-lock/mortise/node/worker"
	"github.com/mortise-lock/mortise/shard"
)

// relayStep delivers a migration step to the leader of its destination shard and returns the result to the worker.
func (l *loop) relayStep(s worker.Call) {
	l.n.w.ownership.observeStep(s.Step.Migration)
	l.attemptStep(s, l.n.steps.Start(l.n.p.local(), l.n.currentMap, s, l.n.leaders[s.Shard].Leader))
}

func (l *loop) attemptStep(s worker.Call, d *peerrpc.Delivery) {
	n := l.n
	to, timeout := d.Next(n.p.local(), n.currentMap)
	if to == 0 {
		l.in.StepResults = append(l.in.StepResults, d.Result)
		l.wake()
		return
	}
	finished := false
	finish := func(result worker.CallResult) {
		if !finished && n.p.inc == l.inc {
			finished = true
			n.w.coverImport(&s, &result)
			d.Record(n.p.local(), result)
			l.attemptStep(s, d)
		}
	}
	n.sendStep(n.w.byID[to], s, finish)
	n.p.later(timeout, func() { finish(worker.CallResult{Err: worker.ErrOutcomeUnknown}) })
}

// sendStep models the MigrationStep call. With probability StepLoss, the request is delayed or duplicated, or the
// response is lost.
func (n *node) sendStep(to *node, s worker.Call, done func(worker.CallResult)) {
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
	respond := func(d worker.CallResult) {
		if !lost && !(w.faults.dropStepResults[s.Step.Migration.Peer] && s.Step.Kind != shard.KindBeginMigration) {
			w.transmitVia(to.p, via, n.p, 0, func() { done(d) })
		}
	}
	for i := range times {
		w.transmitVia(n.p, via, to.p, late+Time(i)*w.upTo(5*second), func() {
			if !to.running() {
				respond(worker.CallResult{Err: worker.ErrOutcomeUnknown})
				return
			}
			to.call(w.recodeStep(s), func(r worker.CallResult) {
				respond(peerrpc.DecodeStepResult(peerrpc.EncodeStepResult(s.Shard, r)))
			})
		})
	}
}

// recodeStep passes a step through its wire encoding if Config.Encode is set.
func (w *World) recodeStep(s worker.Call) worker.Call {
	if !w.cfg.Encode {
		return s
	}
	s, err := peerrpc.DecodeStep(peerrpc.EncodeStep("", s))
	if err != nil {
		panic(err)
	}
	return s
}
