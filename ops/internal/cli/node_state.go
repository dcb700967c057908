package cli

import (
	"context"
	"fmt"

	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
	"github.com/spf13/cobra"
)

// nodePlacementRow is the JSON output for a node as seen by the placement driver.
type nodePlacementRow struct {
	ID   uint64 `json:"id"`
	Name string `json:"name"`
	// State is active, draining, decommissioning or removed.
	State string `json:"state"`
	// HeartbeatAgeMS is the time since the last report or, if Reported is false, since the placement driver began to
	// expect one.
	HeartbeatAgeMS uint64 `json:"heartbeat_age_ms"`
	Reported       bool   `json:"reported"`
	// Down is true after 5 s without a report.
	Down bool `json:"down"`
	// Leaders and Replicas are the counts that the node last reported. Listed is the number of its replicas
	// in the placement map.
	Leaders  uint32 `json:"leaders"`
	Replicas uint32 `json:"replicas"`
	Listed   uint32 `json:"replicas_listed"`
	// SafeToStop is true if stopping the node interrupts no shard. Otherwise UnsafeReason explains why.
	SafeToStop   bool   `json:"safe_to_stop"`
	UnsafeReason string `json:"unsafe_reason"`
}

// node returns the row for a node. A node that is not in the map has state "removed".
func (p placementState) node(id uint64) nodePlacementRow {
	r := nodePlacementRow{ID: id, Name: nodeName(p.Map, id), State: "removed", SafeToStop: true}
	for _, n := range p.Map.Nodes {
		if n.Id == id {
			r.State, r.SafeToStop = stateName(n.State), false
		}
	}
	if r.State == "removed" {
		return r
	}
	for _, n := range p.PlacementStatusResponse.Nodes {
		if n.Node == id {
			r.HeartbeatAgeMS, r.Reported, r.Leaders, r.Replicas, r.Listed = n.HeartbeatAgeMs, n.Reported, n.Leaders,
				n.Replicas, n.ReplicasListed
			r.Down = n.Down
			r.SafeToStop, r.UnsafeReason = n.SafeToStop, n.UnsafeReason
		}
	}
	return r
}

// nodeStateCommand holds the flags and logic shared by the commands that change a node's admin state.
type nodeStateCommand struct {
	*app
	yes    bool
	reason string
	waitOptions
}

func (n *nodeStateCommand) add(c *cobra.Command, until string) {
	n.outputFlags(c)
	n.complete(c, n.nodeNames)
	c.Flags().BoolVar(&n.yes, "yes", false, yesUsage)
	c.Flags().StringVar(&n.reason, "reason", "", reasonUsage)
	if until != "" {
		n.waitOptions.add(c, until)
	}
}

// find fetches the placement state and looks up a node by name or ID.
func (n *nodeStateCommand) find(ctx context.Context, op, name string) (*placementv1.Node, placementState, error) {
	p, err := n.placement(ctx, op)
	if err != nil {
		return nil, p, err
	}
	node := nodeNamed(p.Map, name)
	if node == nil {
		return nil, p, noNode(name)
	}
	return node, p, nil
}

// set commits the node's admin state. Later status requests observe it.
func (n *nodeStateCommand) set(ctx context.Context, op string, node *placementv1.Node, s placementv1.NodeState) error {
	_, err := callPlacement(ctx, n.app, op, &placementv1.SetNodeStateRequest{
		Node: node.Id, State: s, Actor: currentUser(), Reason: n.reason,
	}, placementv1.PlacementServiceClient.SetNodeState)
	return err
}

// decommission starts decommissioning the node and, with --wait, waits for its removal.
func (n *nodeStateCommand) decommission(ctx context.Context, op string, node *placementv1.Node) error {
	if err := n.set(ctx, op, node, placementv1.NodeState_NODE_STATE_DECOMMISSIONING); err != nil {
		return withHint(err, "add a node to the region, then retry")
	}
	gone := func(p placementState) (bool, string) {
		r := p.node(node.Id)
		left := fmt.Sprintf("%s has %s left", node.Name, plural(int(max(r.Replicas, r.Listed)), "replica"))
		if r.Replicas+r.Listed == 0 {
			left = node.Name + " is about to be removed"
		}
		return r.State == "removed", left
	}
	var p placementState
	var err error
	if n.enabled() {
		p, err = n.waitFor(ctx, &n.waitOptions, op, gone)
	} else {
		p, err = n.placement(ctx, op)
	}
	if err != nil {
		return err
	}
	r := p.node(node.Id)
	r.Name = node.Name
	message := node.Name + " was removed from the cluster and can be shut down"
	if ok, left := gone(p); !ok {
		message = "decommissioning: " + left
		n.logf("run 'mortise node decommission %s --wait' to wait until the node is removed", node.Name)
	}
	return n.printResult(r, message)
}
