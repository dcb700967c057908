package host

import (
	"context"
	"fmt"
	"net"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/node/worker"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	nodev1 "github.com/mortise-lock/mortise/proto/mortise/node/v1"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
)

// wire is what all connections to one node run through.
type wire struct {
	lis net.Listener
	to  atomic.Pointer[string] // the node's own address; nil while it is down
	// fault sees each piece before it is passed on, with how many bytes went to
	// the node on that connection before; false cuts the connection.
	fault atomic.Pointer[func(passed int, b []byte) bool]

	mu    sync.Mutex
	conns map[net.Conn]bool
	work  sync.WaitGroup
}

func newWire(t *testing.T) *wire {
	t.Helper()
	lis, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	w := &wire{lis: lis, conns: map[net.Conn]bool{}}
	w.work.Go(func() {
		for {
			c, err := lis.Accept()
			if err != nil {
				return
			}
			w.work.Go(func() { w.join(c) })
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

// keep registers a connection to be closed at the end; false after it.
func (w *wire) keep(c net.Conn) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.conns == nil {
		c.Close()
		return false
	}
	w.conns[c] = true
	return true
}

func (w *wire) join(from net.Conn) {
	defer from.Close()
	to := w.to.Load()
	if to == nil || !w.keep(from) {
		return
	}
	c, err := net.Dial("tcp", *to)
	if err != nil || !w.keep(c) {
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

// wired is a cluster whose nodes reach one another through wires.
func wired(t *testing.T) (*testCluster, []*wire) {
	wires := []*wire{newWire(t), newWire(t), newWire(t)}
	c := newTestClusterOf(t, 3, func(i int, cfg *Config) {
		cfg.Advertise = wires[i].lis.Addr().String()
		cfg.Snapshots = worker.SnapshotPolicy{Entries: 8, KeepEntries: 2, KeepBytes: 1 << 10}
	})
	c.started = func(i int) { wires[i].to.Store(new(c.nodes[i].lis.Addr().String())) }
	c.started(0)
	c.started(1)
	c.started(2)
	return c, wires
}

// fill makes the state of a shard large: holds whose names are long. It returns
// once all were granted.
func fill(t *testing.T, leader *Node, id uint32, names []string, reg uint64) {
	t.Helper()
	conn, err := grpc.NewClient("passthrough:///"+leader.Address(), grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	s, err := nodev1.NewNodeServiceClient(conn).Exchange(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	for first := 0; first < len(names); first += 100 {
		f := &nodev1.ExchangeRequest{}
		for i := first; i < min(first+100, len(names)); i++ {
			rid := make([]byte, 16)
			copy(rid, fmt.Sprint(i))
			f.Requests = append(f.Requests, &nodev1.Request{Id: uint64(i + 1), Shard: id, Op: &nodev1.Request_Acquire{Acquire: &nodev1.Acquire{
				Header: &nodev1.SessionHeader{Registration: reg}, Id: &nodev1.AcquireId{RequestId: rid}, Name: names[i], Mode: lockv1.Mode_MODE_EXCLUSIVE, Permits: 1}}})
		}
		if err := s.Send(f); err != nil {
			t.Fatal(err)
		}
		for left := len(f.Requests); left > 0; {
			r, err := s.Recv()
			if err != nil {
				t.Fatal(err)
			}
			for _, x := range r.Responses {
				if x.GetAcquire().GetGranted() == nil {
					t.Fatalf("%v", x)
				}
				left--
			}
		}
	}
}

// TestSnapshotInterrupted: a replica that needs a snapshot gets it although the
// first one ends half-way over the wire, or arrives damaged, and one of the two
// nodes dies at that moment and comes back (T24).
func TestSnapshotInterrupted(t *testing.T) {
	t.Parallel()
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
			cl, wires := wired(t)
			m := cl.init(1)
			g := &testGateway{c: cl}
			leader := int(cl.nodes[0].leaders.get(1).Leader) - 1
			behind := (leader + 1) % 3
			if err := cl.nodes[behind].Kill(); err != nil {
				t.Fatal(err)
			}
			cl.nodes[behind] = nil
			wires[behind].to.Store(nil)
			reg := g.register(1, 1)
			var names []string
			for i := range 6000 {
				names = append(names, fmt.Sprintf("%s/%d", strings.Repeat("x", 200), i))
			}
			fill(t, cl.nodes[leader], 1, names, reg)
			cl.eventually("the log begins after what the absent one has", func() bool {
				for _, r := range cl.nodes[leader].status(false).Replicas {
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
						if ok = c.damage; c.damage {
							b[len(b)/2] ^= 0x10
						}
						close(hit)
					})
				}
				return ok
			}
			wires[behind].fault.Store(&fault)
			cl.start(behind)
			select {
			case <-hit:
			case <-time.After(30 * time.Second):
				t.Fatal("no snapshot came half-way")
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
			hashesOf(t, cl, len(m.Shards))
			if n := metric(t, cl.nodes[behind], "snapshots_installed_total"); n == 0 {
				cl.eventually("the metrics follow", func() bool { return metric(t, cl.nodes[behind], "snapshots_installed_total") > 0 })
			}
			failed := 0.0
			for _, n := range cl.nodes {
				failed += metric(t, n, "transport_snapshots_failed_total")
			}
			if c.dies == nil && failed == 0 {
				t.Error("no failed snapshot was counted")
			}
			cl.eventually("one file per replica, nothing unfinished", func() bool {
				all, err := filepath.Glob(filepath.Join(cl.config(behind).DataDir, snapshotFolder, "*"))
				return err == nil && len(all) == len(m.Shards)
			})
		})
	}
}

// TestGossipDecidesNothing: nodes that can't hear one another by gossip, and so
// take each other for dead, serve and hand over as ever (T41).
func TestGossipDecidesNothing(t *testing.T) {
	t.Parallel()
	cl, _ := wired(t)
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
		cfg.Gossip.Key = []byte(fmt.Sprintf("a key of its own for node %06d", i))
	}
	for i := range cl.nodes {
		cl.start(i)
	}
	cl.ready()
	g := &testGateway{c: cl}
	for i := range 8 {
		g.acquire(m, 1, fmt.Sprintf("a/%d", i))
	}
	lead := int(cl.nodes[0].leaders.get(1).Leader) - 1
	if err := cl.nodes[lead].Shutdown(t.Context()); err != nil {
		t.Fatal(err)
	}
	cl.nodes[lead] = nil
	for i := range 8 {
		g.acquire(m, 2, fmt.Sprintf("b/%d", i))
	}
	for _, n := range cl.nodes {
		if n != nil && len(n.gossip.Members()) != 1 {
			t.Fatalf("gossip works, so this test shows nothing: %v", n.gossip.Members())
		}
	}
	cl.start(lead)
	cl.ready()
	hashesOf(t, cl, len(m.Shards))
}

type busyPeer struct {
	nodev1.UnimplementedPeerServiceServer
}

func (busyPeer) Load(context.Context, *nodev1.LoadRequest) (*nodev1.LoadResponse, error) {
	r := &nodev1.LoadResponse{Node: 2}
	for id := range uint32(1000) {
		s := &nodev1.ShardLoadReport{Shard: id}
		for range 32 {
			s.HotNames = append(s.HotNames, &nodev1.HotName{Name: strings.Repeat("n", 200), Count: 1})
		}
		r.LedShards = append(r.LedShards, s)
	}
	return r, nil
}

// TestLargeReport: a node that leads many busy shards is heard by the driver.
func TestLargeReport(t *testing.T) {
	lis, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	srv := grpc.NewServer()
	defer srv.Stop()
	nodev1.RegisterPeerServiceServer(srv, busyPeer{})
	go func() { _ = srv.Serve(lis) }()
	conns := peerConns{n: &Node{}}
	defer conns.close()
	r, err := nodev1.NewPeerServiceClient(conns.get(lis.Addr().String())).Load(t.Context(), &nodev1.LoadRequest{})
	if err != nil || len(r.LedShards) != 1000 {
		t.Errorf("%d shards, %v", len(r.GetLedShards()), err)
	}
}
