package worker

import (
	"fmt"

	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	"github.com/mortise-lock/mortise/internal/tenancy/limit"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"github.com/mortise-lock/mortise/shard"
	"google.golang.org/grpc/codes"
)

const (
	// limitScanRecords bounds the records that a sweep visits in one step.
	limitScanRecords = 4096
	// maxLimitCommands bounds the unapplied commands of a sweep, which precede those of clients.
	maxLimitCommands = 1024
)

// PermitLimits are the limits of counted locks in a placement map.
type PermitLimits struct {
	// Generation is Map.limits_generation.
	Generation uint64
	Table      *limit.Table
}

func (w *Worker) setPermitLimits(p PermitLimits) {
	changed := p != w.permitLimits
	w.permitLimits = p
	for _, r := range w.replicas {
		// A sweep can also be waiting for a map that is as new as the shard's limits.
		if r.leader != nil && r.m != nil && (changed || !r.leader.sweep.settled()) {
			r.Wake()
		}
	}
}

// knowsLimits reports whether the worker's map includes the newest change of limits that the shard has applied.
func (r *shardEnv) knowsLimits() bool { return r.mapGeneration >= r.m.LimitsGeneration() }

// limitStamp returns the stamp for a command on a counted lock. A command must get its stamp when its entry is encoded,
// so that the stamps of a term follow the order of the log (W27).
func (r *shardEnv) limitStamp(name string) shard.LimitStamp {
	// Restored volumes of the meta shard can lack the newest change, so a map that is as new as the shard's limits
	// counts as having them. An older map gives a stale generation, but not 0, which a KindApplyLimit cannot encode.
	s := shard.LimitStamp{Generation: max(r.permitLimits.Generation, min(r.m.LimitsGeneration(), r.mapGeneration))}
	if setting := r.permitLimits.Table.Lookup(name); setting != nil && name != "" {
		s.Matches, s.Limit = true, setting.Limit
	}
	return s
}

// explainPause returns AcquireResponse.paused for a counted acquire that was not granted. The gateway drops the
// text for other modes.
func (r *shardEnv) explainPause(name string) string {
	s := r.permitLimits.Table.Lookup(name)
	if s == nil || s.Limit > 0 {
		return ""
	}
	return fmt.Sprintf("paused: %s is 0, so no permit is granted until that limit is raised", describeSetting(s))
}

func describeSetting(s *lockv1.LimitSetting) string {
	if s.Team != "" { // an admin may have overridden the value in the team's file
		return fmt.Sprintf("the limit of %s (which team %s owns)", s.Pattern, s.Team)
	}
	return "the limit of " + s.Pattern
}

// overLimit returns the failure of an acquire that needs more permits than its lock's limit. The setting may have
// changed since a cached rejection.
func (r *shardEnv) overLimit(name string) *lockv1.Failure {
	f := fail(codes.FailedPrecondition, reason.LimitMismatch, "the acquire needs more permits than the lock's limit")
	if s := r.permitLimits.Table.Lookup(name); s != nil {
		f.Message += fmt.Sprintf("; %s is now %d", describeSetting(s), s.Limit)
		f.Detail.LimitValue = uint64(s.Limit)
	}
	f.Detail.Field, f.Detail.Rule = "permits", "must not exceed the limit"
	return f
}

// noLimit has the code of any other missing field, from which the SDKs derive the type of the error.
func noLimit(name string) *lockv1.Failure {
	f := fail(codes.InvalidArgument, reason.NoLimit,
		"no limit is set for this counted lock; set a limit with mortise lock set-limit, or pass a limit")
	if limit.SkippedByPatterns(name) {
		f.Message += "; a pattern does not apply to this name, which has the form of the semaphore of a group or pool"
	}
	f.Detail.Field, f.Detail.Rule = "limit", "must be passed unless a setting matches the name"
	return f
}

func limitsPending(id shard.ID) *lockv1.Failure {
	f := fail(codes.Unavailable, reason.LimitsPending, "shard %d is applying a change of limits; retry shortly", id)
	f.Detail.RetryAfterMs = 10
	return f
}

// limitSweep gives the counted locks in use the limits of the worker's map (W28). It keeps nothing in the replicated
// state, so each leader starts a sweep of its own.
type limitSweep struct {
	*termEnv
	proposer *proposer

	// announced are the limits of the last barrier, which is a KindApplyLimit without a name. started is set by the
	// first barrier of the term.
	announced PermitLimits
	started   bool
	// barrier is set until the barrier has applied. Before that, an acquire with an older stamp can create a lock.
	barrier bool
	// due is set if another scan must start.
	due      bool
	scanning bool
	scan     shard.CountedScan
	pending  int // unapplied commands
	// blocked is set if a lock with another limit was frozen. The end of a frozen span makes a scan due.
	blocked bool
}

// unannounced reports whether the limits need a barrier. A cluster that has never had a limit needs none.
func (s *limitSweep) unannounced() bool {
	return s.announced != s.permitLimits || !s.started && s.m.LimitsGeneration() > 0
}

// settled reports whether every counted lock has the limit of the worker's map.
func (s *limitSweep) settled() bool {
	return s.ready && s.knowsLimits() && !s.unannounced() && !s.due && !s.scanning && s.pending == 0 && !s.blocked
}

// advance queues the commands that are due.
func (s *limitSweep) advance() {
	if !s.servesLocks() || !s.knowsLimits() || s.barrier {
		return
	}
	if s.unannounced() {
		s.announced, s.started, s.barrier, s.due, s.scanning = s.permitLimits, true, true, true, false
		s.enqueue("")
		return
	}
	if s.due && !s.scanning {
		s.due, s.blocked, s.scanning, s.scan = false, false, true, shard.CountedScan{}
	}
	if !s.scanning || s.pending >= maxLimitCommands {
		return
	}
	s.scanning = !s.m.ScanCounted(&s.scan, limitScanRecords, func(l shard.CountedLock) bool {
		if !l.Follows(s.limitStamp(l.Name)) {
			s.enqueue(l.Name)
		}
		return s.pending < maxLimitCommands
	})
	if (s.scanning || s.due) && s.pending < maxLimitCommands {
		s.yield()
	}
}

func (s *limitSweep) enqueue(name string) {
	s.pending++
	s.proposer.enqueueInternal(shard.Command{Kind: shard.KindApplyLimit, Name: name}, 0)
}

// applied handles the result of a command of the sweep.
func (s *limitSweep) applied(res *shard.Result) {
	s.pending--
	s.barrier = s.barrier && s.pending > 0
	switch res.Status {
	case shard.StatusFrozen:
		s.blocked = true
	case shard.StatusStaleLimits: // an import has raised the shard's generation
		s.due = true
	}
	s.Wake()
}

// migrated handles a migration command that has applied.
func (s *limitSweep) migrated(k shard.Kind) {
	if s.blocked && k != shard.KindFreeze || s.started && k == shard.KindImport {
		s.due = true
		s.Wake()
	}
}

// check serves CheckLimits after its ReadIndex round.
func (s *limitSweep) check(q *nodev1.CheckLimits, resp *nodev1.Response) {
	if s.mapGeneration < q.Generation || !s.settled() {
		resp.Failure = limitsPending(s.shard)
		return
	}
	resp.Result = &nodev1.Response_Done{Done: &nodev1.Done{}}
}
