package cli

import (
	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
	"github.com/spf13/cobra"
)

func newBalancePause(a *app) *cobra.Command {
	var yes bool
	var reason string
	c := &cobra.Command{
		Use:   "pause --reason TEXT",
		Short: "Keep the cluster from changing anything by itself",
		Long: example("mortise shard balance pause --reason sale") + `While it is paused the cluster moves no replicas by itself, not even those of dead
or decommissioned nodes, and evens out no load. What people ask for is done all the
same, and leaderships still leave nodes that drain.
` + exits(69),
		Args: exactArgs(0, "no argument"),
	}
	a.reading(c)
	c.Flags().StringVar(&reason, "reason", "", "required: why, for those who wonder")
	c.Flags().BoolVar(&yes, "yes", false, "do not ask; needed without a terminal")
	c.RunE = func(cmd *cobra.Command, _ []string) error {
		if reason == "" {
			return usagef("mortise shard balance pause --reason TEXT", "--reason is required")
		}
		if err := a.confirm(cmd, yes, "this keeps the cluster from replacing dead nodes and from evening out load, until mortise shard balance resume"); err != nil {
			return err
		}
		return a.updateBalance(cmd, "shard balance pause", &placementv1.UpdateBalanceRequest{PausedBy: new(author()), PauseReason: &reason})
	}
	return c
}
