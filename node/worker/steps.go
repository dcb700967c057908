package worker

import (
	"fmt"
	"slices"

	"github.com/mortise-lock/mortise/shard"
)

// Steps of a migration at its destination: how the source's leader asks for them, and
// how the destination's leader carries them out.

const (
	// stepRetry is after how long an unanswered step is sent again, stepPause the same
	// after one that was answered with an error.
	stepRetry, stepPause = Time(250_000_000), Time(50_000_000)
	// maxCopies bounds the copies of a step of which an answer still counts.
	maxCopies = 8
)

// step is a question to the destination. The answer to any copy of it counts.
type step struct {
	to     shard.ID
	kind   shard.Kind
	h      *shard.Migration
	copies []stepCopy // the newest last
	sent   Time       // when the first one left
	again  Time       // when to send the next one
}

type stepCopy struct {
	id   uint64
	sent Time
}

// ask sends a step; the one before it is not waited for any more.
func (r *replica) ask(to shard.ID, k shard.Kind, h *shard.Migration) {
	r.source.step = &step{to: to, kind: k, h: h, sent: r.w.now}
	r.askAgain()
}

// askAgain sends the step another time if it is due.
func (r *replica) askAgain() {
	x := r.source.step
	if r.w.now < x.again {
		return
	}
	r.w.steps++
	if x.copies = append(x.copies, stepCopy{r.w.steps, r.w.now}); len(x.copies) > maxCopies {
		x.copies = x.copies[1:]
	}
	x.again = r.w.now + r.source.patience(stepRetry)
	r.w.out.MigrationSteps = append(r.w.out.MigrationSteps, MigrationStep{ID: r.w.steps, Shard: x.to, Kind: x.kind, Migration: x.h})
}

// stepDone takes an answer to a step of one of the shards led here.
func (w *Worker) stepDone(d *MigrationStepDone) {
	for _, r := range w.replicas {
		x := r.source.step
		if x == nil {
			continue
		}
		if i := slices.IndexFunc(x.copies, func(c stepCopy) bool { return c.id == d.ID }); i >= 0 {
			if x.kind == shard.KindBegin && d.Err == nil {
				r.source.trip = min(max(w.now-x.copies[i].sent, 1), longestTrip)
			}
			r.stepAnswered(x, d)
			w.mark(r)
			return
		}
	}
}

func (r *replica) stepAnswered(x *step, d *MigrationStepDone) {
	s, res := &r.source, &d.Result
	switch {
	case d.Err != nil:
		s.why = fmt.Sprintf("shard %d can't be asked: %v", x.to, d.Err)
		x.again = min(x.again, r.w.now+stepPause)
		return
	case res.Status == shard.StatusGeneration:
		s.generation = res.Migration.Generation
		h := *x.h // the host may still read the other one
		h.Generation = s.generation
		r.ask(x.to, x.kind, &h)
		return
	}
	s.step, s.generation = nil, res.Migration.Generation
	if x.kind != shard.KindReject && res.Status == shard.StatusOK && s.wish != nil && s.wish.Migration == x.h.ID {
		s.proven = x.sent
	}
	switch {
	case x.kind != shard.KindBegin:
		r.carried(x, res)
	case res.Status == shard.StatusOK:
		s.why = ""
	default:
		r.holdOff(fmt.Sprintf("shard %d can't take names in: %s", x.to, rejection(res)))
	}
}

// migrationStep takes in a step for a shard that is led here. It goes before what
// sessions ask for: names wait for it.
func (w *Worker) migrationStep(q *MigrationStep) {
	r := w.byShard[q.Shard]
	d := MigrationStepDone{ID: q.ID}
	switch {
	case r == nil || r.m == nil:
		d.Err = ErrNotLeader
	case !r.leading:
		d.Err, d.Leader = ErrNotLeader, r.otherLeader()
	case q.Kind != shard.KindBegin && q.Kind != shard.KindImport && q.Kind != shard.KindReject || q.Migration.Validate(q.Kind, q.Shard) != nil:
		d.Result = shard.Result{Status: shard.StatusInvalid, Migration: &shard.MigrationResult{Generation: r.m.Generation()}}
	case r.load >= w.cfg.Limits.PendingCommands*5/4 || r.loadBytes >= w.cfg.Limits.PendingBytes*5/4:
		w.counters.Rejected++
		d.Err = ErrOverloaded
	default:
		r.pushOwn(shard.Command{Kind: q.Kind, Migration: q.Migration})
		r.own[len(r.own)-1].op.id = q.ID
		w.mark(r)
		return
	}
	w.out.MigrationStepsDone = append(w.out.MigrationStepsDone, d)
}

// otherLeader is who leads by the word of a replica that does not; 0: unknown.
func (r *replica) otherLeader() NodeID {
	if n := r.node(r.lead); n != r.w.cfg.Node {
		return n
	}
	return 0
}

// isStep: a command that another shard's leader asked for.
func (o *op) isStep() bool {
	return o.kind == shard.KindBegin || o.kind == shard.KindImport || o.kind == shard.KindReject
}
