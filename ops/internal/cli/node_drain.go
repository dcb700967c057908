package cli

import (
	"fmt"

	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
	"github.com/spf13/cobra"
)

func newNodeDrain(a *app) *cobra.Command {
	n := nodeStateCommand{app: a}
	c := &cobra.Command{
		Use:   "drain NODE",
		Short: "Move all leaders off a node before maintenance",
		Long: example("mortise node drain n2 --wait                 # then stop the node") +
			`Transfers all leaders off the node. It keeps its replicas, but receives no new
leaders or replicas until 'mortise node undrain'.

Reports whether the node is safe to stop: it leads no shard, and each of its shards
has a quorum without it. Use --wait, or repeat the command, to check again. A
drained node may be down for six times the balancer's replace-after period before
its replicas are replaced.
` + exitCodesHelp(66, 69),
		Args: exactArgs(1, "one node"),
	}
	n.add(c, "the node is safe to stop")
	c.RunE = func(cmd *cobra.Command, args []string) error {
		op := "node drain " + args[0]
		node, p, err := n.find(cmd.Context(), op, args[0])
		if err != nil {
			return err
		}
		if node.State != placementv1.NodeState_NODE_STATE_DRAINING {
			r := p.node(node.Id)
			plan := fmt.Sprintf("this will move %s off %s and assign it no new work until 'mortise node undrain %s'",
				plural(int(r.Leaders), "leader"), node.Name, node.Name)
			if node.State == placementv1.NodeState_NODE_STATE_DECOMMISSIONING {
				plan += "; its decommission will be cancelled"
			}
			if err := a.confirm(cmd, n.yes, plan); err != nil {
				return err
			}
			if err := n.set(cmd.Context(), op, node, placementv1.NodeState_NODE_STATE_DRAINING); err != nil {
				return err
			}
		}
		safe := func(p placementState) (bool, string) {
			r := p.node(node.Id)
			if r.Leaders > 0 {
				return false, fmt.Sprintf("%s still leads %s", node.Name, plural(int(r.Leaders), "shard"))
			}
			return r.SafeToStop, node.Name + " is not safe to stop: " + r.UnsafeReason
		}
		if n.enabled() {
			p, err = n.waitFor(cmd.Context(), &n.waitOptions, op, safe)
		} else {
			p, err = n.placement(cmd.Context(), op)
		}
		if err != nil {
			return err
		}
		message := node.Name + " is safe to stop: it leads no shards, and its shards have a quorum without it"
		if ok, cause := safe(p); !ok {
			message = "draining: " + cause
			a.logf("run 'mortise node drain %s --wait' to wait until the node is safe to stop", node.Name)
		}
		return n.printResult(p.node(node.Id), message)
	}
	return c
}

func newNodeUndrain(a *app) *cobra.Command {
	n := nodeStateCommand{app: a}
	c := &cobra.Command{
		Use:   "undrain NODE",
		Short: "Return a drained node to service",
		Long: example("mortise node undrain n2 --yes") +
			`Cancels a drain or an unfinished decommission. The node can receive leaders and
replicas again, and the balancer moves load back to it within a few minutes.
` + exitCodesHelp(66, 69),
		Args: exactArgs(1, "one node"),
	}
	n.add(c, "")
	c.RunE = func(cmd *cobra.Command, args []string) error {
		op := "node undrain " + args[0]
		node, p, err := n.find(cmd.Context(), op, args[0])
		if err != nil {
			return err
		}
		if stateName(node.State) != "active" {
			description := "this will return " + node.Name + " to service; it is currently " + stateName(node.State)
			if err := a.confirm(cmd, n.yes, description); err != nil {
				return err
			}
			if err := n.set(cmd.Context(), op, node, placementv1.NodeState_NODE_STATE_ACTIVE); err != nil {
				return err
			}
			if p, err = n.placement(cmd.Context(), op); err != nil {
				return err
			}
		}
		return n.printResult(p.node(node.Id), node.Name+" is active")
	}
	return c
}
