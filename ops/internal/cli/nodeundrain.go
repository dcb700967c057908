package cli

import (
	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
	"github.com/spf13/cobra"
)

func newNodeUndrain(a *app) *cobra.Command {
	n := nodeChange{app: a}
	c := &cobra.Command{
		Use:   "undrain NODE",
		Short: "Let a node take part again",
		Long: example("mortise node undrain n2 --yes") + `Ends a drain, or a decommission that is not finished: the node may lead and get
replicas again. The cluster gives it its part by itself, within some minutes.
` + exits(66, 69),
		Args: exactArgs(1, "one node"),
	}
	n.add(c, "")
	c.RunE = func(cmd *cobra.Command, args []string) error {
		doing := "node undrain " + args[0]
		node, p, err := n.find(cmd.Context(), doing, args[0])
		if err != nil {
			return err
		}
		if stateName(node.State) != "active" {
			if err := a.confirm(cmd, n.yes, "this lets "+node.Name+" lead and get replicas again; it is "+stateName(node.State)+" now"); err != nil {
				return err
			}
			if err := n.set(cmd.Context(), doing, node, placementv1.NodeState_NODE_STATE_ACTIVE); err != nil {
				return err
			}
			if p, err = n.placement(cmd.Context(), doing); err != nil {
				return err
			}
		}
		return n.answer(p.node(node.Id), node.Name+" takes part")
	}
	return c
}
