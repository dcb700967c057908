package host

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"

	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/placement"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"github.com/mortise-lock/mortise/shard"
)

// testCluster runs nodes in this process, with loopback networking and real disks.
type testCluster struct {
	t      *testing.T
	dir    string
	nodes  []*Node
	gossip []string
	fatal  chan error
	change func(i int, cfg *Config)
	// started, if set, is called after each start of a node.
	started func(i int)
	// timeout bounds each call of eventually. The default is 30 s.
	timeout time.Duration
}

func newTestCluster(t *testing.T, n int) *testCluster {
	return newTestClusterOf(t, n, func(int, *Config) {})
}

// newTestClusterOf is newTestCluster with changes to each node's configuration.
func newTestClusterOf(t *testing.T, n int, change func(i int, cfg *Config)) *testCluster {
	c := &testCluster{
		t: t, dir: t.TempDir(), nodes: make([]*Node, n), gossip: make([]string, n), fatal: make(chan error, 16),
		change: change,
	}
	// A failed log store can still create a file after its node has stopped.
	t.Cleanup(func() { c.eventually("the directory is removed", func() bool { return os.RemoveAll(c.dir) == nil }) })
	for i := range c.nodes {
		c.start(i)
	}
	t.Cleanup(func() {
		for _, node := range c.nodes {
			if node != nil {
				_ = node.Kill()
			}
		}
		select {
		case err := <-c.fatal:
			t.Errorf("a node stopped: %v", err)
		default:
		}
	})
	return c
}

func (c *testCluster) config(i int) Config {
	var join []string
	for j, a := range c.gossip {
		if j != i && a != "" {
			join = append(join, a)
		}
	}
	log := slog.New(slog.DiscardHandler)
	if os.Getenv("MORTISE_TEST_LOG") != "" {
		log = slog.New(slog.NewTextHandler(os.Stderr, &slog.HandlerOptions{Level: slog.LevelDebug})).With("at", i)
	}
	cfg := Config{Name: fmt.Sprintf("n%d", i+1), Region: "eu", Zone: string(rune('a' + i%3)),
		DataDir: filepath.Join(c.dir, fmt.Sprint(i)),
		Listen:  "127.0.0.1:0", Gossip: GossipConfig{Listen: "127.0.0.1:0", Join: join}, Workers: 2, Logger: log,
		OnFatal: func(err error) { c.fatal <- err }}
	c.change(i, &cfg)
	return cfg
}

var loopbackHosts atomic.Uint32

// reusableAddress returns a listen address whose port no other test is given while the node is down, because it has an
// IP address of its own. Only Linux has more than one loopback address by default.
func reusableAddress() string {
	if runtime.GOOS != "linux" {
		return "127.0.0.1:0"
	}
	return fmt.Sprintf("127.0.1.%d:0", 1+loopbackHosts.Add(1)%254)
}

func (c *testCluster) start(i int) {
	c.t.Helper()
	n, err := Open(c.config(i))
	if err != nil {
		c.t.Fatalf("node %d: %v", i, err)
	}
	c.nodes[i], c.gossip[i] = n, n.peers.Gossip.Addr()
	if c.started != nil {
		c.started(i)
	}
}

func (c *testCluster) eventually(desc string, ok func() bool) {
	c.t.Helper()
	deadline, tick := time.NewTimer(cmp.Or(c.timeout, 30*time.Second)), time.NewTicker(10*time.Millisecond)
	defer deadline.Stop()
	defer tick.Stop()
	for !ok() {
		select {
		case <-deadline.C:
			c.t.Fatalf("timed out waiting for: %s", desc)
		case <-tick.C:
		}
	}
}

func (c *testCluster) init(shards uint32) *placementv1.Map {
	c.t.Helper()
	c.eventually("all nodes joined", func() bool { return len(c.nodes[0].peers.Gossip.Members()) == len(c.nodes) })
	r, err := c.nodes[0].placement.Init(c.t.Context(), &placementv1.InitRequest{
		Nodes: new(uint32(len(c.nodes))), Shards: &shards,
	})
	if err != nil {
		c.t.Fatal(err)
	}
	c.ready()
	return r.Map
}

func (c *testCluster) ready() {
	c.t.Helper()
	for _, n := range c.nodes {
		if n != nil {
			c.eventually("every shard has a leader", func() bool {
				hosted, withLeader, _ := n.leaders.Counts()
				return n.Ready() && withLeader == hosted
			})
		}
	}
}

// leader returns the index of the node that leads shard 1, in the view of the first node. A stall can start an election
// at any time, so it waits until there is a leader.
func (c *testCluster) leader() (i int) {
	c.t.Helper()
	c.eventually("shard 1 has a leader", func() bool {
		i = int(c.nodes[0].leaders.Get(1).Leader) - 1
		return i >= 0
	})
	return i
}

// testGateway is a minimal gateway that finds leaders by trying every node.
type testGateway struct {
	c  *testCluster
	id uint64
	// ttlMS is the session TTL. The default is one minute.
	ttlMS uint64
}

