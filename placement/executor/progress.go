package executor

import (
	"fmt"

	"github.com/mortise-lock/mortise/placement"
	"github.com/mortise-lock/mortise/placement/planner"
	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
)

// Progress is how far an operator or a migration is, for people.
type Progress struct {
	// Step is what it does or waits for, in words.
	Step string
	// Match is the least that one of those that come has of the log, Lag how many
	// entries that one still needs. Of operators.
	Match, Lag uint64
	// Moved and Found count names in use: those that were moved, and those that were
	// to be moved when the source's present leader began. Of migrations.
	Moved, Found uint64
}

// Transfers are the leaderships that are under way. The slice is the caller's.
func (e *Executor) Transfers() []planner.Transfer {
	out := make([]planner.Transfer, len(e.transfers))
	for i, t := range e.transfers {
		out[i] = t.Transfer
	}
	return out
}

// Progress tells of an operator of the map.
func (e *Executor) Progress(m *placementv1.Map, o *placementv1.Operator) Progress {
	t := e.tasks[o.Shard]
	switch {
	case t == nil || t.operator != o.Id:
		return Progress{Step: "about to begin"}
	case t.heir != 0:
		return Progress{Step: fmt.Sprintf("node %d is to lead first", t.heir)}
	case t.group == nil && t.failures > 0:
		return Progress{Step: "no leader answers; it is asked again"}
	case t.group == nil:
		return Progress{Step: "asks how far the group is"}
	}
	var p Progress
	for _, id := range o.NewReplicas {
		if r := t.group.member(id); r != nil && (p.Match == 0 || r.Match < p.Match) {
			p.Match, p.Lag = r.Match, r.Lag
		}
	}
	if b := placement.BalanceOf(m); o.Actor == "" && o.CancelReason == "" && b.PausedBy != "" && !committed(o, t.group) {
		p.Step = "stands still: " + b.PausedBy + " paused the cluster's own changes"
		return p
	}
	switch n := next(t.group, destination(placement.ShardByID(m, t.shard), o, t.group)); {
	case t.group.Joint:
		p.Step = "voters change"
	case n.transfer:
		p.Step = "its leader is to leave; another one is to lead first"
	case n.waits != "":
		p.Step = n.waits
	case n.done:
		p.Step = "done; the map is about to say so"
	case len(n.wish) > len(t.group.Members):
		p.Step = "learners come"
	case len(n.wish) < len(t.group.Members):
		p.Step = "those that leave are removed"
	default:
		p.Step = "voters change"
	}
	return p
}

// MigrationProgress tells of a migration of the map.
func (e *Executor) MigrationProgress(m *placementv1.Map, h *placementv1.Migration) Progress {
	t := e.migrations[h.Id]
	if t == nil {
		return Progress{Step: "about to begin"}
	}
	var p Progress
	if t.moved != nil {
		p.Moved, p.Found = t.moved.Moved, t.moved.Found
	}
	has, wants := placement.DestinationVoters(m, h)
	grows := h.CancelReason == "" && t.moved == nil && has < wants && !begun(m, h)
	switch b := placement.BalanceOf(m); {
	case t.moved != nil && t.moved.Over:
		p.Step = "done; the map is about to say so"
	case grows && h.Actor == "" && b.PausedBy != "":
		p.Step = "stands still: " + b.PausedBy + " paused the cluster's own changes"
	case grows:
		p.Step = fmt.Sprintf("shard %d gets its replicas first: it has %d of %d", h.ToShard, has, wants)
	case t.failures > 0:
		p.Step = fmt.Sprintf("no leader of shard %d answers; it is asked again", h.FromShard)
	case h.CancelReason != "":
		p.Step = "settles what it has begun"
	case t.moved == nil:
		p.Step = "asks the shard's leader to begin"
	case t.moved.Waits != "":
		p.Step = "its leader waits: " + t.moved.Waits
	default:
		p.Step = "names move"
	}
	return p
}
