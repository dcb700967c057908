package admincmd

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"github.com/mortise-lock/mortise/internal/observe/health"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/ops/internal/cli"
	"github.com/mortise-lock/mortise/placement"
	"github.com/spf13/cobra"
)

func newNode(a app) *cobra.Command {
	return cli.Group("node", "Inspect, drain and decommission nodes", "admin", `
		mortise node ls
		mortise node show n2
		mortise node drain n2 --wait                 # before maintenance
		mortise node decommission n2 --wait          # before permanent removal`,
		newNodeLs(a), newNodeShow(a), newNodeDrain(a), newNodeUndrain(a), newNodeDecommission(a), newNodeReplace(a))
}

const (
	active          = placementv1.NodeState_NODE_STATE_ACTIVE
	draining        = placementv1.NodeState_NODE_STATE_DRAINING
	decommissioning = placementv1.NodeState_NODE_STATE_DECOMMISSIONING
)

func stateOf(n *placementv1.Node) placementv1.NodeState { return cmp.Or(n.State, active) }

// node returns the placement driver's view of a node, or nil if it has none.
func (p placementState) node(id uint64) *placementv1.NodePlacement {
	for _, n := range p.PlacementStatusResponse.GetNodes() {
		if n.Node == id {
			return n
		}
	}
	return nil
}

// printNode prints the outcome of a command that has changed a node's admin state.
func (a app) printNode(p placementState, n *placementv1.Node, text string) error {
	r := struct {
		ID uint64
		// State is up, down, draining, decommissioning or removed.
		Name, State string
		*placementv1.NodePlacement
		Node cli.Omit
	}{ID: n.Id, Name: n.Name, State: "removed", NodePlacement: &placementv1.NodePlacement{SafeToStop: true}}
	if now := placement.NodeByID(p.Map, n.Id); now != nil {
		r.State, r.NodePlacement = placement.StateName(now), p.node(n.Id)
		if r.GetDown() && placement.Active(now) {
			r.State = health.Down
		}
	}
	return a.Print(r, text)
}

// nodeChange completes a command that changes the admin state of the node that its argument names. until is the
// condition of --wait.
func (a app) nodeChange(
	c *cobra.Command, until string, run func(context.Context, placementState, *placementv1.Node) error,
) *cobra.Command {
	a.Complete(c, a.nodeNames)
	flags := cli.ChangeFlags{Reason: cli.InHistory, Wait: until}
	return a.Change(c, flags, func(ctx context.Context, args []string) error {
		p, err := a.placement(ctx)
		if err != nil {
			return err
		}
		// A script must also succeed if the node has already become absent.
		isNamed := func(n *placementv1.Node) bool { return n.Name == args[0] }
		if i := slices.IndexFunc(p.Map.AbsentNodes, isNamed); i >= 0 {
			return run(ctx, p, p.Map.AbsentNodes[i])
		}
		n, err := findNode(p.Map, args[0])
		if err != nil {
			return err
		}
		return run(ctx, p, n)
	})
}

// setNodeState has the user confirm the described change and commits it, unless the node is in that state already.
// It then calls waitFor with pending, and fails if another admin takes the node out of the state, because pending would
// then never end, or would mislead.
func (a app) setNodeState(
	ctx context.Context, n *placementv1.Node, s placementv1.NodeState, plan string, pending func(placementState) string,
) (p placementState, err error) {
	var set *placementv1.SetNodeStateResponse
	if stateOf(n) != s {
		if err := a.Confirm("this will %s", plan); err != nil {
			return p, err
		}
		set, err = a.Driver.SetNodeState(ctx, &placementv1.SetNodeStateRequest{Node: n.Id, State: s})
		if s == decommissioning {
			err = cli.WithHint(err, "add a node to the region, then retry")
		}
		if err != nil {
			return p, err
		}
	}
	var other *placementv1.Node
	p, err = a.waitFor(ctx, func(p placementState) string {
		now := placement.NodeByID(p.Map, n.Id)
		if now != nil && stateOf(now) != s && p.Generation >= set.GetMapGeneration() {
			other = now
			return ""
		}
		return pending(p)
	})
	if other != nil {
		return p, cli.Failf("mortise shard balance history", "%s: another admin has since made the node %s",
			a.Op, placement.StateName(other))
	}
	return p, err
}

