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

// Times and limits of an executor.
const (
	// AnswerTimeout is how long an effect may go unanswered before it counts as lost.
	AnswerTimeout = 10 * time.Second
	// CatchUpStall is how long a learner may make no progress, and CatchUpLimit how
	// long it may take, before its operator is called off.
	CatchUpStall = 2 * time.Minute
	CatchUpLimit = 30 * time.Minute

	// pollFast is how often a group is asked while it changes, pollSlow while a
	// learner catches up.
	pollFast = 50 * time.Millisecond
	pollSlow = time.Second
	// backOffMax bounds the pause after failures, which doubles from pollFast.
	backOffMax = 15 * time.Second
	// maxStrays bounds the groups that are put right at a time although no operator
	// concerns them.
	maxStrays = 16
	// reviewAfter is when a balancing change is compared with its forecast, maxReviews
	// how many wait for that; of more changes at a time only these are.
	reviewAfter = time.Minute
	maxReviews  = 32
	// arrival is how long a transfer that succeeded counts as under way if no report
	// confirms it.
	arrival = 5 * time.Second
)

// Executor remembers what it asked for. Not safe for concurrent use. Make it with
// New.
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

// proposal is a command that was proposed and has no answer yet.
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

// New makes an executor that knows nothing yet.
func New() *Executor {
	return &Executor{
		memory: planner.Memory{Balanced: make(map[uint32]time.Duration), Led: make(map[uint32]time.Duration), Failed: make(map[planner.Target]time.Duration),
			Handed: make(map[uint32]time.Duration), Cold: make(map[uint32]time.Duration)},
		tasks:      make(map[uint32]*task),
		migrations: make(map[uint64]*migration),
		proposals:  make(map[uint64]*proposal),
	}
}

// Picture is what the planner plans from. It is valid until the next Step.
func (e *Executor) Picture(now time.Duration, m *placementv1.Map, loads *load.Tracker) planner.Picture {
	e.memory.Transfers = e.memory.Transfers[:0]
	for _, t := range e.transfers {
		e.memory.Transfers = append(e.memory.Transfers, t.Transfer)
	}
	return planner.Picture{Now: now, Map: m, Loads: loads, Memory: e.memory}
}

// Step takes in what happened and says what to do.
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

// wake makes sure that Step is called at the time.
func (e *Executor) wake(at time.Duration) { e.out.Next = min(e.out.Next, max(at, e.in.Now)) }

func (e *Executor) propose(c placement.Command, p proposal) uint64 {
	p.at = e.in.Now
	id := e.effect(Effect{Propose: c})
	e.proposals[id] = &p
	return id
}

// begin takes over what a plan wants. A plan was made from the map without what is
// still being proposed, so moves and migrations wait until that is known.
func (e *Executor) begin(p planner.Plan) {
	for _, c := range p.Cancels {
		if shard, ok := underWay(e.in.Map, c.Operator); ok && !e.proposing(shard) {
			e.event(shard, c.Operator, "to be called off: %s", c.Reason)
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
		e.event(m.Shard, 0, "to change its members (%s)", m.Why)
		e.propose(m.BeginMove, proposal{begins: true, shard: m.Shard})
		e.balanced(m.Shard, m.Why)
	}
	for _, h := range p.Migrations {
		if e.transferring(h.From) || e.proposing(h.From) {
			continue
		}
		h.StartedUnixMS = e.in.UnixMS
		e.event(h.From, 0, "to hand names over (%s)", h.Why)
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
			e.event(p.shard, 0, "the map was not changed: %s", a.Err)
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

// balanced starts a shard's rest, if it was for balance that it changed.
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

// review tells what has come of balancing changes.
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
		e.event(e.reviews[i].shard, 0, "balanced a minute ago: %s", text)
	}
	e.reviews = e.reviews[n:]
}

// forget drops memories that mean nothing any more, and notices which shards are cold.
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

// endAssignments tells the map which shards go by theirs, by the word of their leaders.
func (e *Executor) endAssignments() {
	for _, s := range e.in.Map.Shards {
		if a := s.Assignment; a != nil && e.in.Loads.Shard(s.Id).OverBelow > a.Id && !e.proposing(s.Id) {
			e.event(s.Id, a.Id, "owns what the map says")
			e.propose(placement.EndAssignment{Shard: s.Id, Assignment: a.Id}, proposal{shard: s.Id})
		}
	}
}

// underWay finds the shard of an operator, or the source of a migration, that was not
// called off.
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
