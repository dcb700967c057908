package cli

import (
	"context"
	"errors"
	"fmt"
	"time"

	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
	"github.com/spf13/cobra"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

func newCluster(a *app) *cobra.Command {
	return group("cluster", "Check, upgrade and export the cluster", "admin", `
		mortise cluster status
		mortise cluster diagnose                     # the cause of a problem, and its remedy`,
		newClusterStatus(a), newClusterDiagnose(a), newClusterVerify(a), newClusterUpgrade(a), newClusterExport(a))
}

func (a *app) clusterStatus(ctx context.Context, op string) (*placementv1.ClusterStatusResponse, error) {
	return call(ctx, a, op, func(ctx context.Context, cc *grpc.ClientConn) (*placementv1.ClusterStatusResponse, error) {
		st, err := placementv1.NewPlacementServiceClient(cc).ClusterStatus(ctx, &placementv1.ClusterStatusRequest{})
		if err == nil && (st.Health == nil || len(st.Shards) != len(st.Map.GetShards())) {
			return nil, status.Error(codes.FailedPrecondition,
				"the server reports no health; it is older than this CLI")
		}
		return st, err
	})
}

// clusterStatusResult is the JSON output of cluster status.
type clusterStatusResult struct {
	ClusterID             string      `json:"cluster_id"`
	MapGeneration         uint64      `json:"map_generation"`
	Regions               []regionRow `json:"regions"`
	State                 string      `json:"state"`
	Health                string      `json:"health"`
	BalancerPaused        bool        `json:"balancer_paused"`
	Nodes                 uint32      `json:"nodes"`
	NodesDown             int         `json:"nodes_down"`
	NodesLowOnSpace       int         `json:"nodes_low_on_space"`
	NodesNotReady         int         `json:"nodes_not_ready"`
	Shards                uint32      `json:"shards"`
	ShardsWithoutLeader   int         `json:"shards_without_leader"`
	ShardsWithoutQuorum   int         `json:"shards_without_quorum"`
	ShardsUnderReplicated int         `json:"shards_under_replicated"`
	ShardsLagging         int         `json:"shards_lagging"`
	Holds                 uint64      `json:"holds"`
	Waits                 uint64      `json:"waits"`
	CountsComplete        bool        `json:"counts_complete"`
}

func newClusterStatus(a *app) *cobra.Command {
	var wait time.Duration
	c := &cobra.Command{
		Use:   "status",
		Short: "Show cluster health",
		Long: example(`
			mortise cluster status
			mortise cluster status --wait 5m             # between the steps of a rolling restart`) +
			`Reports the cluster's health. In JSON, state is one of:

  healthy      every node is ready and every replica is up to date
  degraded     all locks are served, but a node is down, not ready or full, or a
               shard is under-replicated or has a lagging replica
  unavailable  the meta shard or a shard with locks has no leader or no quorum

Unavailable exits with 69; degraded with 0, or after --wait with 3. A paused
balancer is reported but does not change the state. Holds and waiters are counted
only in shards with a leader; counts_complete is false while a shard has none.
shards_without_quorum counts shards with a leader but no quorum of up-to-date
replicas.

Each region is also reported separately, as seen from the queried gateway. A region
that appears down may only be partitioned and still serve its own locks.
` + exitCodesHelp(3, 69),
		Args: exactArgs(0, "no arguments"),
	}
	a.outputFlags(c)
	waits := waitFlag(c, &wait, "wait until the cluster is healthy, with an optional timeout such as 5m")
	c.RunE = func(cmd *cobra.Command, _ []string) error {
		st, err := a.clusterStatus(cmd.Context(), "cluster status")
		if waits() {
			st, err = a.waitHealthy(cmd.Context(), st, err, wait)
		}
		if err != nil {
			return err
		}
		h, regions := st.Health, regionRows(st.Regions)
		if a.output == "json" {
			err = a.printJSON(clusterStatusResult{
				ClusterID: st.Map.ClusterId, MapGeneration: st.Map.Generation, Regions: regions,
				State: enumName(h.State, "HEALTH_STATE_"), Health: h.Summary, BalancerPaused: h.BalancerPaused,
				Nodes: h.Nodes, NodesDown: len(h.NodesDown), NodesLowOnSpace: len(h.NodesLowOnSpace),
				NodesNotReady: len(h.NodesNotReady), Shards: h.Shards,
				ShardsWithoutLeader: len(h.ShardsWithoutLeader), ShardsWithoutQuorum: len(h.ShardsWithoutQuorum),
				ShardsUnderReplicated: len(h.ShardsUnderReplicated), ShardsLagging: len(h.ShardsLagging),
				Holds: h.Holds, Waits: h.Waits, CountsComplete: len(h.ShardsWithoutLeader) == 0,
			}, "  ")
		} else {
			_, err = fmt.Fprintf(a.Out, "cluster %s: %s\n%s, %s, map generation %d\n%s\n", st.Map.ClusterId, h.Summary,
				plural(int(h.Nodes), "node"), plural(int(h.Shards), "shard"), st.Map.Generation, holdCounts(h))
			if len(regions) > 1 && err == nil {
				var table [][]string
				for _, r := range regions {
					table = append(table, []string{
						r.Name, fmt.Sprint(r.Nodes), fmt.Sprint(r.Shards), fmt.Sprint(r.Holds), fmt.Sprint(r.Waits),
						r.Health,
					})
				}
				fmt.Fprintln(a.Out)
				err = a.print(nil, "REGION NODES SHARDS HOLDS WAITS HEALTH", table)
			}
		}
		next := "mortise node ls"
		if len(h.NodesNotReady)+len(h.NodesLowOnSpace) == 0 {
			next = "mortise shard ls"
		}
		if len(h.NodesDown) > 0 {
			next = "restart the unreachable nodes; 'mortise node ls' lists them"
			for _, r := range regions {
				if r.NodesDown == r.Nodes && len(regions) > 1 {
					next = "query a gateway in region " + r.Name +
						", which may be partitioned and still serving its own locks"
				}
			}
		}
		switch {
		case err != nil:
			return err
		case h.State == placementv1.HealthState_HEALTH_STATE_UNAVAILABLE:
			if len(h.NodesDown) == 0 {
				next = "mortise shard ls"
			}
			n := len(h.ShardsWithoutLeader) + len(h.ShardsWithoutQuorum)
			return &Error{
				Kind: Unreachable, Err: fmt.Errorf("%d of %d shards are unavailable", n, h.Shards), Next: next,
			}
		case waits() && h.State != placementv1.HealthState_HEALTH_STATE_HEALTHY:
			return &Error{Kind: Degraded, Err: fmt.Errorf("the cluster is still degraded after %v", wait), Next: next}
		}
		return nil
	}
	return c
}

// waitHealthy polls until the cluster is healthy or limit elapses, and returns the last result. st and err
// are the result of the caller's first poll.
func (a *app) waitHealthy(
	ctx context.Context, st *placementv1.ClusterStatusResponse, err error, limit time.Duration,
) (*placementv1.ClusterStatusResponse, error) {
	start, reported := time.Now(), ""
	for {
		var cliErr *Error
		cause := ""
		switch {
		case errors.As(err, &cliErr) && cliErr.Kind != Unreachable:
			return nil, err
		case err != nil:
			cause = cliErr.Err.Error()
		case st.Health.State == placementv1.HealthState_HEALTH_STATE_HEALTHY:
			return st, nil
		default:
			cause = st.Health.Summary
		}
		pause := nextPoll(start, limit)
		if pause == 0 {
			return st, err
		}
		if cause != reported {
			reported = cause
			a.logf("waiting: %s", cause)
		}
		if err := a.sleep(ctx, pause); err != nil {
			return nil, err
		}
		st, err = a.clusterStatus(ctx, "cluster status")
	}
}

// regionRow is the JSON output for the health of one region.
type regionRow struct {
	Name string `json:"name"`
	// State is healthy, degraded or unavailable.
	State               string `json:"state"`
	Health              string `json:"health"`
	Nodes               uint32 `json:"nodes"`
	NodesDown           uint32 `json:"nodes_down"`
	Shards              uint32 `json:"shards"`
	ShardsWithoutLeader int    `json:"shards_without_leader"`
	Holds               uint64 `json:"holds"`
	Waits               uint64 `json:"waits"`
}

func regionRows(regions []*placementv1.Health) []regionRow {
	rows := []regionRow{}
	for _, h := range regions {
		rows = append(rows, regionRow{h.Region, enumName(h.State, "HEALTH_STATE_"), h.Summary, h.Nodes,
			uint32(len(h.NodesDown)),
			h.Shards, len(h.ShardsWithoutLeader), h.Holds, h.Waits})
	}
	return rows
}

// holdCounts formats the number of holds and waiters, which is known only for shards with a leader.
func holdCounts(h *placementv1.Health) string {
	leaderless := len(h.ShardsWithoutLeader)
	if leaderless > 0 && leaderless == int(h.Shards) {
		return "holds and waiters: unknown while no shard has a leader"
	}
	text := plural(int(h.Holds), "hold") + ", " + plural(int(h.Waits), "waiter")
	if leaderless > 0 {
		text += ", excluding " + plural(leaderless, "shard") + " without a leader"
	}
	return text
}
