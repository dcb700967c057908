package cli

import (
	"context"
	"fmt"

	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
	"github.com/spf13/cobra"
)

// changeRow is the documented JSON of a planned change.
type changeRow struct {
	// members, leader, names or cancel.
	Kind  string `json:"kind"`
	Shard uint32 `json:"shard"`
	// Names of nodes that lose and that get a replica or the leadership.
	From []string `json:"from"`
	To   []string `json:"to"`
	// The operator to be cancelled, or 0.
	Operator uint64 `json:"operator"`
	Rule     string `json:"rule"`
	Reason   string `json:"reason"`
	// What will be better; may be empty.
	Effect string `json:"effect"`
	// With names: the shard that gets them; 0: one that is made for them.
	ToShard uint32 `json:"to_shard"`
}

func (p placed) changes(cs []*placementv1.PlannedChange) []changeRow {
	kinds := map[placementv1.PlannedKind]string{placementv1.PlannedKind_PLANNED_KIND_MEMBERS: "members",
		placementv1.PlannedKind_PLANNED_KIND_LEADER: "leader", placementv1.PlannedKind_PLANNED_KIND_CANCEL: "cancel",
		placementv1.PlannedKind_PLANNED_KIND_MIGRATION: "names"}
	rows := []changeRow{}
	for _, c := range cs {
		rows = append(rows, changeRow{kinds[c.Kind], c.Shard, namesOf(p.Map, c.FromNodes), namesOf(p.Map, c.ToNodes), c.Operator, c.Rule, c.Reason, c.Effect, c.ToShard})
	}
	return rows
}

// planRow is the documented JSON of a plan.
type planRow struct {
	ID            string      `json:"id"`
	MapGeneration uint64      `json:"map_generation"`
	Changes       []changeRow `json:"changes"`
	// What is due and can't be done now, and why.
	Notes []string `json:"notes"`
}

// plan makes a plan; nothing begins.
func (a *app) plan(ctx context.Context, doing string) (planRow, error) {
	r, err := placing(ctx, a, doing, &placementv1.PlanBalanceRequest{}, placementv1.PlacementServiceClient.PlanBalance)
	if err != nil {
		return planRow{}, err
	}
	m, err := a.placementMap(ctx, doing)
	return planRow{r.Id, r.MapGeneration, placed{nil, m}.changes(r.Changes), append([]string{}, r.Notes...)}, err
}

// show prints the plan for people.
func (p planRow) show(a *app) error {
	for _, n := range p.Notes {
		fmt.Fprintln(a.Out, "note: "+n)
	}
	if len(p.Changes) == 0 {
		_, err := fmt.Fprintln(a.Out, "nothing is due")
		return err
	}
	var table [][]string
	for _, c := range p.Changes {
		what := map[string]string{"members": "replica", "leader": "leader", "names": "names", "cancel": fmt.Sprintf("cancel operator %d", c.Operator)}[c.Kind]
		to := list(c.To)
		if c.Kind == "names" {
			if to = "a new shard"; c.ToShard != 0 {
				to = fmt.Sprintf("shard %d", c.ToShard)
			}
		}
		table = append(table, []string{fmt.Sprint(c.Shard), what, list(c.From), to, c.Rule + ": " + c.Reason, orDash(c.Effect)})
	}
	return a.print(nil, "SHARD WHAT FROM TO WHY EFFECT", table)
}

func newBalancePlan(a *app) *cobra.Command {
	c := &cobra.Command{
		Use:   "plan",
		Short: "Show which changes are due, without beginning any",
		Long: example("mortise shard balance plan") + `Shows what the cluster would begin now if nothing were paused: for each change from
where, to where, why, and what will be better. mortise shard balance apply ID begins
exactly that, unless the placement map has changed meanwhile.
` + exits(69),
		Args: exactArgs(0, "no argument"),
	}
	a.reading(c)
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
		_, err = fmt.Fprintf(a.Out, "\nto begin it: mortise shard balance apply %s\n", p.ID)
		return err
	}
	return c
}
