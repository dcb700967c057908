package executor

import (
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/mortise-lock/mortise/placement"
	"github.com/mortise-lock/mortise/placement/load"
	"github.com/mortise-lock/mortise/placement/planner"
	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
)

const (
	// AnswerTimeout is how long the executor waits for the response to an effect.
	AnswerTimeout = 10 * time.Second
	// An operator or migration is canceled after StallTimeout without progress or OperatorTimeout in total.
	CatchUpStall = 2 * time.Minute
	CatchUpLimit = 30 * time.Minute

	// A leader is polled every fastPollInterval during a conf change and every slowPollInterval while a task
	// is blocked.
	pollFast = 50 * time.Millisecond
	pollSlow = time.Second
	// backOffMax caps the exponential backoff after failed requests.
	backOffMax = 15 * time.Second
	// maxStrays bounds the concurrent tasks for groups that have no operator but differ from the map.
	maxStrays = 16
	// reviewAfter is the time from a balancing change to the event that compares predicted and measured load.
	// Changes beyond maxReviews pending reviews get no such event.
	reviewAfter = time.Minute
	maxReviews  = 32
	// arrival is how long a successful leadership transfer counts as in flight unless a load report confirms
	// it.
	arrival = 5 * time.Second
)

// Executor tracks the changes in flight. Create it with New. It is not safe for concurrent use.
type Executor struct {
	lastID     uint64
	memory     planner.Memory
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
	// begins is set for BeginMove and BeginMigration.
	begins bool
}

type review struct {
	at       time.Duration
	shard    uint32
	forecast *planner.Forecast
}

// New returns an executor with no changes in flight.
func New() *Executor {
	return &Executor{
		memory: planner.Memory{Balanced: make(map[uint32]time.Duration), Led: make(map[uint32]time.Duration), Failed: make(map[planner.Target]time.Duration),
			Handed: make(map[uint32]time.Duration), Cold: make(map[uint32]time.Duration)},
		tasks:      make(map[uint32]*task),
		migrations: make(map[uint64]*migration),
		proposals:  make(map[uint64]*proposal),
	}
}

// Picture returns the planner's input. It is valid until the next Step.
func (e *Executor) Picture(now time.Duration, m *placementv1.Map, loads *load.Tracker) planner.Picture {
	e.memory.Transfers = e.memory.Transfers[:0]
	for _, t := range e.transfers {
		e.memory.Transfers = append(e.memory.Transfers, t.Transfer)
	}
	return planner.Picture{Now: now, Map: m, Loads: loads, Memory: e.memory}
}

// Step processes the input and returns the effects to perform.
func (e *Executor) Step(in Input) Output {
	e.in, e.out = in, Output{Next: in.Now + pollSlow}
	for _, a := range in.Answers {
		e.answer(a)
	}
	e.loseProposals()
	e.begin(in.Plan)
	e.driveTransfers()
	e.driveTasks()
	e.driveMigrations()
	e.endAssignments()
	e.review()
	e.forget()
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
	e.out.Events = append(e.out.Events, Event{shard, operator, fmt.Sprintf(format, args...)})
}

// wake schedules a Step no later than at.
func (e *Executor) wake(at time.Duration) { e.out.Next = min(e.out.Next, max(at, e.in.Now)) }

func (e *Executor) propose(c placement.Command, p proposal) uint64 {
	p.at = e.in.Now
	id := e.effect(Effect{Propose: c})
	e.proposals[id] = &p
	return id
}