func newNodeDrain(a app) *cobra.Command {
	c := &cobra.Command{
		Use:   "drain NODE",
		Short: "Move all leaders off a node before maintenance",
		Long: cli.Example("mortise node drain n2 --wait                 # then stop the node") +
			`Transfers all leaders off the node. It keeps its replicas, but receives no new
leaders or replicas until 'mortise node undrain'.

Reports whether the node is safe to stop: it leads no shard, and each of its shards
has a quorum with steady links without it. Use --wait, or repeat the command, to
check again. A drained node may be down for six times the balancer's replace-after
period before its replicas are replaced. Without a drain, that can start after 20 s.
` + cli.ExitCodes(66, 69),
		Args: cli.ExactArgs(1, "one node"),
	}
	return a.nodeChange(c, "the node is safe to stop", a.drain)
}

func (a app) drain(ctx context.Context, p placementState, n *placementv1.Node) error {
	plan := fmt.Sprintf("move %s off %s and assign it no new work until 'mortise node undrain %[2]s'",
		cli.Plural(p.node(n.Id).GetLeaders(), "leader"), n.Name)
	if n.State == decommissioning {
		plan += "; its decommission will be cancelled"
	}
	pending := func(p placementState) string {
		if p.node(n.Id).GetSafeToStop() {
			st, err := a.ClusterStatus(ctx)
			if err != nil {
				return "the links of the other nodes are unknown: " + err.Error()
			}
			p.judgeLinks(st)
		}
		switch r := p.node(n.Id); {
		case r.GetLeaders() > 0:
			return n.Name + " still leads " + cli.Plural(r.Leaders, "shard")
		case !r.GetSafeToStop() && placement.NodeByID(p.Map, n.Id) != nil:
			return n.Name + " is not safe to stop: " + r.GetUnsafeReason()
		}
		return ""
	}
	var left string // of the last check, which a new sample of the links could contradict
	p, err := a.setNodeState(ctx, n, draining, plan, func(p placementState) string {
		left = pending(p)
		return left
	})
	if err != nil {
		return err
	}
	if left != "" {
		a.Logf("run 'mortise node drain %s --wait' to wait until the node is safe to stop", n.Name)
		return a.printNode(p, n, "draining: "+left)
	}
	return a.printNode(p, n, n.Name+" is safe to stop: it leads no shards, and its shards have a quorum without it")
}

func newNodeUndrain(a app) *cobra.Command {
	c := &cobra.Command{
		Use:   "undrain NODE",
		Short: "Return a drained node to service",
		Long: cli.Example("mortise node undrain n2 --yes") +
			`Cancels a drain or an unfinished decommission. The node can receive leaders and
replicas again. The balancer gives it leaders only when another node is busy.
` + cli.ExitCodes(66, 69),
		Args: cli.ExactArgs(1, "one node"),
	}
	return a.nodeChange(c, "", func(ctx context.Context, _ placementState, n *placementv1.Node) error {
		p, err := a.setNodeState(ctx, n, active,
			"return "+n.Name+" to service; it is "+placement.StateName(n), func(placementState) string { return "" })
		if err != nil {
			return err
		}
		return a.printNode(p, n, n.Name+" is back in service")
	})
}

func newNodeDecommission(a app) *cobra.Command {
	c := &cobra.Command{
		Use:   "decommission NODE",
		Short: "Move all replicas off a node and remove it from the cluster",
		Long: cli.Example("mortise node decommission n2 --wait") +
			`Moves the node's replicas to other nodes without downtime, then permanently removes
it from the cluster. Afterwards it is safe to stop the node and erase its data. Dead
nodes can be decommissioned too.

The request is rejected if the remaining nodes cannot host three replicas of each
shard; add a node first. To cancel, run 'mortise node undrain'.
` + cli.ExitCodes(66, 69),
		Args: cli.ExactArgs(1, "one node"),
	}
	return a.nodeChange(c, "the node has been removed",
		func(ctx context.Context, p placementState, n *placementv1.Node) error {
			return a.decommission(ctx, p, n, "")
		})
}

