package cli

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/mortise-lock/mortise/placement"
	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
	"github.com/spf13/cobra"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

func newServerInit(a *app) *cobra.Command {
	var nodes, shards, replicas uint32
	var floor uint64
	var yes bool
	var wait waitOptions
	var from predecessor
	c := &cobra.Command{
		Use:   "init",
		Short: "Initialise a new cluster",
		Long: example("mortise server init --endpoints n1:7420 --nodes 3") +
			`Creates a cluster from the nodes that have joined by gossip: generates a cluster ID,
places the shards, and waits until each has a leader. Shards get five replicas if
there are enough nodes and otherwise three, spread over zones. A single node is
supported; two nodes are not.

If a node fails during initialisation, fix it and rerun the command against the same
endpoint. On an initialised cluster the command changes nothing. It then fails only
if --shards or --replicas differ, the cluster has fewer than --nodes nodes,
--token-floor is set, or --from names another predecessor.

Each region gets its own lock shards. All locks start in the region of the first
node by name; use 'mortise pin set' to move them.

With --from, the cluster replaces one that 'mortise cluster export' saved. It inherits
the pins and settings, and its fencing tokens exceed all that the old one issued.
Stop the old cluster first. The command fails while one of its nodes responds, and
waits until --longest-ttl has passed since --stopped-at, so that no old lease is valid.
` + exitCodesHelp(69),
		Args: exactArgs(0, "no arguments"),
	}
	f := c.Flags()
	f.Uint32Var(&nodes, "nodes", 3, "number of nodes that must have joined: 1, or at least 3")
	f.Uint32Var(&shards, "shards", 0, shardsUsage)
	f.Uint32Var(&replicas, "replicas", 0, replicasUsage)
	f.Uint64Var(&floor, "token-floor", 0, "lower bound for fencing tokens (default: Unix seconds << 20)")
	from.add(f)
	f.BoolVar(&yes, "yes", false, yesUsage)
	wait.add(c, "the nodes have started and joined")
	f.DurationVar(&a.timeout, "request-timeout", time.Minute, "timeout for each request")
	c.RunE = func(cmd *cobra.Command, _ []string) error {
		switch {
		case nodes == 0 || nodes == 2:
			return usagef("mortise server init --nodes 3",
				"--nodes must be 1, or at least 3, got %d (two nodes lose quorum if either fails)", nodes)
		case f.Changed("shards") && (shards < 1 || shards > placement.MaxShardsPerRegion):
			return usagef("mortise server init --shards 16", "--shards must be 1 to %d, got %d",
				placement.MaxShardsPerRegion, shards)
		case floor >= placement.MaxTokenFloor:
			return usagef("mortise server init", "--token-floor must be below 2^52, got %d", floor)
		}
		if err := placement.CheckReplicas(uint64(replicas)); err != nil {
			return usagef("mortise server init --replicas 3", "--%v", err)
		}
		if err := from.load(f, time.Now()); err != nil {
			return err
		}
		req, layout := &placementv1.InitRequest{Nodes: &nodes, Replicas: &replicas}, "the default number of shards"
		if shards != 0 {
			req.Shards, layout = &shards, plural(int(shards), "shard")
		}
		description := fmt.Sprintf("this will initialise a cluster of at least %s with %s per region, through %s",
			plural(int(nodes), "node"), layout, a.endpoints[0])
		if err := a.confirm(cmd, yes, description+from.warning()); err != nil {
			return err
		}
		if floor != 0 {
			req.TokenFloor = &floor
		}
		// Never fail over: Init on two different nodes could create two clusters.
		a.endpoints = a.endpoints[:1]
		req.From = from.export
		m, err := from.awaitLeases(cmd, a, req, &wait)
		if m == nil && err == nil {
			m, err = a.initCluster(cmd, req, &wait)
		}
		if err != nil {
			return err
		}
		a.logf("cluster %s has %s and %s",
			m.ClusterId, plural(len(m.Nodes), "node"), plural(len(m.Shards)-1, "lock shard"))
		return a.waitServing(cmd.Context(), m.ClusterId)
	}
	return c
}

