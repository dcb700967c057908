package cli

import (
	"errors"
	"fmt"
	"strings"

	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
	"github.com/spf13/cobra"
)

func newNodeDecommission(a *app) *cobra.Command {
	n := nodeStateCommand{app: a}
	c := &cobra.Command{
		Use:   "decommission NODE",
		Short: "Move all replicas off a node and remove it from the cluster",
		Long: example("mortise node decommission n2 --wait") +
			`Moves the node's replicas to other nodes without downtime, then permanently removes
it from the cluster. Afterwards it is safe to stop the node and erase its data. Dead
nodes can be decommissioned too.

The request is rejected if the remaining nodes cannot host three replicas of each
shard; add a node first. To cancel, run 'mortise node undrain'.
` + exitCodesHelp(66, 69),
		Args: exactArgs(1, "one node"),
	}
	n.add(c, "the node has been removed")
	c.RunE = func(cmd *cobra.Command, args []string) error {
		op := "node decommission " + args[0]
		node, p, err := n.find(cmd.Context(), op, args[0])
		if err != nil {
			return err
		}
		if node.State != placementv1.NodeState_NODE_STATE_DECOMMISSIONING {
			r := p.node(node.Id)
			plan := fmt.Sprintf("this will move %s off %s and permanently remove it from the cluster",
				plural(int(r.Listed), "replica"), node.Name)
			if err := a.confirm(cmd, n.yes, plan); err != nil {
				return err
			}
		}
		return n.decommission(cmd.Context(), op, node)
	}
	return c
}

func newNodeReplace(a *app) *cobra.Command {
	n := nodeStateCommand{app: a}
	var by string
	c := &cobra.Command{
		Use:   "replace OLD --by NEW",
		Short: "Decommission a node once its replacement has joined",
		Long: example("mortise node replace n2 --by n5 --wait") +
			`Checks that the new node has joined, then decommissions the old one, whether it is
up or down. First start the new node in the old node's zone, with a new name and an
empty data_dir; it joins automatically. The balancer chooses where each replica
goes, and prefers the least loaded node.

With --wait, waits for the new node to join and for the old one to be removed.
` + exitCodesHelp(66, 69),
		Args: exactArgs(1, "one node"),
	}
	n.add(c, "the old node has been removed")
	a.nodeFlag(c, &by, "by", "name of the new node (required)")
	c.RunE = func(cmd *cobra.Command, args []string) error {
		op, again := "node replace "+args[0], "mortise node replace "+args[0]+" --by "+by
		if by == "" {
			return usagef(again+"NEW", "--by is required")
		}
		old, p, err := n.find(cmd.Context(), op, args[0])
		if err != nil {
			return err
		}
		joined := func(p placementState) (bool, string) {
			node := nodeNamed(p.Map, by)
			if node == nil {
				return false, by + " has not joined; start it with an empty data_dir"
			}
			r := p.node(node.Id)
			return r.Reported && !r.Down, by + " has joined but is not sending heartbeats"
		}
		if ok, cause := joined(p); !ok && !n.enabled() {
			return &Error{Kind: NotFound, Err: fmt.Errorf("--by: %s", cause), Next: again + " --wait"}
		}
		if p, err = n.waitFor(cmd.Context(), &n.waitOptions, op, joined); err != nil {
			if e, ok := errors.AsType[*Error](err); ok && e.Kind == Failed {
				_, cause := joined(p)
				e.Err, e.Next = fmt.Errorf("%s: nothing was changed: %s", op, cause), again+" --wait"
			}
			return err
		}
		next := nodeNamed(p.Map, by)
		switch {
		case next.Id == old.Id:
			return usagef(again[:strings.LastIndex(again, " ")]+" NEW", "--by must name a node other than %s", old.Name)
		case stateName(next.State) != "active":
			return usagef("mortise node undrain "+next.Name, "--by must be an active node; %s is %s",
				next.Name, stateName(next.State))
		case next.Region != old.Region:
			return usagef("mortise node ls", "--by must be in the same region as %s (%s), but %s is in %s",
				old.Name, old.Region, next.Name, next.Region)
		}
		if old.State != placementv1.NodeState_NODE_STATE_DECOMMISSIONING {
			plan := fmt.Sprintf("this will move %s off %s and permanently remove it from the cluster; its "+
				"replacement is %s", plural(int(p.node(old.Id).Listed), "replica"), old.Name, next.Name)
			if next.Zone != old.Zone {
				plan += fmt.Sprintf(" (in zone %q, not %q; zone constraints still apply)", next.Zone, old.Zone)
			}
			if err := a.confirm(cmd, n.yes, plan); err != nil {
				return err
			}
		}
		return n.decommission(cmd.Context(), op, old)
	}
	return c
}
