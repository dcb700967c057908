package host

import (
	"errors"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/mortise-lock/mortise/internal/network/clusterkey"
	"github.com/mortise-lock/mortise/internal/observe/health"
	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/node/internal/storage"
	"github.com/mortise-lock/mortise/placement"
)

// allJoined waits until every node knows every other.
func (c *testCluster) allJoined() {
	c.t.Helper()
	c.eventually("all nodes joined", func() bool {
		for _, n := range c.nodes {
			if len(n.peers.Gossip.Members()) != len(c.nodes) {
				return false
			}
		}
		return true
	})
}

// Exactly one of several concurrent inits succeeds.
func TestConcurrentInits(t *testing.T) {
	t.Parallel()
	c := newTestCluster(t, 3)
	c.allJoined()
	errs := make(chan error, len(c.nodes))
	for _, n := range c.nodes {
		go func() {
			_, err := n.placement.Init(t.Context(), &placementv1.InitRequest{Shards: new(uint32(2))})
			errs <- err
		}()
	}
	made := 0
	for range c.nodes {
		err := <-errs
		switch status.Code(err) {
		case codes.OK:
			made++
		case codes.Aborted, codes.AlreadyExists, codes.FailedPrecondition: // depends on when it lost the race
		default:
			t.Errorf("an init: %v", err)
		}
	}
	if made != 1 {
		t.Fatalf("got %d successful inits, want 1", made)
	}
	c.ready()
	for _, n := range c.nodes {
		if n.member.Load().Cluster() != c.nodes[0].member.Load().Cluster() {
			t.Error("two clusters were made")
		}
	}
	for _, n := range c.nodes {
		if _, err := n.placement.Init(t.Context(),
			&placementv1.InitRequest{}); status.Code(err) != codes.AlreadyExists {
			t.Errorf("an init afterwards: %v", err)
		}
	}
}

// Invalid arguments are reported even if too few nodes have joined.
func TestInitValidatesArguments(t *testing.T) {
	c := newTestCluster(t, 1)
	for want, q := range map[string]*placementv1.InitRequest{
		"nodes must be 1, or 3 to":       {Nodes: new(uint32(0))},
		"or 3 to 4096; 2 is not":         {Nodes: new(uint32(2))},
		"shards must be 1 to 4096; 0 ":   {Shards: new(uint32(0))},
		"shards must be 1 to 4096; 4097": {Shards: new(uint32(4097))},
		"token_floor must be below":      {TokenFloor: new(uint64(1 << 52))},
	} {
		if _, err := c.nodes[0].placement.Init(t.Context(),
			q); status.Code(err) != codes.InvalidArgument || !strings.Contains(err.Error(), want) {
			t.Errorf("%v: got %v, want %q", q, err, want)
		}
	}
	if _, err := c.nodes[0].placement.Init(t.Context(),
		&placementv1.InitRequest{}); status.Code(err) != codes.FailedPrecondition {
		t.Errorf("valid arguments: got %v, want FAILED_PRECONDITION", err)
	}
	if _, err := c.nodes[0].placement.ClusterStatus(t.Context(),
		nil); status.Code(err) != codes.Unavailable || !strings.Contains(err.Error(), health.AwaitsInit) {
		t.Errorf("the status of an idle node: %v", err)
	}
}

// Gossip has no room for these addresses, so the init does not know them.
func TestLongGatewayAddressesReachTheMap(t *testing.T) {
	t.Parallel()
	host := strings.Repeat("long.", 48) + "test"
	c := newTestClusterOf(t, 3, func(_ int, cfg *Config) {
		cfg.GatewayAddress, cfg.HTTPAddress = host+":7420", host+":7421"
	})
	c.init(1)
	c.eventually("the map has the addresses", func() bool {
		return !slices.ContainsFunc(c.nodes[0].maps.Get().Nodes, func(n *placementv1.Node) bool {
			return n.GatewayAddress != host+":7420" || n.HttpAddress != host+":7421"
		})
	})
}

func TestInitRejectsMissingRegion(t *testing.T) {
	t.Parallel()
	c := newTestClusterOf(t, 3, func(i int, cfg *Config) {
		if i == 2 {
			cfg.Region, cfg.RegionIsDefault = "main", true
		}
	})
	c.allJoined()
	_, err := c.nodes[0].placement.Init(t.Context(), &placementv1.InitRequest{})
	if status.Code(err) != codes.FailedPrecondition || !strings.Contains(err.Error(), "region is not set on n3") {
		t.Errorf("got %v", err)
	}
}