// decommission starts decommissioning the node and, with --wait, waits for its removal. note ends the description of
// the change.
func (a app) decommission(ctx context.Context, p placementState, n *placementv1.Node, note string) error {
	pending := func(p placementState) string {
		r := p.node(n.Id)
		switch left := max(r.GetReplicas(), r.GetReplicasListed()); {
		case placement.NodeByID(p.Map, n.Id) == nil:
			return ""
		case left > 0:
			return n.Name + " has " + cli.Plural(left, "replica") + " left"
		}
		return n.Name + " is about to be removed"
	}
	plan := fmt.Sprintf("move %s off %s and permanently remove it from the cluster%s",
		cli.Plural(p.node(n.Id).GetReplicasListed(), "replica"), n.Name, note)
	p, err := a.setNodeState(ctx, n, decommissioning, plan, pending)
	if err != nil {
		return err
	}
	if left := pending(p); left != "" {
		a.Logf("run 'mortise node decommission %s --wait' to wait until the node is removed", n.Name)
		return a.printNode(p, n, "decommissioning: "+left)
	}
	return a.printNode(p, n, n.Name+" was removed from the cluster and can be shut down")
}

func newNodeReplace(a app) *cobra.Command {
	c := &cobra.Command{
		Use:   "replace OLD --by NEW",
		Short: "Decommission a node once its replacement has joined",
		Long: cli.Example("mortise node replace n2 --by n5 --wait") +
			`Checks that the new node has joined, then decommissions the old one, whether it is
up or down. First start the new node in the old node's zone, with a new name and an
empty data_dir; it joins automatically. The balancer chooses where each replica
goes, and prefers the least loaded node.

With --wait, waits for the new node to join and for the old one to be removed.
` + cli.ExitCodes(66, 69),
		Args: cli.ExactArgs(1, "one node"),
	}
	by := a.nodeFlag(c, "by", "name of the new node")
	return a.nodeChange(cli.Require(c, "by"), "the old node has been removed",
		func(ctx context.Context, _ placementState, old *placementv1.Node) error {
			return a.replace(ctx, old, *by)
		})
}

func (a app) replace(ctx context.Context, old *placementv1.Node, by string) error {
	var next *placementv1.Node
	var missing string
	p, err := a.waitFor(ctx, func(p placementState) string {
		if next, _ = findNode(p.Map, by); next == nil {
			missing = by + " has not joined; start it with an empty data_dir"
		} else if r := p.node(next.Id); !r.GetReported() || r.Down {
			missing = by + " has joined but is not reporting"
		} else {
			missing = ""
		}
		return missing
	})
	again := "mortise " + a.Op + " --by "
	switch {
	case missing != "" && cli.Is(err, cli.Failed):
		return cli.Failf(again+by+" --wait", "%s: nothing was changed: %s", a.Op, missing)
	case err != nil:
		return err
	case missing != "":
		return cli.Errorf(cli.NotFound, again+by+" --wait", "--by: %s", missing)
	case next.Id == old.Id:
		return cli.Usagef(again+"NEW", "--by must name a node other than %s", old.Name)
	case !placement.Active(next):
		return cli.Usagef("mortise node undrain "+next.Name, "--by must be up; %s is %s",
			next.Name, placement.StateName(next))
	case next.Region != old.Region:
		return cli.Usagef("mortise cluster status", "--by must be in the same region as %s (%s), but %s is in %s",
			old.Name, old.Region, next.Name, next.Region)
	}
	note := "; its replacement is " + next.Name
	if next.Zone != old.Zone {
		note += fmt.Sprintf(" (in zone %q, not %q; zone constraints still apply)", next.Zone, old.Zone)
	}
	return a.decommission(ctx, p, old, note)
}
