// Package admincmd implements the commands that inspect and change a cluster: its nodes, shards, pins and settings.
package admincmd

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/mortise-lock/mortise/internal/observe/health"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/ops/internal/cli"
	"github.com/mortise-lock/mortise/placement"
	"github.com/mortise-lock/mortise/proto/textfile"
	"github.com/spf13/cobra"
)

type app struct{ *cli.App }

// Commands returns the commands of this package.
func Commands(shared *cli.App) []*cobra.Command {
	a := app{shared}
	return []*cobra.Command{
		newCluster(a), newNode(a), newShard(a), newPin(a), newStrictOnly(a), newPolicy(a), newQuota(a), newRegion(a),
		newTeam(a), newSettings(a), newOperator(a), newHot(a), newDebug(a), newRecover(a),
	}
}

// placementState combines the placement driver's status with the placement map.
type placementState struct {
	*placementv1.PlacementStatusResponse
	*placementv1.Map
}

// placement fetches the placement driver's status, then waits up to the request timeout for a map that is at least as
// recent.
func (a app) placement(ctx context.Context) (placementState, error) {
	st, err := a.Driver.PlacementStatus(ctx, &placementv1.PlacementStatusRequest{})
	if err != nil {
		return placementState{}, err
	}
	for end := time.Now().Add(a.Timeout); ; {
		m, err := a.Map(ctx)
		if err != nil || m.Generation >= st.MapGeneration || time.Now().After(end) {
			return placementState{st, m}, err
		}
		if err := a.Sleep(ctx, cli.PollInterval/10); err != nil {
			return placementState{}, err
		}
	}
}

// judgeLinks withdraws the driver's verdict that a node is safe to stop if the remaining quorum lacks steady links,
// which the driver's load reports do not show.
func (p placementState) judgeLinks(st *placementv1.ClusterStatusResponse) {
	c := health.NewCluster(st.Map, st.Nodes)
	for _, n := range p.PlacementStatusResponse.GetNodes() {
		if n.SafeToStop && c.Needs(n.Node) {
			n.SafeToStop, n.UnsafeReason = false, "the other voters are not a quorum with steady links"
		}
	}
}

// stallThreshold is how long --wait may see no progress before it prints the planner's notes on blocked changes.
const stallThreshold = 15 * time.Second

// waitFor polls the placement state until pending returns "", and returns the last state. Without --wait it reads
// the state once. A timeout or signal does not cancel the operation in the cluster.
func (a app) waitFor(ctx context.Context, pending func(placementState) string) (p placementState, _ error) {
	changed, last, noted := time.Now(), "", false
	left, err := a.Wait(ctx, func() (left string, err error) {
		if p, err = a.placement(ctx); err != nil {
			return cli.PendingIf(cli.Is(err, cli.Unreachable), err)
		}
		if left = pending(p); left != last {
			changed, last, noted = time.Now(), left, false
		} else if !noted && time.Since(changed) > stallThreshold {
			noted = true
			for _, n := range p.Notes {
				a.Logf("blocked: %s", n)
			}
		}
		return left, nil
	})
	if left != "" && a.Waits() {
		return p, cli.Failf("mortise cluster status",
			"%s: timed out after %v: %s; the operation continues in the background", a.Op, a.WaitLimit(), left)
	}
	return p, err
}

// findNode looks up a node by name, then by ID.
func findNode(m *placementv1.Map, name string) (*placementv1.Node, error) {
	name = strings.TrimSpace(name)
	if i := slices.IndexFunc(m.Nodes, func(n *placementv1.Node) bool { return n.Name == name }); i >= 0 {
		return m.Nodes[i], nil
	}
	id, _ := textfile.Uint(name, 64) // no node has ID 0
	if n := placement.NodeByID(m, id); n != nil {
		return n, nil
	}
	return nil, cli.Errorf(cli.NotFound, "mortise cluster status", "node %s not found", name)
}

// nodeNamesOf maps node IDs to names.
func nodeNamesOf(m *placementv1.Map, ids []uint64) (names []string) {
	for _, id := range ids {
		names = append(names, cli.NodeName(m, id))
	}
	return names
}

// nodeFlag adds a flag that names a node.
func (a app) nodeFlag(c *cobra.Command, name, usage string) *string {
	value := c.Flags().String(name, "", usage)
	a.CompleteFlag(c, name, a.nodeNames)
	return value
}

func (a app) nodeNames(ctx context.Context, _ string) (names []string, err error) {
	m, err := a.Map(ctx)
	for _, n := range m.GetNodes() {
		names = append(names, n.Name)
	}
	return names, err
}

// parseShardID parses a shard ID argument.
func parseShardID(text string) (uint32, error) {
	id, err := textfile.Uint(text, 32)
	if err != nil {
		return 0, cli.Usagef("mortise shard ls", "the shard must be a number, got %q", text)
	}
	return uint32(id), nil
}

func parseShardIDs(texts []string) (ids []uint32, _ error) {
	for _, text := range texts {
		id, err := parseShardID(text)
		if err != nil {
			return nil, err
		}
		ids = append(ids, id)
	}
	return ids, nil
}

func noShard(id uint32) error {
	return cli.Errorf(cli.NotFound, "mortise shard ls", "shard %d not found", id)
}

func (a app) shardIDs(ctx context.Context, _ string) (ids []string, err error) {
	m, err := a.Map(ctx)
	for _, s := range m.GetShards() {
		ids = append(ids, fmt.Sprint(s.Id))
	}
	return ids, err
}
