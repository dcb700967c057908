package host

import (
	"context"
	"fmt"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/node/driver"
	"github.com/mortise-lock/mortise/placement"
	nodev1 "github.com/mortise-lock/mortise/proto/mortise/node/v1"
	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// pace is the clock of a driver under test: a second passes whenever every node
// was asked for its load and nothing that the driver began is under way. So its
// minutes are short on a fast machine, and long enough on a slow one.
type pace struct {
	mu    sync.Mutex
	now   time.Duration
	asked map[uint64]bool
	busy  int
}

func (p *pace) drive(env *driver.Env) {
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
		if p.asked[node] = true; len(p.asked) >= len(m.Nodes) && p.busy == 0 {
			p.now += time.Second
			clear(p.asked)
		}
		return r, err
	}
	env.Propose = func(ctx context.Context, c placement.Command) (*placementv1.Map, error) {
		defer begin()()
		return propose(ctx, c)
	}
	env.SetMembers = func(ctx context.Context, node uint64, q *nodev1.SetMembersRequest) (*nodev1.SetMembersResponse, error) {
		defer begin()()
		return members(ctx, node, q)
	}
	env.Transfer = func(ctx context.Context, node uint64, shard uint32, to uint64) error {
		defer begin()()
		return transfer(ctx, node, shard, to)
	}
}

// placedCluster is one of n nodes whose drivers are in a hurry.
func placedCluster(t *testing.T, n int) *testCluster {
	c := newTestClusterOf(t, n, func(_ int, cfg *Config) {
		cfg.drive = (&pace{asked: make(map[uint64]bool)}).drive
	})
	c.patience = 3 * time.Minute // a step may be many minutes of the driver
	return c
}

// add starts one more node.
func (c *testCluster) add() *Node {
	c.t.Helper()
	c.nodes, c.gossip = append(c.nodes, nil), append(c.gossip, "")
	c.start(len(c.nodes) - 1)
	n := c.nodes[len(c.nodes)-1]
	c.eventually("the new node has joined", func() bool { return n.clusterID() != "" })
	return n
}