// begin starts the changes in p. The planner cannot see proposals in flight, so new operators and migrations
// are skipped while a proposal to start another is pending.
func (e *Executor) begin(p planner.Plan) {
	for _, c := range p.Cancels {
		if shard, ok := underWay(e.in.Map, c.Operator); ok && !e.proposing(shard) {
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
		m.StartedUnixMS = e.in.UnixMS
		e.event(m.Shard, 0, "changing replicas (%s)", m.Why)
		e.propose(m.BeginMove, proposal{begins: true, shard: m.Shard})
		e.balanced(m.Shard, m.Why)
	}
	for _, h := range p.Migrations {
		if e.transferring(h.From) || e.proposing(h.From) {
			continue
		}
		h.StartedUnixMS = e.in.UnixMS
		e.event(h.From, 0, "starting migration (%s)", h.Why)
		e.propose(h.BeginMigration, proposal{begins: true, shard: h.From})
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

func (e *Executor) answer(a Answer) {
	if p := e.proposals[a.ID]; p != nil {
		delete(e.proposals, a.ID)
		if a.Err != "" {
			e.event(p.shard, 0, "placement map update failed: %s", a.Err)
		}
		return
	}
	for _, t := range e.transfers {
		if t.id == a.ID && !t.done {
			e.transferAnswered(t, a)
			return
		}
	}
	for _, t := range e.tasks {
		if t.asked == a.ID && a.ID != 0 {
			e.taskAnswered(t, a)
			return
		}
	}
	for _, t := range e.migrations {
		if t.asked == a.ID && a.ID != 0 {
			e.migrationAnswered(t, a)
			return
		}
	}
}

// balanced starts the shard's cooldown and schedules a review if the change is for load balancing.
func (e *Executor) balanced(shard uint32, why planner.Why) {
	if why.Forecast == nil {
		return
	}
	e.memory.Balanced[shard] = e.in.Now
	if why.Forecast.Leaders {
		e.memory.Led[shard] = e.in.Now
	}
	if len(e.reviews) < maxReviews {
		e.reviews = append(e.reviews, review{e.in.Now + reviewAfter, shard, why.Forecast})
	}
}

func (e *Executor) loseProposals() {
	for id, p := range e.proposals {
		if e.in.Now-p.at >= AnswerTimeout {
			delete(e.proposals, id)
		}
	}
}

// review emits the events that compare the predicted and measured effects of balancing changes.
func (e *Executor) review() {
	n := 0
	var due []*planner.Forecast
	for ; n < len(e.reviews) && e.reviews[n].at <= e.in.Now; n++ {
		due = append(due, e.reviews[n].forecast)
	}
	if n == 0 {
		return
	}
	for i, text := range planner.Review(e.Picture(e.in.Now, e.in.Map, e.in.Loads), due) {
		e.event(e.reviews[i].shard, 0, "one minute after rebalancing, %s", text)
	}
	e.reviews = e.reviews[n:]
}

// forget expires cooldowns and tracks how long shards have been cold.
func (e *Executor) forget() {
	for _, s := range e.in.Map.Shards {
		if s.BootstrapReplica == 0 {
			continue
		}
		if !planner.Cold(s, e.in.Loads.Shard(s.Id)) {
			delete(e.memory.Cold, s.Id)
		} else if _, known := e.memory.Cold[s.Id]; !known {
			e.memory.Cold[s.Id] = e.in.Now
		}
	}
	maps.DeleteFunc(e.memory.Handed, func(_ uint32, at time.Duration) bool { return e.in.Now-at >= planner.Settle })
	for _, balanced := range []map[uint32]time.Duration{e.memory.Balanced, e.memory.Led} {
		maps.DeleteFunc(balanced, func(_ uint32, at time.Duration) bool { return e.in.Now-at >= planner.Rest })
	}
	maps.DeleteFunc(e.memory.Failed, func(_ planner.Target, at time.Duration) bool { return e.in.Now-at >= planner.Avoid })
}

// endAssignments proposes EndAssignment for each shard whose leader reports having applied its assignment.
func (e *Executor) endAssignments() {
	for _, s := range e.in.Map.Shards {
		if a := s.Assignment; a != nil && e.in.Loads.Shard(s.Id).OverBelow > a.Id && !e.proposing(s.Id) {
			e.event(s.Id, a.Id, "applied the ownership change of a region promotion")
			e.propose(placement.EndAssignment{Shard: s.Id, Assignment: a.Id}, proposal{shard: s.Id})
		}
	}
}

// underWay returns the shard of an operator or the source of a migration. It returns false if the ID is
// unknown or already canceled.
func underWay(m *placementv1.Map, id uint64) (uint32, bool) {
	if o := operator(m, id); o != nil {
		return o.Shard, o.CancelReason == ""
	}
	for _, h := range m.GetMigrations() {
		if h.Id == id {
			return h.FromShard, h.CancelReason == ""
		}
	}
	return 0, false
}

func operator(m *placementv1.Map, id uint64) *placementv1.Operator {
	i := slices.IndexFunc(m.GetOperators(), func(o *placementv1.Operator) bool { return o.Id == id })
	if i < 0 {
		return nil
	}
	return m.Operators[i]
}
