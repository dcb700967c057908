package admincmd

import (
	"context"
	"fmt"
	"strings"
	"time"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/ops/internal/cli"
	"github.com/spf13/cobra"
)

// formatNotes formats the planner's explanations of blocked changes, one per line.
func formatNotes(notes []string) (text string) {
	for _, n := range notes {
		text += "note: " + n + "\n"
	}
	return text
}

func planTable(m *placementv1.Map, changes []*placementv1.PlannedChange) *cli.Table {
	t := cli.NewTable("SHARD ACTION FROM TO REASON EFFECT")
	for _, c := range changes {
		action, to := "change replicas", cli.List(nodeNamesOf(m, c.ToNodes))
		switch c.Kind {
		case placementv1.PlannedKind_PLANNED_KIND_LEADER:
			action = "transfer leader"
		case placementv1.PlannedKind_PLANNED_KIND_CANCEL:
			action = fmt.Sprint("cancel operator ", c.Operator)
		case placementv1.PlannedKind_PLANNED_KIND_MIGRATION:
			action, to = "migrate locks", "new shard"
			if c.ToShard != 0 {
				to = fmt.Sprint("shard ", c.ToShard)
			}
		}
		t.Add(c.Shard, action, nodeNamesOf(m, c.FromNodes), to, c.Rule+": "+c.Reason, c.Effect)
	}
	return t
}

func newBalancePlan(a app) *cobra.Command {
	c := &cobra.Command{
		Use:   "plan",
		Short: "Preview the balancer's next changes",
		Long: cli.Example("mortise shard balance plan") +
			`Shows the changes that the balancer would start now if it were not paused, each with
its reason and expected effect, and explains why each node leads what it does. Changes
nothing. Use 'mortise shard balance apply' to start exactly these changes.
` + cli.ExitCodes(69),
	}
	return a.Query(c, func(ctx context.Context, _ []string) error {
		r, err := a.Driver.PlanBalance(ctx, &placementv1.PlanBalanceRequest{})
		if err != nil {
			return err
		}
		m, err := a.Map(ctx)
		if err != nil {
			return err
		}
		var text string
		for _, sentence := range r.Leaders {
			text += sentence + "\n"
		}
		text += formatNotes(r.Notes)
		if len(r.Changes) == 0 {
			return a.Print(r, text+"no changes planned")
		}
		return a.Print(r, text+planTable(m, r.Changes).String(),
			"to apply this plan: mortise shard balance apply "+r.Id)
	})
}

func newBalanceApply(a app) *cobra.Command {
	c := &cobra.Command{
		Use:   "apply PLAN",
		Short: "Start the changes of a plan",
		Long: cli.Example("mortise shard balance apply 7-3 --wait") +
			`Starts the changes that 'mortise shard balance plan' listed under this ID, even if
the balancer is paused. The plan is rejected if the placement map has changed since
it was computed. With --wait, returns when all changes have finished.
` + cli.ExitCodes(66, 69),
		Args: cli.ExactArgs(1, "one plan ID"),
	}
	flags := cli.ChangeFlags{Wait: "all changes have finished"}
	return a.Change(c, flags, func(ctx context.Context, args []string) error {
		const next = "mortise shard balance plan"
		if err := a.Confirm("this will start the changes of plan %s", args[0]); err != nil {
			return err
		}
		before, err := a.placement(ctx)
		if err != nil {
			return err
		}
		r, err := a.Driver.ApplyPlan(ctx, &placementv1.ApplyPlanRequest{Id: args[0]})
		if err != nil {
			return cli.WithHint(err, next)
		}
		for _, cause := range r.Rejected {
			a.Logf("change rejected: %s", cause)
		}
		if a.Waits() {
			own := func(c change) bool { return c.actor == cli.CurrentUser() && c.id >= before.NextOperatorId }
			if _, err := a.waitForChanges(ctx, own); err != nil {
				return err
			}
		}
		err = a.Print(r, "started "+cli.Plural(r.Started, "change"))
		if err == nil && r.Started == 0 && len(r.Rejected) > 0 {
			return cli.Failf(next, "nothing was changed")
		}
		return err
	})
}

func newBalanceHistory(a app) *cobra.Command {
	c := &cobra.Command{
		Use:   "history",
		Short: "Show recent placement events",
		Long: cli.Example("mortise shard balance history --limit 200") +
			`Shows recent automatic and manual placement changes, oldest first. The meta shard's
leader keeps the last 200 events in memory. Events from earlier leaders are only in
those nodes' logs.
` + cli.ExitCodes(69),
	}
	limit := cli.Bounded(c, new(20), "limit", 1, 0, "maximum number of events to show")
	return a.Listing(c, func(ctx context.Context, _ []string) error {
		p, err := a.placement(ctx)
		if err != nil {
			return err
		}
		t, events := cli.NewTable("TIME SHARD OPERATOR EVENT"), p.Events[max(0, len(p.Events)-*limit):]
		for _, e := range events {
			t.Add(time.UnixMilli(int64(e.UnixMs)).Format(time.DateTime), cli.IfSet(e.Shard),
				cli.If(e.Operator != 0, e.Operator), e.Text)
		}
		return a.Print(cli.Object{"events": events, "leader_node": p.LeaderNode, "leader_uptime_ms": p.LeaderUptimeMs},
			t)
	})
}

func newBalanceLeaders(a app) *cobra.Command {
	c := &cobra.Command{
		Use:   "leaders",
		Short: "Explain why each node leads what it does",
		Long: cli.Example("mortise shard balance leaders") +
			`Shows, for each node that leads lock shards, why the balancer leaves those leaders
there, or when it moves them. Unlike 'mortise shard balance plan', it needs only the
verb read.
` + cli.ExitCodes(69),
	}
	return a.Query(c, func(ctx context.Context, _ []string) error {
		r, err := a.Driver.PlacementStatus(ctx, &placementv1.PlacementStatusRequest{ExplainLeaders: true})
		if err != nil {
			return err
		}
		text := strings.Join(r.Leaders, "\n")
		if text == "" {
			text = "the balancer has no explanation yet"
		}
		if actor := r.Balance.GetPausedBy(); actor != "" {
			text += "\nnote: the balancer is paused by " + actor + ", so it does not balance leaders"
		}
		return a.Print(cli.Object{"leaders": r.Leaders, "balance": r.Balance}, text)
	})
}
