package executor

import (
	"fmt"
	"maps"
	"slices"
	"time"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/placement"
	"github.com/mortise-lock/mortise/placement/driver/planner"
	"github.com/mortise-lock/mortise/placement/load"
)

const (
	// ResponseTimeout is how long the executor waits for the result of an RPC or proposal.
	ResponseTimeout = 10 * time.Second
	// An operator or migration is canceled after StallTimeout without progress, or after OperatorTimeout in total
	// unless it is moving locks.
	StallTimeout    = 2 * time.Minute
	OperatorTimeout = 30 * time.Minute

	// A shard's leader is polled every fastPollInterval during a conf change, and every slowPollInterval
	// while the change is blocked.
	fastPollInterval = 50 * time.Millisecond
	slowPollInterval = time.Second
	// maxBackoff caps the exponential backoff after failed requests.
	maxBackoff = 15 * time.Second
	// maxReconcileTasks bounds how many Raft groups are corrected at once because their membership differs
	// from the map although no operator is running.
	maxReconcileTasks = 16
	// A review is an event, emitted reviewDelay after a balancing change, that compares the predicted and the
	// measured load. A change gets no review if maxReviews are already pending.
	reviewDelay = time.Minute
	maxReviews  = 32
	// transferReportTimeout bounds the wait for a load report from the new leader after a successful
	// leadership transfer. The transfer counts as in flight during that wait.
	transferReportTimeout = 5 * time.Second
)

// Executor tracks the changes in flight. Create it with New. It is not safe for concurrent use.
type Executor struct {
	lastID     uint64
	history    planner.History
	tasks      map[uint32]*task
	migrations map[uint64]*migration
	transfers  []*transfer
	proposals  map[uint64]*proposal
	reviews    []review
	out        Output
	in         Input
}

// proposal is a map command in flight.
type proposal struct {
	at    time.Duration
	shard uint32
	// begins is true if the command starts a change, that is, for BeginMove and BeginMigration.
	begins bool
}

type review struct {
	at        time.Duration
	shard     uint32
	influence *planner.Influence
}

// New returns an executor with no changes in flight.
func New() *Executor {
	return &Executor{
		history: planner.History{
			LastBalanced: make(map[uint32]time.Duration),
			LastFailed:   make(map[planner.Target]time.Duration), LastMigrated: make(map[uint32]time.Duration),
			ColdSince: make(map[uint32]time.Duration),
		},
		tasks:      make(map[uint32]*task),
		migrations: make(map[uint64]*migration),
		proposals:  make(map[uint64]*proposal),
	}
}

// ClusterState returns the planner's input. It is valid until the next Step.
func (e *Executor) ClusterState(now time.Duration, m *placementv1.Map, loads *load.Tracker) planner.ClusterState {
	e.history.Transfers = e.history.Transfers[:0]
	for _, t := range e.transfers {
		e.history.Transfers = append(e.history.Transfers, t.Transfer)
	}
	return planner.ClusterState{Now: now, Map: m, Loads: loads, History: e.history}
}

// Step processes the input and returns the RPCs and proposals that the caller must perform.
func (e *Executor) Step(in Input) Output {
	e.in, e.out = in, Output{Next: in.Now + slowPollInterval}
	for _, a := range in.Responses {
		e.handleResponse(a)
	}
	e.expireProposals()
	e.startPlan(in.Plan)
	e.driveTransfers()
	e.driveTasks()
	e.driveMigrations()
	e.endAssignments()
	e.review()
	e.updateHistory()
	out := e.out
	e.in, e.out = Input{}, Output{}
	return out
}

func (e *Executor) effect(f Effect) uint64 {
	e.lastID++
	f.ID = e.lastID
	e.out.Effects = append(e.out.Effects, f)
	return f.ID
}

func (e *Executor) event(shard uint32, operator uint64, format string, args ...any) {
	e.out.Events = append(e.out.Events, &placementv1.PlacementEvent{
		Shard: &shard, Operator: operator, Text: fmt.Sprintf(format, args...),
	})
}

// wake ensures that the next Step is due no later than the given time.
func (e *Executor) wake(at time.Duration) { e.out.Next = min(e.out.Next, max(at, e.in.Now)) }

func (e *Executor) propose(c placement.Command, p proposal) uint64 {
	p.at = e.in.Now
	id := e.effect(Effect{Propose: c})
	e.proposals[id] = &p
	return id
}

// startPlan starts the changes in p. The planner cannot see proposals in flight, so new operators and migrations
// are skipped while a proposal to start another is pending.
func (e *Executor) startPlan(p planner.Plan) {
	for _, c := range p.Cancels {
		if shard, ok := cancelableShard(e.in.Map, c.Operator); ok && !e.proposing(shard) {
			e.event(shard, c.Operator, "canceling: %s", c.Reason)
			e.propose(c, proposal{shard: shard})
		}
	}
	for _, t := range p.Transfers {
		if !e.transferring(t.Shard) && placement.OperatorOf(e.in.Map, t.Shard) == nil {
			e.beginTransfer(t)
		}
	}
	for _, pending := range e.proposals {
		if pending.begins {
			return
		}
	}
	for _, m := range p.Moves {
		if e.transferring(m.Shard) || e.proposing(m.Shard) {
			continue
		}
		m.StartedUnixMs = e.in.UnixMS
		e.event(m.Shard, 0, "changing replicas (%s)", m.Explanation)
		e.propose(m.BeginMoveCommand, proposal{begins: true, shard: m.Shard})
		e.startCooldown(m.Shard, m.Explanation)
	}
	for _, mig := range p.Migrations {
		if e.transferring(mig.FromShard) || e.proposing(mig.FromShard) {
			continue
		}
		mig.StartedUnixMs = e.in.UnixMS
		e.event(mig.FromShard, 0, "starting migration (%s)", mig.Explanation)
		e.propose(mig.BeginMigrationCommand, proposal{begins: true, shard: mig.FromShard})
	}
}

