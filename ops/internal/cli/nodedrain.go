package cli

import (
	"fmt"

	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
	"github.com/spf13/cobra"
)

func newNodeDrain(a *app) *cobra.Command {
	n := nodeChange{app: a}
	c := &cobra.Command{
		Use:   "drain NODE",
		Short: "Make a node ready to be stopped for a while",
		Long: example("mortise node drain n2 --wait                 # and then stop it") + `Takes the leaderships off the node and gives it nothing new until mortise node
undrain; its replicas stay. It says whether the node can be stopped now without
anybody noticing: it leads nothing, and each of its shards has a majority without
it, by the word of the nodes that lead them. With --wait it returns when that is
so. Repeat it to ask again. A drained node may stay away for six times as long as
others before its replicas are replaced.
` + exits(66, 69),
		Args: exactArgs(1, "one node"),
	}
	n.add(c, "it can be stopped")
	c.RunE = func(cmd *cobra.Command, args []string) error {
		doing := "node drain " + args[0]
		node, p, err := n.find(cmd.Context(), doing, args[0])
		if err != nil {
			return err
		}
		if node.State != placementv1.NodeState_NODE_STATE_DRAINING {
			r := p.node(node.Id)
			plan := fmt.Sprintf("this takes %s off %s, which gets nothing new until mortise node undrain %s", plural(int(r.Leaders), "leadership"), node.Name, node.Name)
			if node.State == placementv1.NodeState_NODE_STATE_DECOMMISSIONING {
				plan += "; it keeps the replicas that it still has, instead of leaving the cluster"
			}
			if err := a.confirm(cmd, n.yes, plan); err != nil {
				return err
			}
			if err := n.set(cmd.Context(), doing, node, placementv1.NodeState_NODE_STATE_DRAINING); err != nil {
				return err
			}
		}
		safe := func(p placed) (bool, string) {
			r := p.node(node.Id)
			if r.Leaders > 0 {
				return false, fmt.Sprintf("%s leads %s", node.Name, plural(int(r.Leaders), "shard"))
			}
			return r.SafeToStop, node.Name + " can't be stopped: " + r.UnsafeReason
		}
		if n.on() {
			p, err = n.until(cmd.Context(), &n.waiting, doing, safe)
		} else {
			p, err = n.placement(cmd.Context(), doing)
		}
		if err != nil {
			return err
		}
		sentence := node.Name + " can be stopped: it leads nothing, and its shards have a majority without it"
		if is, why := safe(p); !is {
			sentence = "not yet: " + why
			a.sayf("mortise node drain %s --wait tells when it can be stopped", node.Name)
		}
		return n.answer(p.node(node.Id), sentence)
	}
	return c
}
