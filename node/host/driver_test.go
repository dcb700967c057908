package host

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/placement"
	"github.com/mortise-lock/mortise/placement/driver"
)

// driverClock is a virtual clock for the placement driver. It advances by a second whenever all nodes have
// been polled and no map proposal, conf change or leadership transfer is in flight, so tests do not depend on the
// machine's speed.
type driverClock struct {
	mu     sync.Mutex
	now    time.Duration
	polled map[uint64]bool
	busy   int
}

func (p *driverClock) install(env *driver.Env) {
	load, propose, members, transfer := env.Load, env.Propose, env.SetMembers, env.Transfer
	env.RoundInterval = 20 * time.Millisecond
	env.Now = func() time.Duration {
		p.mu.Lock()
		defer p.mu.Unlock()
		return p.now
	}
	begin := func() (end func()) {
		p.mu.Lock()
		defer p.mu.Unlock()
		p.busy++
		return func() {
			p.mu.Lock()
			defer p.mu.Unlock()
			p.busy--
		}
	}
	env.Load = func(ctx context.Context, node uint64) (*nodev1.LoadResponse, error) {
		r, err := load(ctx, node)
		m, _ := env.Map()
		p.mu.Lock()
		defer p.mu.Unlock()
		p.polled[node] = true
		if len(p.polled) >= len(m.Nodes) && p.busy == 0 {
			p.now += time.Second
			clear(p.polled)
		}
		return r, err
	}
	env.Propose = func(ctx context.Context, c placement.Command) (*placementv1.Map, error) {
		defer begin()()
		return propose(ctx, c)
	}
	env.SetMembers = func(ctx context.Context, node uint64, q *nodev1.SetMembersRequest) (*nodev1.SetMembersResponse,
		error) {
		defer begin()()
		return members(ctx, node, q)
	}
	env.Transfer = func(ctx context.Context, node uint64, q *placementv1.TransferLeaderRequest) error {
		defer begin()()
		return transfer(ctx, node, q)
	}
}

// newBalancingCluster starts n nodes whose placement drivers run on a driverClock.
func newBalancingCluster(t *testing.T, n int) *testCluster {
	c := newTestClusterOf(t, n, func(_ int, cfg *Config) {
		cfg.DriverHook = (&driverClock{polled: make(map[uint64]bool)}).install
	})
	c.timeout = 3 * time.Minute // one condition may take many virtual minutes
	return c
}

// add starts one more node.
func (c *testCluster) add() *Node {
	c.t.Helper()
	c.nodes, c.gossip = append(c.nodes, nil), append(c.gossip, "")
	c.start(len(c.nodes) - 1)
	n := c.nodes[len(c.nodes)-1]
	c.eventually("the new node has joined", func() bool { return n.member.Load().Cluster() != "" })
	return n
}

// placementStatus retries PlacementStatus on the live nodes until it succeeds.
func (c *testCluster) placementStatus() (r *placementv1.PlacementStatusResponse) {
	c.t.Helper()
	c.eventually("PlacementStatus succeeds", func() bool {
		for _, n := range c.nodes {
			if n == nil || n.reporter.Condition().Removed {
				continue
			}
			var err error
			if r, err = adminOf(n).PlacementStatus(c.t.Context(),
				&placementv1.PlacementStatusRequest{}); err == nil {
				return true
			}
		}
		return false
	})
	return r
}

func placementOf(r *placementv1.PlacementStatusResponse, node uint64) *placementv1.NodePlacement {
	for _, n := range r.Nodes {
		if n.Node == node {
			return n
		}
	}
	return nil
}

// logEventsOnFailure logs the placement events if the test fails.
func (c *testCluster) logEventsOnFailure() {
	c.t.Cleanup(func() {
		if c.t.Failed() {
			for _, e := range c.placementStatus().Events {
				c.t.Logf("shard %d operator %d: %s", e.GetShard(), e.Operator, e.Text)
			}
		}
	})
}

// holdLocks acquires some locks and returns a function that checks that they are still held.
func (c *testCluster) holdLocks(m *placementv1.Map) (check func()) {
	g := &testGateway{c: c, ttlMS: 600_000} // the sessions are not renewed
	tokens := map[string]uint64{}
	for i := range 4 {
		name := fmt.Sprintf("invoice/%d", i)
		tokens[name] = g.acquire(m, 1, name).Token
	}
	return func() {
		c.t.Helper()
		for name, token := range tokens {
			if d := g.describe(m, name); len(d.Holders) != 1 || d.Holders[0].Token != token {
				c.t.Fatalf("%s is held by %v, want token %d", name, d.Holders, token)
			}
		}
	}
}

