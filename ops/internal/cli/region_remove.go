package cli

import (
	"fmt"
	"slices"
	"strings"

	"github.com/mortise-lock/mortise/placement"
	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
	"github.com/spf13/cobra"
)

func newRegion(a *app) *cobra.Command {
	return group("region", "Remove a permanently lost region", "admin", "mortise region remove eu --wait",
		newRegionRemove(a))
}

// regionRemoval is the JSON output of region remove.
type regionRemoval struct {
	Region string   `json:"region"`
	Nodes  []string `json:"nodes"`
	Shards []uint32 `json:"shards"`
	// Removed is true if --wait saw the last node leave.
	Removed bool `json:"removed"`
}

// planRegionRemoval fails if the region is reachable or still has lock names.
func planRegionRemoval(st *placementv1.ClusterStatusResponse, region string) (regionRemoval, error) {
	r := regionRemoval{Region: region, Shards: []uint32{}}
	if err := checkRegion(st.Map, region); err != nil {
		return r, err
	}
	for _, s := range st.Nodes {
		n := placement.NodeByID(st.Map, s.Node)
		if n.GetRegion() != region {
			continue
		}
		if r.Nodes = append(r.Nodes, n.Name); s.Reachable {
			return r, &Error{
				Kind: Failed, Err: fmt.Errorf("region %s is not lost: node %s is reachable", region, n.Name),
				Next: "mortise node ls --region " + region,
			}
		}
	}
	if left := placement.PinsIn(st.Map, region); len(left) > 0 {
		return r, &Error{
			Kind: Failed,
			Err:  fmt.Errorf("region %s still has the locks of %s", region, plural(len(left), "pin")),
			Next: "mortise pin promote " + shellQuote(left[0]) + " REGION",
		}
	}
	for _, s := range st.Map.Shards {
		if s.Id != 0 && s.Region == region {
			r.Shards = append(r.Shards, s.Id)
		}
	}
	return r, nil
}

// regionHasLeft reports whether the nodes that the region had in the map before are gone from the map now. Nodes that
// were waiting to rejoin can enter the region as soon as its shards are deleted.
func regionHasLeft(before, now *placementv1.Map, region string) bool {
	return !slices.ContainsFunc(now.Nodes, func(n *placementv1.Node) bool {
		return n.Region == region && n.Id < before.NextNodeId
	})
}

func newRegionRemove(a *app) *cobra.Command {
	var yes bool
	var reason string
	var wait waitOptions
	c := &cobra.Command{
		Use:   "remove REGION",
		Short: "Remove the nodes and shards of a permanently lost region",
		Long: example("mortise region remove eu --wait --reason flood") +
			`Deletes the shards of a region and decommissions its nodes, so that the cluster can
become healthy again. All its nodes must have been unreachable for ten seconds, and
all its pins must have been promoted with 'mortise pin promote'. No lock is affected.

The nodes leave the cluster once the balancer has moved the meta shard's replicas off
them. They cannot return with their data directories. New nodes may reuse their names
and the name of the region.
` + exitCodesHelp(66, 69),
		Aliases: []string{"rm"},
		Args:    exactArgs(1, "one region"),
	}
	a.complete(c, a.regions)
	c.Flags().BoolVar(&yes, "yes", false, yesUsage)
	c.Flags().StringVar(&reason, "reason", "", reasonUsage)
	wait.add(c, "the region's nodes have left")
	c.RunE = func(cmd *cobra.Command, args []string) error {
		ctx, op := cmd.Context(), "region remove "+shellQuote(args[0])
		st, err := a.clusterStatus(ctx, op)
		if err != nil {
			return err
		}
		r, err := planRegionRemoval(st, args[0])
		if err != nil {
			return err
		}
		if err := a.confirm(cmd, yes, fmt.Sprintf("this will permanently remove region %s, with %s and the nodes %s",
			r.Region, plural(len(r.Shards), "empty shard"), strings.Join(r.Nodes, ", "))); err != nil {
			return err
		}
		q := &placementv1.RemoveRegionRequest{Region: r.Region, Actor: currentUser(), Reason: reason}
		if _, err := callOnLostRegion(ctx, a, op, q, placementv1.PlacementServiceClient.RemoveRegion); err != nil {
			return withHint(err, "mortise cluster status")
		}
		if !wait.enabled() {
			return a.printResult(r, fmt.Sprintf("region %s is being removed; see 'mortise node ls'", r.Region))
		}
		if _, err := a.waitFor(ctx, &wait, op, func(p placementState) (bool, string) {
			return regionHasLeft(st.Map, p.Map, r.Region), "the region's nodes are being decommissioned"
		}); err != nil {
			return err
		}
		r.Removed = true
		return a.printResult(r, fmt.Sprintf("region %s has been removed", r.Region))
	}
	return a.outputFlags(c)
}
