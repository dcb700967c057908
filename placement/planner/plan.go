package planner

import (
	"fmt"
	"strings"
	"time"

	"github.com/mortise-lock/mortise/placement"
	"github.com/mortise-lock/mortise/placement/load"
	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
)

// Times and shares by which the rules go.
const (
	// Introduction is how long a new driver waits for every node's first report.
	Introduction = time.Minute
	// AwayFactor is how many times longer than others a draining node may be dead:
	// somebody is working on it.
	AwayFactor = 6
	// Rest is how long a shard is left alone after it was moved to balance load. Its
	// leadership rests only after moves of its own, so that it can follow a replica to a
	// new node.
	Rest = 5 * time.Minute
	// Avoid is how long a target is not tried again for a shard after a failure.
	Avoid = 2 * time.Minute

	// leaderTolerance and replicaTolerance are the shares of the mean by which a node
	// may be off it; what is evened out is brought to within half of that.
	// Replicas weigh less on a node than leaderships, and are dearer to move.
	leaderTolerance  = 0.15
	replicaTolerance = 0.25
	// idle is what a shard weighs that does nothing, in commands/s.
	idle = 10
)

// Picture is all that a plan follows from.
type Picture struct {
	// Now is the time of the clock by which Loads were gathered.
	Now   time.Duration
	Map   *placementv1.Map
	Loads *load.Tracker
	Memory
}

// Memory is what the executor knows beyond the map. Nobody changes it after it
// was handed over.
type Memory struct {
	// Transfers of leadership that are under way.
	Transfers []Transfer
	// Balanced is when each shard was last moved to balance load, Led when its leadership
	// was, and Handed when it last took part in a migration.
	Balanced, Led, Handed map[uint32]time.Duration
	// Cold is since when shards have been what the function of that name says.
	Cold map[uint32]time.Duration
	// Failed is when a shard's move or transfer to a node last failed.
	Failed map[Target]time.Duration
}

// Target is a node to which a shard was to go.
type Target struct {
	Shard uint32
	Node  uint64
}

// Plan is what is due now.
type Plan struct {
	Cancels    []placement.CancelOperator
	Transfers  []Transfer
	Moves      []Move
	Migrations []Migration
	// Notes say what is due and can't be done, and why.
	Notes []string
}

// Transfer hands the leadership of a shard to another of its voters.
type Transfer struct {
	Shard    uint32
	From, To uint64
	Why
}

// Move begins an operator.
type Move struct {
	placement.BeginMove
	Why
}

// Migration begins a migration of names to another shard.
type Migration struct {
	placement.BeginMigration
	Why
}

// Why explains a change to people.
type Why struct {
	// Rule is the name of the rule that wants it, as in the package comment.
	Rule string
	// Reason says what is wrong, Effect what will be better.
	Reason, Effect string
	// Forecast is set where load is evened out.
	Forecast *Forecast
}

func (w Why) String() string {
	if w.Effect == "" {
		return w.Rule + ": " + w.Reason
	}
	return w.Rule + ": " + w.Reason + "; " + w.Effect
}

// short is what fits into the map.
func (w Why) short() string {
	for _, s := range []string{w.String(), w.Rule + ": " + w.Reason} {
		if placement.CheckAuthor("", s) == nil {
			return s
		}
	}
	return w.Rule
}

// Describe writes the plan for people, one line each.
func (p Plan) Describe(m *placementv1.Map) string {
	var b strings.Builder
	name := func(id uint64) string {
		if n := placement.NodeByID(m, id); n != nil {
			return n.Name
		}
		return fmt.Sprintf("node %d", id)
	}
	for _, c := range p.Cancels {
		fmt.Fprintf(&b, "cancel operator %d: %s\n", c.Operator, c.Reason)
	}
	for _, t := range p.Transfers {
		fmt.Fprintf(&b, "lead shard %d from %s instead of %s (%s)\n", t.Shard, name(t.To), name(t.From), t.Why)
	}
	for _, mv := range p.Moves {
		s := placement.ShardByID(m, mv.Shard)
		var from, to []string
		for _, id := range mv.Leave {
			from = append(from, name(placement.ReplicaByID(s, id).GetNode()))
		}
		for _, id := range mv.Join {
			to = append(to, name(id))
		}
		fmt.Fprintf(&b, "shard %d: replicas", mv.Shard)
		if len(from) > 0 {
			fmt.Fprintf(&b, " leave %s", strings.Join(from, ", "))
		}
		if len(to) > 0 {
			fmt.Fprintf(&b, " come to %s", strings.Join(to, ", "))
		}
		fmt.Fprintf(&b, " (%s)\n", mv.Why)
	}
	for _, h := range p.Migrations {
		what, to := "half of its load", "a new shard"
		switch h.Kind {
		case placementv1.MigrationKind_MIGRATION_KIND_MERGE:
			what = "all its names"
		case placementv1.MigrationKind_MIGRATION_KIND_ISOLATE:
			what = "one name"
		case homeward:
			what = "names that belong elsewhere"
		}
		if h.To != 0 {
			to = fmt.Sprintf("shard %d", h.To)
		}
		fmt.Fprintf(&b, "shard %d: %s to %s (%s)\n", h.From, what, to, h.Why)
	}
	for _, n := range p.Notes {
		fmt.Fprintf(&b, "note: %s\n", n)
	}
	return b.String()
}

// Make returns what is due in the picture. The same picture gives the same plan.
func Make(p Picture) Plan {
	b := newBoard(p)
	b.overtaken()
	b.drain()
	b.home()
	b.found()
	b.rehome()
	if b.settings.PausedBy != "" {
		b.note("%s paused the cluster's own changes: %s", b.settings.PausedBy, b.settings.PauseReason)
		return b.plan
	}
	b.repair()
	if absent := b.strangers(); absent != "" {
		b.note("a new driver waits for the first report of %s before it evens anything out", absent)
		return b.plan
	}
	b.leave()
	b.resize()
	b.spread()
	b.noteOverload()
	b.balanceReplicas()
	b.balanceLeaders()
	b.heat()
	b.splitLarge()
	b.forecast()
	return b.plan
}
