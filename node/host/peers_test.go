package host

import (
	"fmt"
	"net"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/mortise-lock/mortise/internal/network/clusterkey"
	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	"github.com/mortise-lock/mortise/node/internal/storage"
	"github.com/mortise-lock/mortise/node/worker"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
)

// faultProxy is a TCP proxy in front of one node.
type faultProxy struct {
	lis net.Listener
	to  atomic.Pointer[string] // the node's own address; nil while it is down
	// fault may modify each chunk sent to the node. passed is the number of earlier bytes on that connection.
	// Returning false closes the connection.
	fault atomic.Pointer[func(passed int, b []byte) bool]

	mu    sync.Mutex
	conns map[net.Conn]bool
	work  sync.WaitGroup
}

func newFaultProxy(t *testing.T) *faultProxy {
	t.Helper()
	lis, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	w := &faultProxy{lis: lis, conns: map[net.Conn]bool{}}
	w.work.Go(func() {
		for {
			c, err := lis.Accept()
			if err != nil {
				return
			}
			w.work.Go(func() { w.forward(c) })
		}
	})
	t.Cleanup(func() {
		lis.Close()
		w.mu.Lock()
		for c := range w.conns {
			c.Close()
		}
		w.conns = nil
		w.mu.Unlock()
		w.work.Wait()
	})
	return w
}

// track registers a connection for cleanup. After the cleanup, it closes the connection and returns false.
func (w *faultProxy) track(c net.Conn) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.conns == nil {
		c.Close()
		return false
	}
	w.conns[c] = true
	return true
}

func (w *faultProxy) forward(from net.Conn) {
	defer from.Close()
	to := w.to.Load()
	if to == nil || !w.track(from) {
		return
	}
	c, err := net.Dial("tcp", *to)
	if err != nil || !w.track(c) {
		return
	}
	defer c.Close()
	w.work.Go(func() {
		defer from.Close()
		copyAll(from, c, func(int, []byte) bool { return true })
	})
	copyAll(c, from, func(passed int, b []byte) bool {
		f := w.fault.Load()
		return f == nil || (*f)(passed, b)
	})
}

func copyAll(to, from net.Conn, pass func(passed int, b []byte) bool) {
	b := make([]byte, 16<<10)
	for passed := 0; ; {
		n, err := from.Read(b)
		if err != nil || !pass(passed, b[:n]) {
			return
		}
		if _, err := to.Write(b[:n]); err != nil {
			return
		}
		passed += n
	}
}

// newProxiedCluster starts three nodes that connect to each other through proxies.
func newProxiedCluster(t *testing.T) (*testCluster, []*faultProxy) {
	proxies := []*faultProxy{newFaultProxy(t), newFaultProxy(t), newFaultProxy(t)}
	c := newTestClusterOf(t, 3, func(i int, cfg *Config) {
		cfg.Advertise = proxies[i].lis.Addr().String()
		cfg.Snapshots = worker.SnapshotPolicy{Entries: 8, KeepEntries: 2, KeepBytes: 1 << 10}
	})
	c.started = func(i int) { proxies[i].to.Store(new(c.nodes[i].lis.Addr().String())) }
	c.started(0)
	c.started(1)
	c.started(2)
	return c, proxies
}

