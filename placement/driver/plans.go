package driver

import (
	"context"
	"errors"
	"fmt"
	"slices"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/placement"
	"github.com/mortise-lock/mortise/placement/driver/planner"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
)

// savedPlan is a result of PlanBalance, retained for ApplyPlan.
type savedPlan struct {
	id         string
	generation uint64
	planner.Plan
	// appliedBy is the request that has applied the plan, or nil.
	appliedBy *placement.Request
}

func plannedOf(kind placementv1.PlannedKind, shard uint32, why planner.Explanation) *placementv1.PlannedChange {
	return &placementv1.PlannedChange{Kind: kind, Shard: shard, Rule: why.Rule, Reason: why.Reason, Effect: why.Effect}
}

func transferOf(t planner.Transfer) *placementv1.PlannedChange {
	c := plannedOf(placementv1.PlannedKind_PLANNED_KIND_LEADER, t.Shard, t.Explanation)
	c.FromNodes, c.ToNodes = []uint64{t.From}, []uint64{t.To}
	return c
}

// PlanBalance returns the changes that the balancer would make now if it were not paused. It starts none of
// them.
func (d *Driver) PlanBalance(
	context.Context, *placementv1.PlanBalanceRequest,
) (r *placementv1.PlanBalanceResponse, err error) {
	err = d.withTerm(func(lt *leaderTerm) error {
		m := lt.ctl.Map
		if placement.PausedBy(m) != "" {
			m = proto.CloneOf(m)
			m.Settings.Balance.PausedBy = ""
		}
		d.lastPlanID++
		state := lt.ctl.Executor.ClusterState(d.env.Now(), m, lt.ctl.Loads)
		p := savedPlan{
			id: fmt.Sprintf("%d-%d", lt.ctl.Term, d.lastPlanID), generation: m.Generation, Plan: planner.Make(state),
		}
		lt.plans = append(lt.plans, p)
		if len(lt.plans) > maxPlans {
			lt.plans = lt.plans[1:]
		}
		r = &placementv1.PlanBalanceResponse{
			Id: p.id, MapGeneration: p.generation, Notes: p.Notes, Leaders: planner.ExplainLeaders(state),
		}
		if actor := placement.PausedBy(lt.ctl.Map); actor != "" {
			r.Notes = append(r.Notes, "the balancer is paused by "+actor+", so it starts none of this by itself")
		}
		for _, c := range p.Cancels {
			r.Changes = append(r.Changes, &placementv1.PlannedChange{
				Kind: placementv1.PlannedKind_PLANNED_KIND_CANCEL, Operator: c.Operator, Rule: "stale",
				Reason: c.Reason,
				Shard:  placement.OperatorByID(m, c.Operator).GetShard(),
			})
		}
		for _, t := range p.Transfers {
			r.Changes = append(r.Changes, transferOf(t))
		}
		for _, mv := range p.Moves {
			c := plannedOf(placementv1.PlannedKind_PLANNED_KIND_MEMBERS, mv.Shard, mv.Explanation)
			c.FromNodes, c.ToNodes = placement.NodesOf(placement.ShardByID(m, mv.Shard), mv.Leave), mv.Join
			r.Changes = append(r.Changes, c)
		}
		for _, mig := range p.Migrations {
			c := plannedOf(placementv1.PlannedKind_PLANNED_KIND_MIGRATION, mig.FromShard, mig.Explanation)
			c.ToShard = mig.ToShard
			r.Changes = append(r.Changes, c)
		}
		return nil
	})
	return r, err
}

// claimPlan returns the plan that a request applies, and starts its transfers unless the request is a retry.
func (lt *leaderTerm) claimPlan(request placement.Request, q *placementv1.ApplyPlanRequest) (planner.Plan, error) {
	i := slices.IndexFunc(lt.plans, func(p savedPlan) bool {
		return p.id == q.Id && (p.appliedBy == nil || request.ID != 0 && p.appliedBy.ID == request.ID)
	})
	if i < 0 {
		return planner.Plan{}, status.Errorf(codes.NotFound,
			"id: plan %q is unknown, expired or already applied; create a new plan", q.Id)
	}
	p := &lt.plans[i]
	if p.appliedBy != nil {
		return p.Plan, nil
	}
	if p.generation != lt.ctl.Map.Generation {
		return planner.Plan{}, status.Errorf(codes.FailedPrecondition, "id: plan %s is for map generation %d, but "+
			"the current one is %d; create a new plan", q.Id, p.generation, lt.ctl.Map.Generation)
	}
	p.appliedBy = &request
	for _, mv := range p.Moves {
		mv.BeginMoveCommand.Actor, mv.StartedUnixMs = q.Actor, unixMS()
	}
	for _, mig := range p.Migrations {
		mig.BeginMigrationCommand.Actor, mig.StartedUnixMs = q.Actor, unixMS()
	}
	lt.ctl.AddTransfers(p.Transfers)
	lt.recordEvent(nil, 0, fmt.Sprintf("%s applied plan %s", q.Actor, q.Id))
	return p.Plan, nil
}

// ApplyPlan starts the changes of a plan from PlanBalance. A plan can be applied once, in the same term, and
// only if the map has not changed. A retry proposes the changes again, and the map ignores those that it has.
func (d *Driver) ApplyPlan(
	ctx context.Context, q *placementv1.ApplyPlanRequest,
) (*placementv1.ApplyPlanResponse, error) {
	m, earlier, err := d.begin(ctx, q.Actor, "")
	if err != nil {
		return nil, err
	}
	var p planner.Plan
	err = d.withTerm(func(lt *leaderTerm) (err error) {
		p, err = lt.claimPlan(RequestOf(ctx), q)
		return err
	})
	if status.Code(err) == codes.NotFound && earlier != nil { // the plan was lost with an earlier term
		r := &placementv1.ApplyPlanResponse{Rejected: []string{"any others: the plan has since expired"}}
		for _, a := range m.Requests {
			if a.Id == earlier.Id {
				r.Started++
			}
		}
		return r, nil
	}
	if err != nil {
		return nil, err
	}
	d.Wake()
	r := &placementv1.ApplyPlanResponse{Started: uint32(len(p.Transfers))}
	propose := func(c placement.Command, action string) {
		if _, err := d.env.Propose(ctx, c); err != nil {
			if status.Code(err) == codes.Unavailable && !errors.Is(err, ErrNotLeader) {
				action += " (outcome unknown)"
			}
			r.Rejected = append(r.Rejected, action+": "+status.Convert(err).Message())
			return
		}
		r.Started++
	}
	for _, c := range p.Cancels {
		propose(c, fmt.Sprintf("cancel operator %d", c.Operator))
	}
	for _, mv := range p.Moves {
		propose(mv.BeginMoveCommand, fmt.Sprintf("change members of shard %d", mv.Shard))
	}
	for _, mig := range p.Migrations {
		propose(mig.BeginMigrationCommand, fmt.Sprintf("migrate names from shard %d", mig.FromShard))
	}
	return r, nil
}