// call retries a request on all nodes until the response is other than UNAVAILABLE.
func (g *testGateway) call(q *nodev1.Request) *nodev1.Response {
	g.c.t.Helper()
	var last *nodev1.Response
	g.c.eventually(fmt.Sprintf("a response to %v", q), func() bool {
		for _, n := range g.c.nodes {
			if n == nil {
				continue
			}
			g.id++
			q.Id = g.id
			if last = exchangeOnce(g.c.t, n, q); last != nil &&
				codes.Code(last.GetFailure().GetCode()) != codes.Unavailable {
				return true
			}
		}
		return false
	})
	return last
}

// exchangeOnce sends q on a new stream and returns the response, or nil if the stream fails.
func exchangeOnce(t *testing.T, n *Node, q *nodev1.Request) *nodev1.Response {
	conn, err := grpc.NewClient("passthrough:///"+n.Address(), grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Second)
	defer cancel()
	s, err := nodev1.NewNodeServiceClient(conn).Exchange(ctx)
	if err != nil {
		return nil
	}
	if s.Send(&nodev1.ExchangeRequest{Requests: []*nodev1.Request{q}}) != nil {
		return nil
	}
	for {
		f, err := s.Recv()
		if err != nil {
			return nil
		}
		for _, r := range f.Responses {
			if r.Id == q.Id {
				return r
			}
		}
	}
}

func (g *testGateway) header(session byte) *nodev1.SessionHeader {
	id := [16]byte{session}
	return &nodev1.SessionHeader{SessionId: id[:], Client: "c", TtlMs: cmp.Or(g.ttlMS, 60_000)}
}

// closeSession commits a command that needs no lock name.
func (g *testGateway) closeSession(shard uint32, session byte) {
	g.c.t.Helper()
	op := &nodev1.Request_Close{Close: &nodev1.CloseRegistration{Header: g.header(session)}}
	// An attempt with an unknown outcome may already have closed it.
	if f := g.call(&nodev1.Request{Shard: shard, Op: op}).Failure; f != nil && reason.Of(f) != reason.SessionEnded {
		g.c.t.Fatal(f)
	}
}

func (g *testGateway) acquire(m *placementv1.Map, session byte, name string) *nodev1.Granted {
	g.c.t.Helper()
	shard := shardOf(g.c.t, m, name)
	rid := make([]byte, 16)
	copy(rid, name)
	r := g.call(&nodev1.Request{Shard: shard,
		Op: &nodev1.Request_Acquire{Acquire: &nodev1.Acquire{Header: g.header(session),
			Id: &nodev1.AcquireId{RequestId: rid}, Name: name, Mode: lockv1.Mode_MODE_EXCLUSIVE, Permits: 1}}})
	if r.GetAcquire().GetGranted() == nil {
		g.c.t.Fatalf("acquire of %s: %v", name, r)
	}
	return r.GetAcquire().GetGranted()
}

func (g *testGateway) describe(m *placementv1.Map, name string) *lockv1.DescribeResponse {
	g.c.t.Helper()
	r := g.call(&nodev1.Request{
		Shard: shardOf(g.c.t, m, name), Op: &nodev1.Request_Describe{Describe: &nodev1.Describe{Name: name}},
	})
	if r.GetDescribe() == nil {
		g.c.t.Fatalf("describe of %s: %v", name, r)
	}
	return r.GetDescribe()
}

func TestClusterServesAndSurvivesRestarts(t *testing.T) {
	t.Parallel()
	c := newTestCluster(t, 3)
	m := c.init(4)
	if len(m.Shards) != 5 || m.ClusterId == "" {
		t.Fatalf("map %v", m)
	}
	g := &testGateway{c: c}
	tokens := map[string]uint64{}
	for i := range 8 {
		name := fmt.Sprintf("invoice/%d", i)
		tokens[name] = g.acquire(m, 1, name).Token
	}
	check := func(when string) {
		t.Helper()
		for name, token := range tokens {
			d := g.describe(m, name)
			if len(d.Holders) != 1 || d.Holders[0].Token != token {
				t.Fatalf("%s: %s is held by %v, want token %d", when, name, d.Holders, token)
			}
		}
	}
	check("at first")
	// A quorum survives the loss of one node.
	if err := c.nodes[1].Kill(); err != nil {
		t.Fatal(err)
	}
	c.nodes[1] = nil
	check("with one of three gone")
	c.start(1) // under a new address
	c.ready()
	check("after its return")
	// Crash all nodes.
	for i := range c.nodes {
		if err := c.nodes[i].Kill(); err != nil {
			t.Fatal(err)
		}
	}
	for i := range c.nodes {
		c.start(i)
	}
	c.ready()
	check("after all were restarted, under new addresses")
	c.eventually("the map lists the new addresses", func() bool {
		for i, n := range c.nodes {
			p := n.maps.Get()
			if placement.NodeByID(p, uint64(i+1)).Address != c.nodes[i].Address() {
				return false
			}
		}
		return true
	})
	if _, err := c.nodes[0].placement.Init(t.Context(),
		&placementv1.InitRequest{}); status.Code(err) != codes.AlreadyExists {
		t.Fatalf("a second init: %v", err)
	}
	checkStateHashes(t, c, len(m.Shards))
}