func (e *Executor) proposing(shard uint32) bool {
	for _, p := range e.proposals {
		if p.shard == shard {
			return true
		}
	}
	return false
}

func (e *Executor) transferring(shard uint32) bool {
	return slices.ContainsFunc(e.transfers, func(t *transfer) bool { return t.Shard == shard })
}

func (e *Executor) handleResponse(a Response) {
	if p := e.proposals[a.ID]; p != nil {
		delete(e.proposals, a.ID)
		if a.Err != "" {
			e.event(p.shard, 0, "placement map update failed: %s", a.Err)
		}
		return
	}
	for _, t := range e.transfers {
		if t.id == a.ID && !t.done {
			e.handleTransferResponse(t, a)
			return
		}
	}
	for _, t := range e.tasks {
		if t.inFlight == a.ID && a.ID != 0 {
			e.handleTaskResponse(t, a)
			return
		}
	}
	for _, t := range e.migrations {
		if t.inFlight == a.ID && a.ID != 0 {
			e.handleMigrationResponse(t, a)
			return
		}
	}
}

// startCooldown records a move that balances replicas, so that the planner does not rebalance the shard again too soon,
// and schedules the event that reports the resulting load. It ignores moves made for other reasons.
func (e *Executor) startCooldown(shard uint32, explanation planner.Explanation) {
	if explanation.Influence == nil {
		return
	}
	e.history.LastBalanced[shard] = e.in.Now
	if len(e.reviews) < maxReviews {
		e.reviews = append(e.reviews, review{e.in.Now + reviewDelay, shard, explanation.Influence})
	}
}

func (e *Executor) expireProposals() {
	for id, p := range e.proposals {
		if e.in.Now-p.at >= ResponseTimeout {
			delete(e.proposals, id)
		}
	}
}

// review emits the due events that compare the predicted and the measured node load after a balancing change.
func (e *Executor) review() {
	n := 0
	var due []*planner.Influence
	for ; n < len(e.reviews) && e.reviews[n].at <= e.in.Now; n++ {
		due = append(due, e.reviews[n].influence)
	}
	if n == 0 {
		return
	}
	for i, text := range planner.Review(e.ClusterState(e.in.Now, e.in.Map, e.in.Loads), due) {
		e.event(e.reviews[i].shard, 0, "one minute after rebalancing, %s", text)
	}
	e.reviews = e.reviews[n:]
}

// updateHistory expires cooldowns and tracks how long shards have been nearly idle, which qualifies them for
// a merge.
func (e *Executor) updateHistory() {
	for _, s := range e.in.Map.Shards {
		if s.BootstrapReplica == 0 {
			continue
		}
		if !planner.IsCold(s, e.in.Loads.Shard(s.Id)) {
			delete(e.history.ColdSince, s.Id)
		} else if _, known := e.history.ColdSince[s.Id]; !known {
			e.history.ColdSince[s.Id] = e.in.Now
		}
	}
	maps.DeleteFunc(e.history.LastMigrated, func(_ uint32, at time.Duration) bool {
		return e.in.Now-at >= planner.MigrationCooldown
	})
	maps.DeleteFunc(e.history.LastBalanced, func(_ uint32, at time.Duration) bool {
		return e.in.Now-at >= planner.BalanceCooldown
	})
	maps.DeleteFunc(e.history.LastFailed, func(_ planner.Target, at time.Duration) bool {
		return e.in.Now-at >= planner.FailureBackoff
	})
}

// endAssignments proposes EndAssignment for each shard whose leader reports having applied its assignment.
func (e *Executor) endAssignments() {
	for _, s := range e.in.Map.Shards {
		if a := s.Assignment; a != nil && e.in.Loads.Shard(s.Id).Report.GetCompletedBelow() > a.Id &&
			!e.proposing(s.Id) {
			e.event(s.Id, a.Id, "applied the ownership change of a region promotion")
			e.propose(&placementv1.EndAssignmentCommand{Shard: s.Id, Assignment: a.Id}, proposal{shard: s.Id})
		}
	}
}

// cancelableShard returns the shard of an operator or the source of a migration. It returns false if the ID is
// unknown or already canceled.
func cancelableShard(m *placementv1.Map, id uint64) (uint32, bool) {
	if o := placement.OperatorByID(m, id); o != nil {
		return o.Shard, o.CancelReason == ""
	}
	mig := placement.MigrationByID(m, id)
	return mig.GetFromShard(), mig != nil && mig.CancelReason == ""
}
