package cli

import (
	"context"
	"fmt"

	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
	"github.com/spf13/cobra"
)

// placedNode is the documented JSON of a node as those see it who place shards.
type placedNode struct {
	ID   uint64 `json:"id"`
	Name string `json:"name"`
	// active, draining, decommissioning or removed.
	State string `json:"state"`
	// Since its last report, or with reported false since anybody listened.
	SilentMS uint64 `json:"silent_ms"`
	Reported bool   `json:"reported"`
	// Down is true after 5 s without a report.
	Down bool `json:"down"`
	// By its own last report; listed are the replicas that the map has on it.
	Leaders  uint32 `json:"leaders"`
	Replicas uint32 `json:"replicas"`
	Listed   uint32 `json:"replicas_listed"`
	// Nobody notices when it stops; else why not.
	SafeToStop   bool   `json:"safe_to_stop"`
	UnsafeReason string `json:"unsafe_reason"`
}

// node finds what is known of a node; one that has left the map is removed.
func (p placed) node(id uint64) placedNode {
	r := placedNode{ID: id, Name: nameOf(p.Map, id), State: "removed", SafeToStop: true}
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
			r.SilentMS, r.Reported, r.Leaders, r.Replicas, r.Listed = n.HeartbeatAgeMs, n.Reported, n.Leaders, n.Replicas, n.ReplicasListed
			r.Down = n.Down
			r.SafeToStop, r.UnsafeReason = n.SafeToStop, n.UnsafeReason
		}
	}
	return r
}

// nodeChange is a command that says what a node is for.
type nodeChange struct {
	*app
	yes    bool
	reason string
	waiting
}

func (n *nodeChange) add(c *cobra.Command, until string) {
	n.reading(c)
	n.complete(c, n.nodeNames)
	c.Flags().BoolVar(&n.yes, "yes", false, "do not ask; needed without a terminal")
	c.Flags().StringVar(&n.reason, "reason", "", "why, for those who read mortise shard balance history")
	if until != "" {
		n.waiting.add(c, until)
	}
}

// find returns a node by name with the state of placement.
func (n *nodeChange) find(ctx context.Context, doing, name string) (*placementv1.Node, placed, error) {
	p, err := n.placement(ctx, doing)
	if err != nil {
		return nil, p, err
	}
	node := nodeNamed(p.Map, name)
	if node == nil {
		return nil, p, noNode(name)
	}
	return node, p, nil
}

// set records the state. What is asked for next sees it.
func (n *nodeChange) set(ctx context.Context, doing string, node *placementv1.Node, s placementv1.NodeState) error {
	_, err := placing(ctx, n.app, doing, &placementv1.SetNodeStateRequest{Node: node.Id, State: s, Actor: author(), Reason: n.reason},
		placementv1.PlacementServiceClient.SetNodeState)
	return err
}

// answer prints what became of a node: a sentence, or the node as JSON.
func (n *nodeChange) answer(r placedNode, sentence string) error {
	if n.output == "json" {
		return n.printJSON(r, "  ")
	}
	_, err := fmt.Fprintln(n.Out, sentence)
	return err
}

// empty sends a node's replicas elsewhere and, with --wait, waits until it has
// left the cluster.
func (n *nodeChange) empty(ctx context.Context, doing string, node *placementv1.Node) error {
	if err := n.set(ctx, doing, node, placementv1.NodeState_NODE_STATE_DECOMMISSIONING); err != nil {
		return orNext(err, "start another node in its region, and then the same again")
	}
	gone := func(p placed) (bool, string) {
		r := p.node(node.Id)
		left := fmt.Sprintf("%s has %s left", node.Name, plural(int(max(r.Replicas, r.Listed)), "replica"))
		if r.Replicas+r.Listed == 0 {
			left = node.Name + " is about to leave the cluster"
		}
		return r.State == "removed", left
	}
	var p placed
	var err error
	if n.on() {
		p, err = n.until(ctx, &n.waiting, doing, gone)
	} else {
		p, err = n.placement(ctx, doing)
	}
	if err != nil {
		return err
	}
	r := p.node(node.Id)
	r.Name = node.Name
	sentence := node.Name + " has left the cluster and can be stopped for good"
	if is, left := gone(p); !is {
		sentence = "not yet: " + left
		n.sayf("mortise node decommission %s --wait tells when it is gone", node.Name)
	}
	return n.answer(r, sentence)
}
