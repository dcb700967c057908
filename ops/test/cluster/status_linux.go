package cluster

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"testing"
	"time"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/ops/test/machine"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
)

// Placement returns a client of the placement service at c.GRPC.
func (c *Cluster) Placement() placementv1.PlacementServiceClient {
	return placementv1.NewPlacementServiceClient(c.Dial(c.GRPC))
}

// Status returns the placement map and the report of every node, retrying on errors.
func (c *Cluster) Status() *placementv1.ClusterStatusResponse {
	c.T.Helper()
	var st *placementv1.ClusterStatusResponse
	Eventually(c.T, 20*time.Second, "the cluster's status", func() error {
		ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
		defer cancel()
		var err error
		st, err = c.Placement().ClusterStatus(ctx, &placementv1.ClusterStatusRequest{})
		return err
	})
	return st
}

// NodeID returns the ID of a node in the placement map.
func (c *Cluster) NodeID(s *Server) uint64 {
	c.T.Helper()
	nodes := c.Status().Map.Nodes
	i := slices.IndexFunc(nodes, func(n *placementv1.Node) bool { return n.Name == s.Name })
	if i < 0 {
		c.T.Fatalf("%s is not in the placement map", s.Name)
	}
	return nodes[i].Id
}

// Leaders waits until every shard has a leader and returns the leaders by shard ID.
func (c *Cluster) Leaders() map[uint32]*Server {
	c.T.Helper()
	out := map[uint32]*Server{}
	Eventually(c.T, 30*time.Second, "a leader for every shard", func() error {
		st := c.Status()
		names := map[uint64]string{}
		for _, n := range st.Map.Nodes {
			names[n.Id] = n.Name
		}
		clear(out)
		terms := map[uint32]uint64{}
		for _, n := range st.Nodes {
			for _, r := range n.Replicas {
				if n.Reachable && r.Role == "LEADER" && r.Term >= terms[r.Shard] {
					terms[r.Shard] = r.Term
					out[r.Shard] = c.Server(names[n.Node])
				}
			}
		}
		for _, s := range st.Map.Shards {
			if out[s.Id] == nil {
				return fmt.Errorf("shard %d has no leader", s.Id)
			}
		}
		return nil
	})
	return out
}

// Busiest returns the server that leads the most lock shards, and the IDs of those shards.
func (c *Cluster) Busiest() (*Server, []uint32) {
	c.T.Helper()
	led := map[*Server][]uint32{}
	for shard, s := range c.Leaders() {
		if shard != 0 {
			led[s] = append(led[s], shard)
		}
	}
	var most *Server
	for _, s := range c.Servers {
		if most == nil || len(led[s]) > len(led[most]) {
			most = s
		}
	}
	slices.Sort(led[most])
	return most, led[most]
}

// SpreadLeaders distributes leaders round-robin over the servers. Tests call it after killing a node, which
// leaves all leaders on the other nodes.
func (c *Cluster) SpreadLeaders() {
	c.T.Helper()
	Eventually(c.T, 30*time.Second, "leaders on every server", func() error {
		var failed error
		for shard, s := range c.Leaders() {
			to := c.Servers[int(shard)%len(c.Servers)]
			if s == to {
				continue
			}
			ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
			_, err := c.Placement().TransferLeader(ctx,
				&placementv1.TransferLeaderRequest{Shard: shard, ToNode: c.NodeID(to)})
			cancel()
			failed = errors.Join(failed, err)
		}
		return failed
	})
}

// WaitCaughtUp waits until every replica has applied the entries that were committed at the time of the call.
func (c *Cluster) WaitCaughtUp(within time.Duration) {
	c.T.Helper()
	want := map[uint32]uint64{}
	for _, n := range c.Status().Nodes {
		for _, r := range n.Replicas {
			want[r.Shard] = max(want[r.Shard], r.CommitIndex)
		}
	}
	Eventually(c.T, within, "every replica to catch up", func() error {
		for _, n := range c.Status().Nodes {
			if !n.Reachable {
				return fmt.Errorf("node %d: %s", n.Node, n.Error)
			}
			for _, r := range n.Replicas {
				if r.AppliedIndex < want[r.Shard] {
					return fmt.Errorf("node %d applied %d of %d in shard %d",
						n.Node, r.AppliedIndex, want[r.Shard], r.Shard)
				}
			}
		}
		return nil
	})
}

// WaitHolds waits until the shard leaders together report exactly the given number of holds and no waiters.
// In a test that watches the machine, a count that stays too low is a lost lease.
func (c *Cluster) WaitHolds(t *testing.T, want int) {
	t.Helper()
	c.WaitHoldsKeptSince(t, want, time.Time{})
}

// WaitHoldsKeptSince is WaitHolds for a caller that knows that no hold was lost before the given time.
func (c *Cluster) WaitHoldsKeptSince(t *testing.T, want int, since time.Time) {
	t.Helper()
	const timeout = time.Minute
	// The last attempt must see that the time is up before Eventually does.
	lastAttempt := time.Now().Add(timeout - time.Second)
	var firstLow time.Time
	Eventually(t, timeout, fmt.Sprintf("the servers to count %d holds", want), func() error {
		st := c.Status()
		var leaders, holds, waits int
		for _, n := range st.Nodes {
			for _, r := range n.Replicas {
				if r.Role == "LEADER" {
					leaders, holds, waits = leaders+1, holds+int(r.Holds), waits+int(r.Waits)
				}
			}
		}
		if leaders == len(st.Map.Shards) && holds == want && waits == 0 {
			return nil
		}
		if leaders == len(st.Map.Shards) && holds < want && waits == 0 && machine.Watched(t) {
			firstLow = cmp.Or(firstLow, time.Now())
			if time.Now().After(lastAttempt) {
				machine.LostLeaseBetweenf(t, since, firstLow, "the servers count %d of %d holds", holds, want)
				return nil
			}
		}
		time.Sleep(100 * time.Millisecond) // poll slowly, because a status request visits every replica
		return fmt.Errorf("%d holds, %d waits, %d leaders for %d shards", holds, waits, leaders, len(st.Map.Shards))
	})
}

// NamePerShard returns one lock name with the given prefix for each shard that owns names.
func (c *Cluster) NamePerShard(prefix string) map[uint32]string {
	c.T.Helper()
	shards := 0
	for _, s := range c.Status().Map.Shards {
		if len(s.Owns) > 0 {
			shards++
		}
	}
	out := map[uint32]string{}
	for i := 0; len(out) < shards; i++ {
		if i > 200*shards {
			c.T.Fatalf("found names for %d of %d shards only", len(out), shards)
		}
		name := fmt.Sprintf("%s%d", prefix, i)
		ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
		d, err := lockv1.NewLockServiceClient(c.Dial(c.GRPC)).Describe(ctx, &lockv1.DescribeRequest{Name: name})
		cancel()
		if err != nil {
			c.T.Fatal(err)
		}
		if out[d.Shard] == "" {
			out[d.Shard] = name
		}
	}
	return out
}
