package worker

import (
	"fmt"
	"time"

	"github.com/mortise-lock/mortise/shard"
)

const (
	// A migration step is resent after stepTimeout without a response, or stepErrorBackoff after an error.
	stepTimeout, stepErrorBackoff = 250 * time.Millisecond, 50 * time.Millisecond
	// maxTrackedAttempts is the number of recent attempts whose responses are accepted.
	maxTrackedAttempts = 8
)

// stepCall is a migration step that the source retries until the destination responds to one of the attempts.
type stepCall struct {
	to                 shard.ID
	kind               shard.Kind
	migration          *shard.Migration
	attempts           []stepAttempt // oldest first
	startedAt, retryAt Time
}

type stepAttempt struct {
	id     uint64
	sentAt Time
}

// IsMigrationStep reports whether k is a command that a source sends to a destination.
func IsMigrationStep(k shard.Kind) bool {
	return k == shard.KindBeginMigration || k == shard.KindImport || k == shard.KindRejectSpan ||
		k == shard.KindActivate
}

// startCall sends a step to the destination and abandons the previous call.
func (s *migrationSource) startCall(to shard.ID, k shard.Kind, m *shard.Migration) {
	s.call = &stepCall{to: to, kind: k, migration: m, startedAt: s.now}
	s.maybeSend()
}

// maybeSend sends the next attempt of the current call if it is due.
func (s *migrationSource) maybeSend() {
	c := s.call
	if s.now < c.retryAt {
		return
	}
	s.lastStepID++
	c.attempts = append(c.attempts, stepAttempt{s.lastStepID, s.now})
	if len(c.attempts) > maxTrackedAttempts {
		c.attempts = c.attempts[1:]
	}
	c.retryAt = s.now + s.job.timeout(stepTimeout)
	s.out.MigrationSteps = append(s.out.MigrationSteps, Call{
		ID: s.lastStepID, Shard: c.to, Step: &shard.Command{Kind: c.kind, Migration: c.migration},
	})
}

// migrationStepDone routes a destination's response to the leader that sent the step.
func (w *Worker) migrationStepDone(d *CallResult) {
	for _, r := range w.replicas {
		if r.leader == nil || r.leader.source.call == nil {
			continue
		}
		for _, a := range r.leader.source.call.attempts {
			if a.id == d.ID {
				r.leader.source.handleResponse(d, w.now-a.sentAt)
				r.Wake()
				return
			}
		}
	}
}

func (s *migrationSource) handleResponse(d *CallResult, latency Time) {
	c, j, res := s.call, &s.job, d.Step
	if d.Err != nil {
		j.blockedReason = fmt.Sprintf("the request to shard %d failed: %v", c.to, d.Err)
		c.retryAt = min(c.retryAt, s.now+stepErrorBackoff)
		return
	}
	s.call, s.destGeneration = nil, res.Migration.Generation
	if c.kind == shard.KindBeginMigration {
		j.rtt = min(max(latency, 1), maxRTT)
	}
	if c.kind != shard.KindRejectSpan && res.Status == shard.StatusOK && j.is(c.migration.ID) {
		j.liveAt = c.startedAt
	}
	switch {
	case res.Status == shard.StatusWrongGeneration:
		m := *c.migration // the host may still be reading the original
		m.Generation = s.destGeneration
		s.startCall(c.to, c.kind, &m)
	case c.kind == shard.KindActivate:
		s.finishSpan() // after any other status, the destination has no such incoming span
	case c.kind != shard.KindBeginMigration:
		s.handleSpanResult(c, res)
	case res.Status == shard.StatusOK:
		j.blockedReason = ""
	default:
		j.backOff(s.now, fmt.Sprintf("shard %d rejected the migration: %s", c.to, rejection(res)))
	}
}

// admitMigrationStep queues a step at the destination's leader. It goes ahead of client commands, because
// frozen names are unavailable until it applies.
func (w *Worker) admitMigrationStep(c *Call) {
	q, d := c.Step, CallResult{ID: c.ID}
	switch r := w.lockReplica(c.Shard); {
	case r == nil:
		d.Err = ErrNotLeader
	case r.leader == nil:
		r.group.Expedite() // the source's span stays frozen until this shard has a leader
		d.Err, d.Leader = ErrNotLeader, r.remoteLeader()
	case !IsMigrationStep(q.Kind) || q.Migration.Validate(q.Kind, c.Shard) != nil:
		d.Step = &shard.Result{
			Status: shard.StatusInvalid, Migration: &shard.MigrationResult{Generation: r.m.Generation()},
		}
	case q.Kind == shard.KindBeginMigration && (!r.leader.ready || r.leader.fetch.active()):
		// A later chunk of fast locks could have an obsolete lock of a name that this migration brings back.
		d.Err = ErrOverloaded
	case r.leader.proposer.internalBytes() >= w.cfg.Limits.PendingBytes,
		(q.Kind == shard.KindBeginMigration || q.Kind == shard.KindImport) && r.lowOnMemory():
		w.counters.Rejected++
		d.Err = ErrOverloaded
	default:
		r.leader.proposer.enqueueInternal(shard.Command{Kind: q.Kind, Migration: q.Migration}, c.ID)
		r.Wake()
		return
	}
	w.out.complete(d)
}