// checkStateHashes waits until VerifyShard has a hash of all three replicas of each shard, and compares them.
func checkStateHashes(t *testing.T, c *testCluster, shards int) {
	t.Helper()
	for id := range uint32(shards) {
		c.eventually("the hashes of all replicas", func() bool {
			r, _ := c.nodes[0].placement.VerifyShard(t.Context(), &placementv1.VerifyShardRequest{Shard: id})
			hashed := slices.DeleteFunc(r.GetReplicas(), func(h *placementv1.ReplicaHash) bool { return h.Hash == nil })
			for _, h := range hashed {
				if *h.Hash != *hashed[0].Hash {
					t.Fatalf("shard %d at %d: states differ", id, r.Index)
				}
			}
			return len(hashed) == 3
		})
	}
}

func TestShutdownTransfersLeaderships(t *testing.T) {
	t.Parallel()
	c := newTestCluster(t, 3)
	m := c.init(6)
	i := c.leader()
	stopped := c.nodes[i]
	lead := stopped.member.Load().Node
	c.shutDown(i)
	// This view no longer changes, so an election after the shutdown cannot pass for a transfer.
	for _, s := range m.Shards {
		if stopped.leaders.Get(shardID(s.Id)).Leader == lead {
			t.Errorf("node %d stopped as the leader of shard %d", lead, s.Id)
		}
	}
	for _, n := range c.nodes {
		if n == nil {
			continue
		}
		for _, s := range m.Shards {
			c.eventually("the other nodes learn of the transfer", func() bool {
				return n.leaders.Get(shardID(s.Id)).Leader != lead
			})
		}
	}
	(&testGateway{c: c}).acquire(m, 1, "a")
}

func TestTransferLeaderIsForwarded(t *testing.T) {
	t.Parallel()
	c := newTestCluster(t, 3)
	c.init(2)
	from := uint64(c.nodes[0].leaders.Get(1).Leader)
	to := from%3 + 1
	for _, n := range c.nodes { // the leader, the target, a bystander
		c.eventually("the transfer", func() bool {
			r, err := n.placement.TransferLeader(t.Context(),
				&placementv1.TransferLeaderRequest{Shard: 1, ToNode: to})
			if status.Code(err) == codes.Unavailable || status.Code(err) == codes.FailedPrecondition {
				return false
			}
			if err != nil || r.LeaderNode != to {
				t.Fatalf("%v %v", r, err)
			}
			return true
		})
		to = to%3 + 1
	}
	_, err := c.nodes[0].placement.TransferLeader(t.Context(),
		&placementv1.TransferLeaderRequest{Shard: 9, ToNode: 1})
	if status.Code(err) != codes.NotFound || !strings.Contains(err.Error(), "no shard 9") {
		t.Error(err)
	}
	_, err = c.nodes[0].placement.TransferLeader(t.Context(),
		&placementv1.TransferLeaderRequest{Shard: 1, ToNode: 9})
	if status.Code(err) != codes.InvalidArgument || !strings.Contains(err.Error(), "to_node") {
		t.Error(err)
	}
}

func TestInvalidStarts(t *testing.T) {
	t.Parallel()
	c := newTestCluster(t, 3)
	c.init(1)
	rejected := func(desc, want string, change func(*Config)) {
		t.Helper()
		cfg := c.config(0)
		change(&cfg)
		n, err := Open(cfg)
		if err == nil {
			_ = n.Kill()
			t.Fatalf("%s: started", desc)
		}
		if !strings.Contains(err.Error(), want) {
			t.Errorf("%s: %v", desc, err)
		}
	}
	rejected("a directory in use", "in use by another process", func(*Config) {})
	dir := c.config(2).DataDir
	if err := c.nodes[2].Kill(); err != nil {
		t.Fatal(err)
	}
	c.nodes[2] = nil
	rejected("a port in use", "address already in use", func(cfg *Config) {
		cfg.DataDir, cfg.Listen = dir, c.nodes[0].Address()
	})
	rejected("another node's directory", "belongs to node n3", func(cfg *Config) { cfg.DataDir = dir })
}

func TestInitNeedsItsNodes(t *testing.T) {
	c := newTestCluster(t, 1)
	_, err := c.nodes[0].placement.Init(t.Context(), &placementv1.InitRequest{})
	if status.Code(err) != codes.FailedPrecondition ||
		!strings.Contains(err.Error(), "joined so far: 1 (n1), needed: 3") {
		t.Fatal(err)
	}
	c.init(1)
	g := &testGateway{c: c}
	m := c.nodes[0].maps.Get()
	if g.acquire(m, 1, "alone").Token == 0 {
		t.Fatal("no token")
	}
}

func shardID(id uint32) shard.ID { return shard.ID(id) }

func shardOf(t *testing.T, m *placementv1.Map, name string) uint32 {
	t.Helper()
	r, err := placement.RouterFromMap(m)
	if err != nil {
		t.Fatal(err)
	}
	id, ok := r.Route(name)
	if !ok {
		t.Fatalf("%s has no shard", name)
	}
	return uint32(id)
}
