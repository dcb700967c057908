package cli

import (
	"errors"
	"fmt"

	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
	"github.com/spf13/cobra"
)

func newBalanceApply(a *app) *cobra.Command {
	var yes bool
	var w waiting
	c := &cobra.Command{
		Use:   "apply PLAN",
		Short: "Begin exactly the changes of a plan",
		Long: example("mortise shard balance apply 7-3 --wait") + `Begins the changes that mortise shard balance plan showed under this id, also while
the cluster's own changes are paused. It rejects when the placement map has changed
since: make a new plan then. With --wait it returns when they are over.
` + exits(66, 69),
		Args: exactArgs(1, "one id, as balance plan shows it"),
	}
	a.reading(c)
	c.Flags().BoolVar(&yes, "yes", false, "do not ask; needed without a terminal")
	w.add(c, "all its changes are over")
	c.RunE = func(cmd *cobra.Command, args []string) error {
		doing, by := "shard balance apply", author()
		if err := a.confirm(cmd, yes, "this begins the changes of plan "+args[0]); err != nil {
			return err
		}
		before, err := a.placement(cmd.Context(), doing)
		if err != nil {
			return err
		}
		r, err := placing(cmd.Context(), a, doing, &placementv1.ApplyPlanRequest{Id: args[0], Actor: by}, placementv1.PlacementServiceClient.ApplyPlan)
		if err != nil {
			return orNext(err, "mortise shard balance plan")
		}
		for _, why := range r.Rejected {
			a.sayf("something was in the way: %s", why)
		}
		if w.on() {
			first := before.NextOperatorId
			if _, err := a.untilEnded(cmd.Context(), &w, doing, func(c change) bool { return c.by == by && c.id >= first }); err != nil {
				return err
			}
		}
		if a.output == "json" {
			err = a.printJSON(map[string]any{"begun": r.Started, "rejected": append([]string{}, r.Rejected...)}, "  ")
		} else {
			_, err = fmt.Fprintf(a.Out, "%s begun\n", plural(int(r.Started), "change"))
		}
		if err == nil && r.Started == 0 && len(r.Rejected) > 0 {
			err = &Error{Kind: Failed, Err: errors.New("nothing was changed"), Next: "mortise shard balance plan"}
		}
		return err
	}
	return c
}
