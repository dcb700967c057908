package cli

import (
	"context"
	"errors"
	"fmt"

	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
	"github.com/spf13/cobra"
)

// changeRow is the JSON output for a planned change.
type changeRow struct {
	// Kind is members, leader, migration or cancel.
	Kind  string `json:"kind"`
	Shard uint32 `json:"shard"`
	// From and To name the nodes that lose and gain a replica or the leadership.
	From []string `json:"from"`
	To   []string `json:"to"`
	// Operator is the operator to cancel, or 0.
	Operator uint64 `json:"operator"`
	Rule     string `json:"rule"`
	Reason   string `json:"reason"`
	// Effect describes the expected improvement. It may be empty.
	Effect string `json:"effect"`
	// ToShard is the destination of a migration; 0 means a new shard.
	ToShard uint32 `json:"to_shard"`
}

func (p placementState) changes(cs []*placementv1.PlannedChange) []changeRow {
	rows := []changeRow{}
	for _, c := range cs {
		rows = append(rows, changeRow{
			enumName(c.Kind, "PLANNED_KIND_"), c.Shard, nodeNamesOf(p.Map, c.FromNodes), nodeNamesOf(p.Map, c.ToNodes),
			c.Operator, c.Rule, c.Reason, c.Effect, c.ToShard,
		})
	}
	return rows
}

// planRow is the JSON output of shard balance plan.
type planRow struct {
	ID            string      `json:"id"`
	MapGeneration uint64      `json:"map_generation"`
	Changes       []changeRow `json:"changes"`
	// Notes explain changes that are needed but currently blocked.
	Notes []string `json:"notes"`
}

// plan computes a balancing plan without starting it.
func (a *app) plan(ctx context.Context, op string) (planRow, error) {
	r, err := callPlacement(ctx, a, op, &placementv1.PlanBalanceRequest{},
		placementv1.PlacementServiceClient.PlanBalance)
	if err != nil {
		return planRow{}, err
	}
	m, err := a.placementMap(ctx, op)
	return planRow{
		r.Id, r.MapGeneration, placementState{nil, m}.changes(r.Changes), append([]string{}, r.Notes...),
	}, err
}

// show prints the plan as a table.
func (p planRow) show(a *app) error {
	for _, n := range p.Notes {
		fmt.Fprintln(a.Out, "note: "+n)
	}
	if len(p.Changes) == 0 {
		_, err := fmt.Fprintln(a.Out, "no changes planned")
		return err
	}
	var table [][]string
	for _, c := range p.Changes {
		action := map[string]string{"members": "change replicas", "leader": "transfer leader",
			"migration": "migrate locks", "cancel": fmt.Sprintf("cancel operator %d", c.Operator)}[c.Kind]
		to := formatList(c.To)
		if c.Kind == "migration" {
			if to = "new shard"; c.ToShard != 0 {
				to = fmt.Sprintf("shard %d", c.ToShard)
			}
		}
		table = append(table, []string{
			fmt.Sprint(c.Shard), action, formatList(c.From), to, c.Rule + ": " + c.Reason, orDash(c.Effect),
		})
	}
	return a.print(nil, "SHARD ACTION FROM TO REASON EFFECT", table)
}

func newBalancePlan(a *app) *cobra.Command {
	c := &cobra.Command{
		Use:   "plan",
		Short: "Preview the balancer's next changes",
		Long: example("mortise shard balance plan") +
			`Shows the changes that the balancer would start now if it were not paused, each with
its reason and expected effect. Changes nothing. Use 'mortise shard balance apply'
to start exactly these changes.
` + exitCodesHelp(69),
		Args: exactArgs(0, "no arguments"),
	}
	a.outputFlags(c)
	c.RunE = func(cmd *cobra.Command, _ []string) error {
		p, err := a.plan(cmd.Context(), "shard balance plan")
		switch {
		case err != nil:
			return err
		case a.output == "json":
			return a.printJSON(p, "  ")
		}
		if err := p.show(a); err != nil || len(p.Changes) == 0 {
			return err
		}
		_, err = fmt.Fprintf(a.Out, "\nto apply this plan: mortise shard balance apply %s\n", p.ID)
		return err
	}
	return c
}

// applyResult is the JSON output of shard balance apply.
type applyResult struct {
	Started  uint32   `json:"started"`
	Rejected []string `json:"rejected"`
}

func newBalanceApply(a *app) *cobra.Command {
	var yes bool
	var w waitOptions
	c := &cobra.Command{
		Use:   "apply PLAN",
		Short: "Start the changes of a plan",
		Long: example("mortise shard balance apply 7-3 --wait") +
			`Starts the changes that 'mortise shard balance plan' listed under this ID, even if
the balancer is paused. The plan is rejected if the placement map has changed since
it was computed. With --wait, returns when all changes have finished.
` + exitCodesHelp(66, 69),
		Args: exactArgs(1, "one plan ID"),
	}
	a.outputFlags(c)
	c.Flags().BoolVar(&yes, "yes", false, yesUsage)
	w.add(c, "all changes have finished")
	c.RunE = func(cmd *cobra.Command, args []string) error {
		op, by := "shard balance apply", currentUser()
		if err := a.confirm(cmd, yes, "this will start the changes of plan "+args[0]); err != nil {
			return err
		}
		before, err := a.placement(cmd.Context(), op)
		if err != nil {
			return err
		}
		r, err := callPlacement(cmd.Context(), a, op, &placementv1.ApplyPlanRequest{Id: args[0], Actor: by},
			placementv1.PlacementServiceClient.ApplyPlan)
		if err != nil {
			return withHint(err, "mortise shard balance plan")
		}
		for _, cause := range r.Rejected {
			a.logf("change rejected: %s", cause)
		}
		if w.enabled() {
			first := before.NextOperatorId
			if _, err := a.waitForChanges(cmd.Context(), &w, op, func(c change) bool {
				return c.actor == by && c.id >= first
			}); err != nil {
				return err
			}
		}
		err = a.printResult(applyResult{Started: r.Started, Rejected: append([]string{}, r.Rejected...)},
			"started "+plural(int(r.Started), "change"))
		if err == nil && r.Started == 0 && len(r.Rejected) > 0 {
			err = &Error{Kind: Failed, Err: errors.New("nothing was changed"), Next: "mortise shard balance plan"}
		}
		return err
	}
	return c
}
