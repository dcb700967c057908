package cli

import (
	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
	"github.com/spf13/cobra"
)

func newBalanceResume(a *app) *cobra.Command {
	var yes bool
	c := &cobra.Command{
		Use:   "resume",
		Short: "Let the cluster change things by itself again",
		Long: example("mortise shard balance resume") + `Ends mortise shard balance pause. What is due begins at once; mortise shard balance
plan shows it before.
` + exits(69),
		Args: exactArgs(0, "no argument"),
	}
	a.reading(c)
	c.Flags().BoolVar(&yes, "yes", false, "do not ask; needed without a terminal")
	c.RunE = func(cmd *cobra.Command, _ []string) error {
		if err := a.confirm(cmd, yes, "this lets the cluster move replicas and even out load by itself again"); err != nil {
			return err
		}
		return a.updateBalance(cmd, "shard balance resume", &placementv1.UpdateBalanceRequest{PausedBy: new("")})
	}
	return c
}
