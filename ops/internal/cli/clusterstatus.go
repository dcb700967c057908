package cli

import (
	"context"
	"errors"
	"fmt"
	"time"

	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
	"github.com/spf13/cobra"
)

func newClusterStatus(a *app) *cobra.Command {
	var wait time.Duration
	c := &cobra.Command{
		Use:   "status",
		Short: "Say in words how the cluster is",
		Long: example(`
			mortise cluster status
			mortise cluster status --wait 5m             # between the steps of a rolling restart`) + `Reports the cluster's health. In JSON, state is one of:

  healthy      every node is ready and every replica is up to date
  degraded     all names are served, but a node is down, not ready or full, or a shard
               is under-replicated or has a lagging replica
  unavailable  the meta shard or a shard with names has no leader or no quorum

Unavailable exits with 69; degraded with 0, or after --wait with 3. A paused balancer
is reported but does not change the state. Holds and waiters are counted only in
shards with a leader; counts_complete is false while a shard has none.
shards_in_doubt counts shards with a leader but no quorum of up-to-date replicas.

Of several regions it tells each by itself, as seen from the gateway that is asked: a
region that is cut off goes on with its own locks, and says the same of the others.
` + exits(3, 69),
		Args: exactArgs(0, "no argument"),
	}
	a.reading(c)
	waits := waitFlag(c, &wait, "return when the cluster is healthy, or after this time, such as 5m; 0: wait without end")
	c.RunE = func(cmd *cobra.Command, _ []string) error {
		st, err := a.clusterStatus(cmd.Context(), "cluster status")
		if waits() {
			st, err = a.untilHealthy(cmd.Context(), st, err, wait)
		}
		if err != nil {
			return err
		}
		h, regions := st.Health, regionRows(st.Regions)
		if a.output == "json" {
			err = a.printJSON(map[string]any{
				"cluster_id": st.Map.ClusterId, "map_generation": st.Map.Generation, "regions": regions,
				"state": healthStateName(h.State), "health": h.Summary, "balancer_paused": h.BalancerPaused,
				"nodes": h.Nodes, "nodes_down": len(h.NodesDown), "nodes_low_on_space": len(h.NodesLowOnSpace),
				"nodes_not_ready": len(h.NodesNotReady), "shards": h.Shards,
				"shards_without_leader": len(h.ShardsWithoutLeader), "shards_in_doubt": len(h.ShardsWithoutQuorum),
				"shards_under_replicated": len(h.ShardsUnderReplicated), "shards_lagging": len(h.ShardsLagging),
				"holds": h.Holds, "waits": h.Waits, "counts_complete": len(h.ShardsWithoutLeader) == 0,
			}, "  ")
		} else {
			_, err = fmt.Fprintf(a.Out, "cluster %s: %s\n%s, %s, map generation %d\n%s\n", st.Map.ClusterId, h.Summary,
				plural(int(h.Nodes), "node"), plural(int(h.Shards), "shard"), st.Map.Generation, holdCounts(h))
			if len(regions) > 1 && err == nil {
				var table [][]string
				for _, r := range regions {
					table = append(table, []string{r.Name, fmt.Sprint(r.Nodes), fmt.Sprint(r.Shards), fmt.Sprint(r.Holds), fmt.Sprint(r.Waits), r.Health})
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
			next = "start the nodes that don't answer; mortise node ls shows where they are"
			for _, r := range regions {
				if r.NodesDown == r.Nodes && len(regions) > 1 {
					next = "the same at a gateway in region " + r.Name + ", which may only be cut off from here and go on with its own locks"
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
			return &Error{Kind: Unreachable, Err: fmt.Errorf("%d of %d shards are unavailable", n, h.Shards), Next: next}
		case waits() && h.State != placementv1.HealthState_HEALTH_STATE_HEALTHY:
			return &Error{Kind: Degraded, Err: fmt.Errorf("the cluster serves, but was not healthy within %v", wait), Next: next}
		}
		return nil
	}
	return c
}

// untilHealthy looks again until the cluster is healthy or the time is over, and
// returns what it saw last. It begins with what was seen already.
func (a *app) untilHealthy(ctx context.Context, st *placementv1.ClusterStatusResponse, err error, limit time.Duration) (*placementv1.ClusterStatusResponse, error) {
	begun, told := time.Now(), ""
	for {
		var own *Error
		why := ""
		switch {
		case errors.As(err, &own) && own.Kind != Unreachable:
			return nil, err
		case err != nil:
			why = own.Err.Error()
		case st.Health.State == placementv1.HealthState_HEALTH_STATE_HEALTHY:
			return st, nil
		default:
			why = st.Health.Summary
		}
		pause := nextLook(begun, limit)
		if pause == 0 {
			return st, err
		}
		if why != told {
			told = why
			a.sayf("waiting: %s", why)
		}
		if err := a.rest(ctx, pause); err != nil {
			return nil, err
		}
		st, err = a.clusterStatus(ctx, "cluster status")
	}
}