// initCluster initialises the cluster, or checks the existing one against q, and returns its map. With --wait it
// retries while the endpoint is unreachable or nodes are missing.
func (a *app) initCluster(cmd *cobra.Command, q *placementv1.InitRequest, wait *waitOptions) (*placementv1.Map, error) {
	for start, reported := time.Now(), ""; ; {
		var rpcErr error
		r, err := call(cmd.Context(), a, "server init",
			func(ctx context.Context, cc *grpc.ClientConn) (r *placementv1.InitResponse, _ error) {
				r, rpcErr = placementv1.NewPlacementServiceClient(cc).Init(ctx, q)
				return r, rpcErr
			})
		if alreadyInitialised(rpcErr) {
			return a.checkExistingCluster(cmd, q)
		}
		e, failed := errors.AsType[*Error](err)
		pause := nextPoll(start, wait.limit)
		if !failed || !wait.enabled() || pause == 0 ||
			e.Kind != Unreachable && status.Code(rpcErr) != codes.FailedPrecondition {
			return r.GetMap(), err
		}
		if cause := e.Err.Error(); cause != reported {
			reported = cause
			a.logf("waiting: %s", cause)
		}
		if err := a.sleep(cmd.Context(), pause); err != nil {
			return nil, err
		}
	}
}

// checkExistingCluster returns the map of an already initialised cluster, or an error if it conflicts with q.
func (a *app) checkExistingCluster(cmd *cobra.Command, q *placementv1.InitRequest) (*placementv1.Map, error) {
	r, err := call(cmd.Context(), a, "server init",
		func(ctx context.Context, cc *grpc.ClientConn) (*placementv1.GetMapResponse, error) {
			return placementv1.NewPlacementServiceClient(cc).GetMap(ctx, &placementv1.GetMapRequest{})
		})
	if err != nil {
		return nil, err
	}
	m, cause := r.Map, ""
	shards, replicas := int(shardsPerRegion(m)), placement.BalanceOf(m).Replicas
	switch changed := cmd.Flags().Changed; {
	case changed("shards") && int(*q.Shards) != shards:
		cause = fmt.Sprintf("it has %s per region, but --shards is %d", plural(shards, "lock shard"), *q.Shards)
	case q.GetReplicas() != 0 && int(*q.Replicas) != replicas:
		cause = fmt.Sprintf("it is set to %d replicas, but --replicas is %d", replicas, *q.Replicas)
	case changed("nodes") && int(*q.Nodes) > len(m.Nodes):
		cause = fmt.Sprintf("it has %s, but --nodes is %d", plural(len(m.Nodes), "node"), *q.Nodes)
	case q.From != nil && q.From.ClusterId != m.PredecessorId:
		cause = "it was not created from an export of cluster " + q.From.ClusterId
	case q.TokenFloor != nil:
		cause = "--token-floor can no longer be set"
	}
	if cause != "" {
		return nil, &Error{
			Kind: Failed,
			Err: fmt.Errorf("server init: cluster %s is already initialised and was not changed: %s",
				m.ClusterId, cause),
			Next: "mortise cluster status --endpoints " + a.endpoints[0],
		}
	}
	a.logf("the cluster is already initialised; nothing was changed")
	return m, nil
}

// waitServing waits until every shard has a leader and the gateway reports healthy.
func (a *app) waitServing(ctx context.Context, cluster string) error {
	ctx, cancel := context.WithTimeout(ctx, a.timeout)
	defer cancel()
	ctx, stop := a.untilSignal(ctx, nil)
	defer stop()
	notice := time.NewTimer(2 * time.Second)
	defer notice.Stop()
	for {
		if serving, err := a.checkHealth(ctx, a.endpoints[0]); err == nil && serving {
			if st, err := a.clusterStatus(ctx, "server init"); err == nil &&
				len(st.Health.GetShardsWithoutLeader()) == 0 {
				a.logf("all shards are ready")
				return nil
			}
		}
		select {
		case <-ctx.Done():
			return &Error{
				Kind: Unreachable,
				Err: fmt.Errorf("cluster %s is initialised, but some shards have no leader reachable from %s",
					cluster, a.endpoints[0]),
				Next: "mortise cluster status --endpoints " + a.endpoints[0],
			}
		case <-notice.C:
			a.logf("waiting until every shard has a leader")
		case <-time.After(100 * time.Millisecond):
		}
	}
}

// alreadyInitialised reports whether Init failed because the cluster exists.
func alreadyInitialised(err error) bool { return status.Code(err) == codes.AlreadyExists }
