package cli

import (
	"fmt"

	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
	"github.com/spf13/cobra"
)

func newNodeDecommission(a *app) *cobra.Command {
	n := nodeChange{app: a}
	c := &cobra.Command{
		Use:   "decommission NODE",
		Short: "Move all that a node has elsewhere and let it leave for good",
		Long: example("mortise node decommission n2 --wait") + `Moves the node's replicas to others, one after the other, while everything is
served. When it has none left it leaves the cluster, and can be stopped and its
disk emptied. A node that is dead can be decommissioned, too. It is rejected where
the others have no room for three replicas of each shard: add a node first. With
--wait it returns when the node has left. mortise node undrain calls it off.
` + exits(66, 69),
		Args: exactArgs(1, "one node"),
	}
	n.add(c, "it has left the cluster")
	c.RunE = func(cmd *cobra.Command, args []string) error {
		doing := "node decommission " + args[0]
		node, p, err := n.find(cmd.Context(), doing, args[0])
		if err != nil {
			return err
		}
		if node.State != placementv1.NodeState_NODE_STATE_DECOMMISSIONING {
			r := p.node(node.Id)
			plan := fmt.Sprintf("this moves %s off %s, which then leaves the cluster for good", plural(int(r.Listed), "replica"), node.Name)
			if err := a.confirm(cmd, n.yes, plan); err != nil {
				return err
			}
		}
		return n.empty(cmd.Context(), doing, node)
	}
	return c
}