// No lock is lost while a fourth node joins and receives replicas, one node is drained and one is
// decommissioned.
func TestJoinDrainDecommission(t *testing.T) {
	t.Parallel()
	c := newBalancingCluster(t, 3)
	m := c.init(6)
	check := c.holdLocks(m)
	c.logEventsOnFailure()
	added := c.add()
	c.eventually("the new node has replicas", func() bool {
		return placementOf(c.placementStatus(), 4).GetReplicas() >= 2
	})
	c.eventually("the new node leads a lock shard", func() bool {
		for _, s := range m.Shards[1:] {
			q := &placementv1.TransferLeaderRequest{Shard: s.Id, ToNode: 4}
			if _, err := added.placement.TransferLeader(t.Context(), q); err == nil {
				return true
			}
		}
		return false
	})
	check()

	state := func(node uint64, s placementv1.NodeState) error {
		_, err := adminOf(added).SetNodeState(t.Context(), &placementv1.SetNodeStateRequest{
			Node: node, State: s, Actor: "alice", Reason: "kernel",
		})
		return err
	}
	c.eventually("node 2 is draining", func() bool {
		return state(2, placementv1.NodeState_NODE_STATE_DRAINING) == nil
	})
	c.eventually("node 2 is safe to stop", func() bool { return placementOf(c.placementStatus(), 2).SafeToStop })
	c.eventually("a transfer to node 2 is rejected", func() bool {
		_, err := added.placement.TransferLeader(t.Context(), &placementv1.TransferLeaderRequest{ToNode: 2})
		return err != nil && strings.Contains(err.Error(), "must not lead shards")
	})
	check()
	c.eventually("node 2 is active", func() bool { return state(2, placementv1.NodeState_NODE_STATE_ACTIVE) == nil })

	c.eventually("node 1 is decommissioning", func() bool {
		return state(1, placementv1.NodeState_NODE_STATE_DECOMMISSIONING) == nil
	})
	c.eventually("node 1 reports its removal", func() bool {
		return strings.Contains(c.nodes[0].Unready(), "has left the cluster")
	})
	if err := c.nodes[0].Shutdown(t.Context()); err != nil {
		t.Fatal(err)
	}
	c.nodes[0] = nil
	check()
	var err error
	c.eventually("a leader decides on the decommission", func() bool {
		err = state(2, placementv1.NodeState_NODE_STATE_DECOMMISSIONING)
		return status.Code(err) != codes.Unavailable
	})
	if status.Code(err) != codes.InvalidArgument {
		t.Errorf("decommissioning one of three nodes: got %v, want INVALID_ARGUMENT", err)
	}
}

// A dead node's replicas are replaced after the configured time. Once removed, it can rejoin with an empty
// disk.
func TestDeadNodeIsReplaced(t *testing.T) {
	t.Parallel()
	c := newBalancingCluster(t, 4)
	check := c.holdLocks(c.init(3))
	c.logEventsOnFailure()
	c.eventually("replace_after is set", func() bool {
		r, err := adminOf(c.nodes[1]).UpdateSettings(t.Context(),
			balanceUpdate(&placementv1.Balance{ReplaceAfterMs: 10_000}))
		return err == nil && r.Settings.Balance.ReplaceAfterMs == 10_000
	})
	if err := c.nodes[0].Kill(); err != nil {
		t.Fatal(err)
	}
	c.nodes[0] = nil
	c.eventually("nothing is left on the dead node", func() bool {
		r := c.placementStatus()
		return placementOf(r, 1).GetReplicasListed() == 0 && len(r.Operators) == 0
	})
	check()
	c.eventually("the dead node is decommissioning", func() bool {
		_, err := adminOf(c.nodes[1]).SetNodeState(t.Context(),
			&placementv1.SetNodeStateRequest{Node: 1, State: placementv1.NodeState_NODE_STATE_DECOMMISSIONING})
		return err == nil
	})
	c.eventually("the dead node is removed", func() bool { return placementOf(c.placementStatus(), 1) == nil })

	// The name can be reused, with a new node ID.
	if err := os.RemoveAll(c.config(0).DataDir); err != nil {
		t.Fatal(err)
	}
	c.start(0)
	c.eventually("the node has rejoined", func() bool {
		n := placementOf(c.placementStatus(), 5)
		return n != nil && n.Reported
	})
	check()
}

// Manual replica moves complete while the meta shard's leadership, and with it the placement driver, changes nodes.
func TestMoveSurvivesDriverFailover(t *testing.T) {
	t.Parallel()
	c := newBalancingCluster(t, 4)
	m := c.init(2)
	check := c.holdLocks(m)
	c.logEventsOnFailure()
	c.eventually("the balancer is paused", func() bool {
		_, err := adminOf(c.nodes[0]).UpdateSettings(t.Context(),
			balanceUpdate(&placementv1.Balance{PausedBy: "alice", PauseReason: "test"}))
		return err == nil
	})
	drivers := map[uint64]bool{}
	for range 3 {
		c.eventually("shard 1 has three replicas", func() bool { // this node's map may predate the last move's end
			m = c.nodes[0].maps.Get()
			return len(placement.ShardByID(m, 1).Replicas) == 3
		})
		from, to := uint64(0), uint64(0)
		for _, n := range m.Nodes { // zone a has two nodes
			if n.Zone == "a" && hosted(c.nodes[n.Id-1], 1) != "" {
				from = n.Id
			} else if n.Zone == "a" {
				to = n.Id
			}
		}
		c.eventually("the move has started", func() bool {
			r, err := adminOf(c.nodes[0]).MoveReplica(t.Context(),
				&placementv1.MoveReplicaRequest{Shard: 1, FromNode: from, ToNode: to, Actor: "alice"})
			return err == nil && r.Operator > 0
		})
		transfers := 0
		c.eventually("the move has completed", func() bool {
			r := c.placementStatus()
			drivers[r.LeaderNode] = true
			for _, p := range placement.ShardByID(m, 0).Replicas {
				if len(r.Operators) > 0 && p.Node != r.LeaderNode && transfers < 3 {
					if _, err := c.nodes[0].placement.TransferLeader(t.Context(),
						&placementv1.TransferLeaderRequest{Shard: 0, ToNode: p.Node}); err == nil {
						transfers++
					}
					break
				}
			}
			return len(r.Operators) == 0
		})
		c.eventually("the replica has moved", func() bool {
			return hosted(c.nodes[from-1], 1) == "" && hosted(c.nodes[to-1], 1) != ""
		})
		check()
	}
	if len(drivers) < 2 {
		t.Errorf("got drivers %v, want at least two", drivers)
	}
}

