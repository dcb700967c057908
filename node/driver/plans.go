package driver

import (
	"context"
	"fmt"
	"slices"

	"github.com/mortise-lock/mortise/placement"
	"github.com/mortise-lock/mortise/placement/planner"
	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
)

// madePlan is a plan that somebody may apply.
type madePlan struct {
	id         string
	generation uint64
	planner.Plan
}

func plannedOf(kind placementv1.PlannedKind, shard uint32, why planner.Why) *placementv1.PlannedChange {
	return &placementv1.PlannedChange{Kind: kind, Shard: shard, Rule: why.Rule, Reason: why.Reason, Effect: why.Effect}
}

func transferOf(t planner.Transfer) *placementv1.PlannedChange {
	c := plannedOf(placementv1.PlannedKind_PLANNED_KIND_LEADER, t.Shard, t.Why)
	c.FromNodes, c.ToNodes = []uint64{t.From}, []uint64{t.To}
	return c
}

// PlanBalance answers the call of that name.
func (d *Driver) PlanBalance(context.Context, *placementv1.PlanBalanceRequest) (r *placementv1.PlanBalanceResponse, err error) {
	err = d.inOffice(func(o *office) error {
		m := o.m
		if placement.BalanceOf(m).PausedBy != "" {
			m = proto.CloneOf(m)
			m.Balance.PausedBy, m.Balance.PauseReason = "", ""
		}
		o.d.made++
		p := madePlan{fmt.Sprintf("%d-%d", o.term, o.d.made), m.Generation, planner.Make(o.executor.Picture(d.env.Now(), m, o.loads))}
		if o.plans = append(o.plans, p); len(o.plans) > plansKept {
			o.plans = o.plans[1:]
		}
		r = &placementv1.PlanBalanceResponse{Id: p.id, MapGeneration: p.generation, Notes: p.Notes}
		for _, c := range p.Cancels {
			shard := uint32(0)
			if i := slices.IndexFunc(m.Operators, func(op *placementv1.Operator) bool { return op.Id == c.Operator }); i >= 0 {
				shard = m.Operators[i].Shard
			}
			r.Changes = append(r.Changes, &placementv1.PlannedChange{Kind: placementv1.PlannedKind_PLANNED_KIND_CANCEL, Shard: shard,
				Operator: c.Operator, Rule: "overtaken", Reason: c.Reason})
		}
		for _, t := range p.Transfers {
			r.Changes = append(r.Changes, transferOf(t))
		}
		for _, mv := range p.Moves {
			c := plannedOf(placementv1.PlannedKind_PLANNED_KIND_MEMBERS, mv.Shard, mv.Why)
			c.FromNodes, c.ToNodes = o.nodesOf(mv.Shard, mv.Leave), mv.Join
			r.Changes = append(r.Changes, c)
		}
		for _, h := range p.Migrations {
			c := plannedOf(placementv1.PlannedKind_PLANNED_KIND_MIGRATION, h.From, h.Why)
			c.ToShard = h.To
			r.Changes = append(r.Changes, c)
		}
		return nil
	})
	return r, err
}

// ApplyPlan answers the call of that name.
func (d *Driver) ApplyPlan(ctx context.Context, q *placementv1.ApplyPlanRequest) (*placementv1.ApplyPlanResponse, error) {
	if err := author(q.Actor, "", true); err != nil {
		return nil, err
	}
	var p madePlan
	err := d.inOffice(func(o *office) error {
		i := slices.IndexFunc(o.plans, func(p madePlan) bool { return p.id == q.Id })
		if i < 0 {
			return status.Errorf(codes.NotFound, "id: the leader of the meta shard does not remember a plan %q; make a new one", q.Id)
		}
		if p = o.plans[i]; p.generation != o.m.Generation {
			return status.Errorf(codes.FailedPrecondition, "id: plan %s is for generation %d of the map, which is at %d now; make a new one", q.Id, p.generation, o.m.Generation)
		}
		o.plans = slices.Delete(o.plans, i, i+1)
		o.applied = append(o.applied, p.Transfers...)
		o.event(nil, 0, fmt.Sprintf("%s applies plan %s", q.Actor, q.Id))
		return nil
	})
	if err != nil {
		return nil, err
	}
	d.Wake()
	r := &placementv1.ApplyPlanResponse{Started: uint32(len(p.Transfers))}
	propose := func(c placement.Command, what string) {
		if _, err := d.env.Propose(ctx, c); err != nil {
			r.Rejected = append(r.Rejected, what+": "+message(err))
			return
		}
		r.Started++
	}
	for _, c := range p.Cancels {
		propose(c, fmt.Sprintf("cancel operator %d", c.Operator))
	}
	for _, mv := range p.Moves {
		mv.BeginMove.By, mv.StartedUnixMS = q.Actor, unixMS()
		propose(mv.BeginMove, fmt.Sprintf("change members of shard %d", mv.Shard))
	}
	for _, h := range p.Migrations {
		h.BeginMigration.By, h.StartedUnixMS = q.Actor, unixMS()
		propose(h.BeginMigration, fmt.Sprintf("move names of shard %d", h.From))
	}
	return r, nil
}