// told asks a living node for the state of placement, until one answers.
func (c *testCluster) told() (r *placementv1.PlacementStatusResponse) {
	c.t.Helper()
	c.eventually("an answer of the driver", func() bool {
		for _, n := range c.nodes {
			if n == nil || n.removed() {
				continue
			}
			var err error
			if r, err = (admin{n: n}).PlacementStatus(c.t.Context(), &placementv1.PlacementStatusRequest{}); err == nil {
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

// dump shows what the driver told when a test fails.
func (c *testCluster) dump() {
	c.t.Cleanup(func() {
		if c.t.Failed() {
			for _, e := range c.told().Events {
				c.t.Logf("shard %d operator %d: %s", e.GetShard(), e.Operator, e.Text)
			}
		}
	})
}

// holds takes locks, and checks later that nobody lost one.
func (c *testCluster) holds(m *placementv1.Map) (check func()) {
	g := &testGateway{c: c, ttlMS: 600_000} // nobody renews them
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

// TestLifeOfANode: a fourth node joins and gets its part by itself; one is drained,
// and one is decommissioned, leaves and says so. Nobody loses a lock.
func TestLifeOfANode(t *testing.T) {
	t.Parallel()
	c := placedCluster(t, 3)
	m := c.init(6)
	check := c.holds(m)
	c.dump()
	added := c.add()
	c.eventually("the new node has replicas and leads", func() bool {
		n := placementOf(c.told(), 4)
		return n.GetReplicas() >= 2 && n.Leaders >= 1
	})
	check()

	state := func(node uint64, s placementv1.NodeState) error {
		_, err := admin{n: added}.SetNodeState(t.Context(), &placementv1.SetNodeStateRequest{Node: node, State: s, Actor: "alice", Reason: "kernel"})
		return err
	}
	c.eventually("the second node is to be drained", func() bool { return state(2, placementv1.NodeState_NODE_STATE_DRAINING) == nil })
	c.eventually("it can be stopped", func() bool { return placementOf(c.told(), 2).SafeToStop })
	check()
	c.eventually("it is back", func() bool { return state(2, placementv1.NodeState_NODE_STATE_ACTIVE) == nil })

	c.eventually("the first node is to go for good", func() bool { return state(1, placementv1.NodeState_NODE_STATE_DECOMMISSIONING) == nil })
	c.eventually("it has left and knows it", func() bool { return strings.Contains(c.nodes[0].Unready(), "can be stopped for good") })
	if err := c.nodes[0].Shutdown(t.Context()); err != nil {
		t.Fatal(err)
	}
	c.nodes[0] = nil
	check()
	if err := state(2, placementv1.NodeState_NODE_STATE_DECOMMISSIONING); status.Code(err) != codes.InvalidArgument {
		t.Errorf("three nodes can't do without one, but that was answered with %v", err)
	}
}

// TestDeadNodeIsReplaced: its replicas go to another node after a set time, and it
// comes back without its disk as a new one.
func TestDeadNodeIsReplaced(t *testing.T) {
	t.Parallel()
	c := placedCluster(t, 4)
	check := c.holds(c.init(3))
	c.dump()
	c.eventually("dead nodes are replaced soon", func() bool {
		r, err := admin{n: c.nodes[1]}.UpdateBalance(t.Context(), &placementv1.UpdateBalanceRequest{ReplaceAfterMs: new(uint64(10_000))})
		return err == nil && r.Balance.ReplaceAfterMs == 10_000 && r.Balance.MaxOperators > 0
	})
	if err := c.nodes[0].Kill(); err != nil {
		t.Fatal(err)
	}
	c.nodes[0] = nil
	c.eventually("nothing is left on the dead node", func() bool {
		r := c.told()
		return placementOf(r, 1).ReplicasListed == 0 && len(r.Operators) == 0
	})
	check()
	c.eventually("the dead node is to go for good", func() bool {
		_, err := admin{n: c.nodes[1]}.SetNodeState(t.Context(), &placementv1.SetNodeStateRequest{Node: 1, State: placementv1.NodeState_NODE_STATE_DECOMMISSIONING})
		return err == nil
	})
	c.eventually("it has left the map", func() bool { return placementOf(c.told(), 1) == nil })

	// Its name is free: without its disk it is another node.
	if err := os.RemoveAll(c.config(0).DataDir); err != nil {
		t.Fatal(err)
	}
	c.start(0)
	c.eventually("it has joined anew", func() bool { n := placementOf(c.told(), 5); return n != nil && n.Reported })
	check()
}

// TestDriverMovesMeanwhile moves replicas by hand while the meta shard's leadership,
// and the driver with it, goes from node to node.
func TestDriverMovesMeanwhile(t *testing.T) {
	t.Parallel()
	c := placedCluster(t, 4)
	m := c.init(2)
	check := c.holds(m)
	c.dump()
	c.eventually("the cluster changes nothing by itself", func() bool {
		_, err := admin{n: c.nodes[0]}.UpdateBalance(t.Context(), &placementv1.UpdateBalanceRequest{PausedBy: new("alice"), PauseReason: new("test")})
		return err == nil
	})
	drivers := map[uint64]bool{}
	for range 3 {
		m, _ = c.nodes[0].watchMap()
		s := placement.ShardByID(m, 1)
		from, to := uint64(0), uint64(0)
		for _, n := range m.Nodes { // the two of one zone
			if n.Zone == "a" && hosted(c.nodes[n.Id-1], 1) != "" {
				from = n.Id
			} else if n.Zone == "a" {
				to = n.Id
			}
		}
		c.eventually("the move has begun", func() bool {
			r, err := admin{n: c.nodes[0]}.MoveReplica(t.Context(), &placementv1.MoveReplicaRequest{Shard: 1, FromNode: from, ToNode: to, Actor: "alice"})
			return err == nil && r.Operator > 0
		})
		handedOver := 0
		c.eventually("another node drives, and the move is done", func() bool {
			r := c.told()
			drivers[r.LeaderNode] = true
			for _, p := range placement.ShardByID(m, 0).Replicas {
				if len(r.Operators) > 0 && p.Node != r.LeaderNode && handedOver < 3 {
					if _, err := (admin{n: c.nodes[0]}).TransferLeader(t.Context(), &placementv1.TransferLeaderRequest{Shard: 0, ToNode: p.Node}); err == nil {
						handedOver++
					}
					break
				}
			}
			return len(r.Operators) == 0
		})
		c.eventually("the replica has moved", func() bool { return hosted(c.nodes[from-1], 1) == "" && hosted(c.nodes[to-1], 1) != "" })
		if len(s.Replicas) != 3 {
			t.Fatalf("shard 1 has %v", s.Replicas)
		}
		check()
	}
	if len(drivers) < 2 {
		t.Errorf("only %v drove", drivers)
	}
}

// TestClusterOfOneMoves: a single node's cluster goes to another node, lock by
// lock, and the first one can be stopped.
func TestClusterOfOneMoves(t *testing.T) {
	t.Parallel()
	c := placedCluster(t, 1)
	check := c.holds(c.init(2))
	c.dump()
	c.add()
	c.eventually("the first node is to go for good", func() bool {
		_, err := admin{n: c.nodes[1]}.SetNodeState(t.Context(), &placementv1.SetNodeStateRequest{Node: 1, State: placementv1.NodeState_NODE_STATE_DECOMMISSIONING})
		return err == nil
	})
	c.eventually("it has left and knows it", c.nodes[0].removed)
	if err := c.nodes[0].Shutdown(t.Context()); err != nil {
		t.Fatal(err)
	}
	c.nodes[0] = nil
	check()
}

// TestLostMajority: a node that has a replica of a shard without a majority is not
// ready, but others' replicas and leaderships may come to it: it is needed more than
// before.
func TestLostMajority(t *testing.T) {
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
	if why := left.load().NotReady; why != "" {
		t.Errorf("the driver hears that it can take nothing over: %s", why)
	}
}

// TestSameMachineNewNode: a machine that lost its disk joins as a new node at its old
// address, which nobody gets as long as its node is there.
func TestSameMachineNewNode(t *testing.T) {
	t.Parallel()
	again := ""
	c := newTestClusterOf(t, 3, func(i int, cfg *Config) {
		if i == 3 {
			cfg.Listen = again
		}
	})
	c.init(1)
	again = c.nodes[2].Address()
	var lead *Node
	join := func() error {
		c.eventually("the meta shard has a leader", func() bool {
			i := slices.IndexFunc(c.nodes, func(n *Node) bool { return n != nil && n.leaders.get(0).Ready })
			if i >= 0 {
				lead = c.nodes[i]
			}
			return i >= 0
		})
		_, err := lead.proposeMap(t.Context(), placement.AddNode{Nonce: 7, Name: "copy", Address: again, Region: "eu", Zone: "a"})
		return err
	}
	if err := join(); status.Code(err) != codes.InvalidArgument {
		t.Errorf("a living node's address: %v", err)
	}
	if err := c.nodes[2].Kill(); err != nil {
		t.Fatal(err)
	}
	c.nodes[2] = nil
	n := c.add()
	m, _ := n.watchMap()
	if n.Address() != again || placement.NodeByID(m, 4).GetAddress() != again || placement.NodeByID(m, 3).GetAddress() == again {
		t.Errorf("it is at %s, not %s; nodes %v", n.Address(), again, m.Nodes)
	}
}