// A node that cannot join an existing cluster must not suggest an init.
func TestRejectedJoinSuggestsNoInit(t *testing.T) {
	t.Parallel()
	c := newTestClusterOf(t, 3, func(i int, cfg *Config) {
		if i == 3 {
			cfg.ClusterKeys = clusterkey.Fixed("another key")
		}
	})
	c.init(1)
	c.nodes, c.gossip = append(c.nodes, nil), append(c.gossip, "")
	c.start(3)
	c.eventually("the cluster has rejected it", func() bool {
		err := c.nodes[3].boot.Join(c.nodes[0].member.Load().Cluster())
		return status.Code(err) == codes.PermissionDenied && strings.Contains(err.Error(), "cluster_key")
	})
	c.eventually("the node reports the existing cluster", func() bool {
		_, err := c.nodes[3].placement.ClusterStatus(t.Context(), nil)
		text := status.Convert(err).Message()
		return status.Code(err) == codes.Unavailable && strings.HasPrefix(text, "node n4 is not part of cluster "+
			c.nodes[0].member.Load().Cluster()) && !strings.Contains(text, "init")
	})
}

// planAt stores an init plan on a node, as if the init had been interrupted.
func planAt(t *testing.T, n *Node) *nodev1.InitPlan {
	t.Helper()
	p, err := n.placement.Initializer.NewPlan(t.Context(), &placementv1.InitRequest{Shards: new(uint32(2))})
	if err != nil {
		t.Fatal(err)
	}
	if err := n.storage.Put(storage.MetaInit, p); err != nil {
		t.Fatal(err)
	}
	return p
}

// Of two stored init plans, only the first to be resumed succeeds, and only with its original parameters.
func TestConflictingInitPlans(t *testing.T) {
	t.Parallel()
	c := newTestCluster(t, 3)
	c.allJoined()
	planAt(t, c.nodes[2])
	planAt(t, c.nodes[1])
	q := &placementv1.InitRequest{Shards: new(uint32(2))}
	for desc, q := range map[string]*placementv1.InitRequest{
		"nodes": {Nodes: new(uint32(4))}, "shards": {Shards: new(uint32(3))},
		"token_floor": {TokenFloor: new(uint64(1<<52 - 1))},
		"replicas":    {Replicas: new(uint32(3))},
	} {
		if _, err := c.nodes[2].placement.Init(t.Context(), q); status.Code(err) != codes.Aborted ||
			!strings.Contains(err.Error(), desc+" is") {
			t.Errorf("retry with different %s: got %v, want ABORTED", desc, err)
		}
	}
	r, err := c.nodes[2].placement.Init(t.Context(), q)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := c.nodes[1].placement.Init(t.Context(), q); status.Code(err) != codes.Aborted ||
		!strings.Contains(err.Error(), "changed nothing") {
		t.Fatalf("the second init: %v", err)
	}
	if _, err := c.nodes[1].placement.Init(t.Context(), q); status.Code(err) != codes.AlreadyExists ||
		!strings.Contains(err.Error(), r.Map.ClusterId) {
		t.Fatalf("the second init, again: %v", err)
	}
	c.ready()
}

// No node is bootstrapped until the first one has accepted the init plan.
func TestInitStopsAtTheFirstNode(t *testing.T) {
	c := newTestCluster(t, 3)
	c.allJoined()
	planAt(t, c.nodes[1])
	if err := c.nodes[0].Kill(); err != nil {
		t.Fatal(err)
	}
	c.nodes[0] = nil
	if _, err := c.nodes[1].placement.Init(t.Context(), &placementv1.InitRequest{}); status.Code(err) !=
		codes.Unavailable || !strings.Contains(err.Error(), "node n1") {
		t.Errorf("an init whose first node is down: %v", err)
	}
	for _, n := range c.nodes[1:] {
		if _, ok := n.storage.Log.Identity(); ok {
			t.Errorf("%s was bootstrapped", n.proc.Config.Name)
		}
	}
}