// fill acquires all names, to enlarge a shard's state.
// It starts at index first, and returns the index from which to continue if the node stops leading.
func fill(t *testing.T, leader *Node, id uint32, names []string, first int, header *nodev1.SessionHeader) int {
	t.Helper()
	conn, err := grpc.NewClient("passthrough:///"+leader.Address(),
		grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	s, err := nodev1.NewNodeServiceClient(conn).Exchange(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	var echo uint64
	for ; first < len(names); first += 100 {
		f := &nodev1.ExchangeRequest{EchoMs: echo}
		for i := first; i < min(first+100, len(names)); i++ {
			rid := make([]byte, 16)
			copy(rid, fmt.Sprint(i))
			f.Requests = append(f.Requests,
				&nodev1.Request{Id: uint64(i + 1), Shard: id, Op: &nodev1.Request_Acquire{Acquire: &nodev1.Acquire{
					Header: header, Id: &nodev1.AcquireId{RequestId: rid}, Name: names[i],
					Mode: lockv1.Mode_MODE_EXCLUSIVE, Permits: 1}}})
		}
		if err := s.Send(f); err != nil {
			t.Fatal(err)
		}
		for left := len(f.Requests); left > 0; {
			r, err := s.Recv()
			if err != nil {
				t.Fatal(err)
			}
			echo = r.NodeTimeMs
			for _, x := range r.Responses {
				if codes.Code(x.GetFailure().GetCode()) == codes.Unavailable {
					return first
				} else if x.GetAcquire().GetGranted() == nil {
					t.Fatalf("%v", x)
				}
				left--
			}
		}
	}
	return len(names)
}

// A lagging replica gets its snapshot even if the first transfer is cut or corrupted, or either node restarts
// during it. The test runs alone: under the race detector, its load and that of others prevent elections.
func TestSnapshotInterrupted(t *testing.T) {
	const half = 500 << 10 // of a state of more than 1 MB
	for name, c := range map[string]struct {
		damage bool
		dies   func(leader, behind int) int
	}{
		"cut":                     {false, nil},
		"damaged":                 {true, nil},
		"cut, receiver restarted": {false, func(_, behind int) int { return behind }},
		"cut, sender restarted":   {false, func(leader, _ int) int { return leader }},
	} {
		t.Run(name, func(t *testing.T) {
			cl, proxies := newProxiedCluster(t)
			m := cl.init(1)
			g := &testGateway{c: cl, ttlMS: 600_000}
			leader := cl.leader()
			behind := (leader + 1) % 3
			if err := cl.nodes[behind].Kill(); err != nil {
				t.Fatal(err)
			}
			cl.nodes[behind] = nil
			proxies[behind].to.Store(nil)
			var names []string
			for i := range 6000 {
				names = append(names, fmt.Sprintf("%s/%d", strings.Repeat("x", 200), i))
			}
			for next := 0; next < len(names); { // a starved machine causes elections
				cl.eventually("shard 1 has a leader", func() bool {
					leader = slices.IndexFunc(cl.nodes, func(n *Node) bool {
						return n != nil && n.leaders.Get(1).Ready
					})
					return leader >= 0
				})
				next = fill(t, cl.nodes[leader], 1, names, next, g.header(1))
			}
			cl.eventually("the log is compacted beyond the stopped replica", func() bool {
				for _, r := range cl.nodes[leader].reporter.Status().Replicas {
					if r.Shard == 1 && r.FirstIndex > 40 {
						return true
					}
				}
				return false
			})

			hit := make(chan struct{})
			var once sync.Once
			fault := func(passed int, b []byte) (ok bool) {
				ok = true
				if passed > half {
					once.Do(func() {
						ok = c.damage
						if c.damage {
							b[len(b)/2] ^= 0x10
						}
						close(hit)
					})
				}
				return ok
			}
			proxies[behind].fault.Store(&fault)
			cl.start(behind)
			select {
			case <-hit:
			case <-time.After(30 * time.Second):
				t.Fatal("no snapshot transfer reached the fault")
			}
			if c.dies != nil {
				i := c.dies(leader, behind)
				if err := cl.nodes[i].Kill(); err != nil {
					t.Fatal(err)
				}
				cl.nodes[i] = nil
				cl.start(i)
			}
			cl.ready()
			checkStateHashes(t, cl, len(m.Shards))
			if n := metric(t, cl.nodes[behind], "snapshots_installed_total"); n == 0 {
				cl.eventually("the metrics follow", func() bool {
					return metric(t, cl.nodes[behind], "snapshots_installed_total") > 0
				})
			}
			failed := 0.0
			for _, n := range cl.nodes {
				failed += metric(t, n, "transport_snapshots_failed_total")
			}
			if c.dies == nil && failed == 0 {
				t.Error("no failed snapshot was counted")
			}
			cl.eventually("one file per replica, nothing unfinished", func() bool {
				all, err := filepath.Glob(filepath.Join(cl.config(behind).DataDir, storage.SnapshotDir, "*"))
				return err == nil && len(all) == len(m.Shards)
			})
		})
	}
}

// Nodes that consider each other dead in gossip still serve locks and transfer leaderships.
func TestGossipPartition(t *testing.T) {
	t.Parallel()
	cl, _ := newProxiedCluster(t)
	m := cl.init(4)
	for i := range cl.nodes {
		if err := cl.nodes[i].Kill(); err != nil {
			t.Fatal(err)
		}
		cl.nodes[i] = nil
	}
	was := cl.change
	cl.change = func(i int, cfg *Config) {
		was(i, cfg)
		cfg.Gossip.Keys = clusterkey.Fixed(fmt.Sprintf("a key of its own for node %06d", i))
	}
	for i := range cl.nodes {
		cl.start(i)
	}
	cl.ready()
	g := &testGateway{c: cl}
	for i := range 8 {
		g.acquire(m, 1, fmt.Sprintf("a/%d", i))
	}
	lead := cl.leader()
	if err := cl.nodes[lead].Shutdown(t.Context()); err != nil {
		t.Fatal(err)
	}
	cl.nodes[lead] = nil
	for i := range 8 {
		g.acquire(m, 2, fmt.Sprintf("b/%d", i))
	}
	for _, n := range cl.nodes {
		if n != nil && len(n.peers.Gossip.Members()) != 1 {
			t.Fatalf("gossip is not partitioned: %v", n.peers.Gossip.Members())
		}
	}
	cl.start(lead)
	cl.ready()
	checkStateHashes(t, cl, len(m.Shards))
}