// A single-node cluster moves to another node without losing locks.
func TestSingleNodeClusterMoves(t *testing.T) {
	t.Parallel()
	c := newBalancingCluster(t, 1)
	check := c.holdLocks(c.init(2))
	c.logEventsOnFailure()
	c.add()
	c.eventually("node 1 is decommissioning", func() bool {
		_, err := adminOf(c.nodes[1]).SetNodeState(t.Context(),
			&placementv1.SetNodeStateRequest{Node: 1, State: placementv1.NodeState_NODE_STATE_DECOMMISSIONING})
		return err == nil
	})
	c.eventually("node 1 reports its removal", func() bool { return c.nodes[0].reporter.Condition().Removed })
	if err := c.nodes[0].Shutdown(t.Context()); err != nil {
		t.Fatal(err)
	}
	c.nodes[0] = nil
	check()
}

// A node that hosts a shard without a quorum is unready, but remains eligible for other replicas and
// leaderships.
func TestEligibleAfterQuorumLoss(t *testing.T) {
	t.Parallel()
	c := newTestClusterOf(t, 3, func(int, *Config) {})
	c.init(1)
	c.ready()
	for i := range 2 {
		if err := c.nodes[i].Kill(); err != nil {
			t.Fatal(err)
		}
		c.nodes[i] = nil
	}
	left := c.nodes[2]
	c.eventually("its shards have no leader", func() bool { return strings.Contains(left.Unready(), "have no leader") })
	if cause := left.reporter.LoadReport().NotReady; cause != "" {
		t.Errorf("the node reports itself ineligible: %s", cause)
	}
}

// A new node may take over a dead node's address, but not a live node's.
func TestAddressReuse(t *testing.T) {
	t.Parallel()
	again := ""
	c := newTestClusterOf(t, 3, func(i int, cfg *Config) {
		if i == 3 {
			cfg.Listen = again
		} else {
			cfg.Listen = reusableAddress()
		}
	})
	c.init(1)
	again = c.nodes[2].Address()
	var lead *Node
	join := func() error {
		c.eventually("the meta shard has a leader", func() bool {
			i := slices.IndexFunc(c.nodes, func(n *Node) bool { return n != nil && n.leaders.Get(0).Ready })
			if i >= 0 {
				lead = c.nodes[i]
			}
			return i >= 0
		})
		_, err := lead.member.Load().Proposer.Propose(t.Context(), &placementv1.AddNodeCommand{Node: &placementv1.Node{
			JoinNonce: 7, Name: "copy", Address: again, Region: "eu", Zone: "a",
		}})
		return err
	}
	var err error
	c.eventually("a leader decides on the join", func() bool {
		err = join()
		return !errors.Is(err, driver.ErrNotLeader) && status.Code(err) != codes.Unavailable
	})
	if status.Code(err) != codes.InvalidArgument {
		t.Errorf("joining at a live node's address: got %v, want INVALID_ARGUMENT", err)
	}
	if err := c.nodes[2].Kill(); err != nil {
		t.Fatal(err)
	}
	c.nodes[2] = nil
	n := c.add()
	m := n.maps.Get()
	if n.Address() != again || placement.NodeByID(m, 4).GetAddress() != again ||
		placement.NodeByID(m, 3).GetAddress() == again {
		t.Errorf("got address %s, want %s reassigned to node 4; nodes: %v", n.Address(), again, m.Nodes)
	}
}

// balanceUpdate returns the command that replaces the balancer's settings.
func balanceUpdate(b *placementv1.Balance) *placementv1.UpdateSettingsRequest {
	return &placementv1.UpdateSettingsRequest{
		Settings: &placementv1.Settings{Balance: b}, Actor: cmp.Or(b.PausedBy, "ann"),
	}
}

// adminOf returns a client of n, whose calls pass through the interceptor that forwards them.
func adminOf(n *Node) placementv1.PlacementServiceClient {
	return placementv1.NewPlacementServiceClient(n.peers.Conns.Conn(n.Address()))
}