// A resumed init must not bootstrap a node that has lost its disk, which may have been bootstrapped and have voted.
func TestInitSkipsLostDisk(t *testing.T) {
	t.Parallel()
	c := newTestCluster(t, 3)
	c.allJoined()
	coordinator := c.nodes[1]
	wipe := func(i int) {
		if err := errors.Join(c.nodes[i].Kill(), os.RemoveAll(c.config(i).DataDir)); err != nil {
			t.Fatal(err)
		}
		c.start(i)
	}
	// resume returns the result of an init whose plan has the new address of node i, as after a restart in place.
	resume := func(plan *nodev1.InitPlan, i int) error {
		plan.Map.Nodes[i].Address = c.nodes[i].Address()
		if err := coordinator.storage.Put(storage.MetaInit, plan); err != nil {
			t.Fatal(err)
		}
		_, err := coordinator.placement.Init(t.Context(), &placementv1.InitRequest{})
		return err
	}

	plan := planAt(t, coordinator)
	wipe(0)
	if err := resume(plan, 0); status.Code(err) != codes.Unavailable || !strings.Contains(err.Error(), "has lost") {
		t.Fatalf("the first node lost its disk: %v", err)
	}
	if stored, err := coordinator.storage.Log.Meta(storage.MetaInit); len(stored) > 0 || err != nil {
		t.Fatalf("the plan was kept: %v, %v", stored, err)
	}

	plan.Map.Nodes[0].JoinNonce = c.nodes[0].boot.Nonce
	wipe(2)
	if err := resume(plan, 2); err != nil {
		t.Fatal(err)
	}
	c.eventually("n3 has rejoined", func() bool { return c.nodes[2].member.Load() != nil })
	if id := c.nodes[2].member.Load().Node; id != 4 {
		t.Errorf("n3 has ID %d, want 4", id)
	}
}

// A retried bootstrap succeeds only if the node is running.
func TestBootstrapRetry(t *testing.T) {
	c := newTestCluster(t, 1)
	m := c.init(1)
	n := c.nodes[0]
	q := &nodev1.BootstrapRequest{Map: m, Node: 1}
	if err := n.boot.Bootstrap(q); err != nil {
		t.Errorf("repeated: %v", err)
	}
	other := &nodev1.BootstrapRequest{Map: mapOf(t, strings.Repeat("0", 32)), Node: 1}
	if err := n.boot.Bootstrap(other); status.Code(err) != codes.FailedPrecondition {
		t.Errorf("for another cluster: %v", err)
	}
	r := n.member.Swap(nil)
	if err := n.boot.Bootstrap(q); status.Code(err) != codes.Unavailable ||
		!strings.Contains(err.Error(), "is starting") {
		t.Errorf("while it starts: %v", err)
	}
	n.member.Store(r)
	n.proc.Failed.Store(true)
	if err := n.boot.Bootstrap(q); status.Code(err) != codes.Unavailable ||
		!strings.Contains(err.Error(), "has failed") {
		t.Errorf("after a fatal error: %v", err)
	}
}

func mapOf(t *testing.T, cluster string) *placementv1.Map {
	t.Helper()
	m, err := placement.InitialMap(cluster, []*placementv1.Node{{Name: "n1", Address: "127.0.0.1:1", Region: "eu"}}, 1,
		0)
	if err != nil {
		t.Fatal(err)
	}
	return m
}

// A duplicate node name is reported as such, not as a lost disk, both at init and at join.
func TestDuplicateNodeName(t *testing.T) {
	t.Parallel()
	c := newTestCluster(t, 3)
	c.allJoined()
	copied := c.config(0)
	copied.DataDir = t.TempDir()
	start := func() *Node {
		copied.Gossip.Join = c.gossip
		n, err := Open(copied)
		if err != nil {
			t.Fatal(err)
		}
		return n
	}
	second := start()
	c.eventually("init reports the duplicate name", func() bool {
		_, err := c.nodes[1].placement.Init(t.Context(), &placementv1.InitRequest{Nodes: new(uint32(4))})
		return strings.Contains(err.Error(), "two nodes are named n1, at ") &&
			strings.Contains(err.Error(), second.Address())
	})
	if err := second.Kill(); err != nil {
		t.Fatal(err)
	}
	c.eventually("the name conflict has cleared", func() bool {
		return len(c.nodes[1].peers.Gossip.NameConflicts())+len(c.nodes[0].peers.Gossip.NameConflicts()) == 0
	})
	c.init(1)
	second = start()
	select {
	case err := <-c.fatal:
		if !strings.Contains(err.Error(), "already has a node of this name") ||
			!strings.Contains(err.Error(), c.nodes[0].Address()) {
			t.Error(err)
		}
	case <-time.After(30 * time.Second):
		t.Error("the duplicate node is still running")
	}
	_ = second.Kill()
}

func TestInitSpreadsLeaders(t *testing.T) {
	c := newTestCluster(t, 3)
	for _, s := range c.init(6).Shards[1:] {
		c.eventually("the preferred leader", func() bool {
			return uint64(c.nodes[0].leaders.Get(shardID(s.Id)).Leader) == placement.PreferredLeader(s)
		})
	}
}
