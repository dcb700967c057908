package host

import (
	"context"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	"github.com/mortise-lock/mortise/node/internal/storage"
	"github.com/mortise-lock/mortise/node/worker"
	"github.com/mortise-lock/mortise/placement"
)

// mustSetAside starts a quarantined directory, and checks that the node is empty and has kept its files.
func mustSetAside(t *testing.T, cfg Config) {
	t.Helper()
	n, err := Open(cfg)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = n.Kill() }()
	q := n.reporter.Status().Quarantine
	if n.member.Load().Cluster() != "" || !strings.Contains(q.GetReason(), "lost entries") {
		t.Fatalf("after a restart the node is in cluster %q, and has set aside %v", n.member.Load().Cluster(), q)
	}
	for _, name := range []string{storage.LogDir, storage.ExportFile} {
		if _, err := os.Stat(filepath.Join(q.Path, name)); err != nil {
			t.Error(err)
		}
	}
}

// outdateCopy stops n3, and returns a copy of it that n1 can disprove.
func (c *testCluster) outdateCopy() Config {
	c.t.Helper()
	old := c.copyNode(2)
	n3 := c.nodes[2]
	c.eventually("n1 has seen the new run", func() bool {
		return c.nodes[0].witness.LastSeen(n3.member.Load().Node).GetRunId() == n3.proc.ID
	})
	c.shutDown(2)
	return old
}

func TestRunningPeerDisprovesCopyBeforeItStarts(t *testing.T) {
	t.Parallel()
	c := newTestCluster(t, 3)
	m := c.init(1)
	old := c.outdateCopy()
	mustNotOpen(t, old, "lost entries that it acknowledged")
	mustSetAside(t, old)
	(&testGateway{c: c}).acquire(m, 1, "afterwards")
}

// All nodes start together, and the only one that knows better takes long to load its replicas.
func TestStartingPeerDisprovesCopy(t *testing.T) {
	t.Parallel()
	c := newTestClusterOf(t, 3, func(_ int, cfg *Config) { cfg.Listen = reusableAddress() })
	c.init(1)
	old, cfg := c.outdateCopy(), c.config(0)
	cfg.Listen = c.nodes[0].Address()
	c.shutDown(0)
	c.shutDown(1)
	loading, resume := make(chan struct{}), make(chan struct{})
	cfg.Logger = slog.New(slog.NewTextHandler(io.Discard, &slog.HandlerOptions{
		ReplaceAttr: func(_ []string, a slog.Attr) slog.Attr {
			if a.Value.String() == "loading replicas" {
				close(loading)
				<-resume
			}
			return a
		},
	}))
	opened := make(chan error)
	go func() {
		var err error
		c.nodes[0], err = Open(cfg)
		opened <- err
	}()
	select {
	case <-loading:
	case err := <-opened:
		t.Fatalf("n1 did not wait: %v", err)
	}
	defer func() {
		close(resume)
		<-opened
	}()
	mustNotOpen(t, old, "node n1 has recorded a later state")
}

func TestReturningPeerDisprovesCopy(t *testing.T) {
	t.Parallel()
	c := newTestCluster(t, 3)
	c.init(1)
	old := c.outdateCopy()
	c.shutDown(0)
	c.shutDown(1)
	c.runUntilFatal(old, func(n3 *Node) {
		c.gossip[2] = n3.peers.Gossip.Addr()
		c.start(0)
	}, "node n1 has recorded a later state")
	mustSetAside(t, old)
}

// The node has granted nothing since the copy, but may have voted. The quarantine outlasts its evidence.
func TestLeaseFileDisprovesCopy(t *testing.T) {
	t.Parallel()
	c, _ := startWithLeaseFile(t)
	old := c.copyNode(0)
	c.shutDown(0)
	mustNotOpen(t, old, "has recorded a later state")
	if err := os.Remove(old.LeaseFile); err != nil {
		t.Fatal(err)
	}
	mustSetAside(t, old)
}

// The default name of the file changes with the node's address.
func TestLeaseFileOfAnotherAddressDisprovesCopy(t *testing.T) {
	t.Parallel()
	c, _ := startWithLeaseFile(t)
	old := c.copyNode(0)
	c.shutDown(0)
	old.LeaseFile = filepath.Join(filepath.Dir(old.LeaseFile), "another address.json")
	mustNotOpen(t, old, "has recorded a later state")
}

func TestDamagedLeaseFilePreventsStart(t *testing.T) {
	t.Parallel()
	c, _ := startWithLeaseFile(t)
	c.shutDown(0)
	cfg := c.config(0)
	if err := os.Truncate(cfg.LeaseFile, 40); err != nil {
		t.Fatal(err)
	}
	mustNotOpen(t, cfg, "cannot read lease_file")
	if err := os.Remove(cfg.LeaseFile); err != nil {
		t.Fatal(err)
	}
	c.start(0)
	c.ready()
}

// The disk stalls while a node writes the mark of its quarantine. Its only peer must lose the quorum meanwhile.
func TestDisprovedNodeSendsNothing(t *testing.T) {
	t.Parallel()
	resume := make(chan struct{})
	c := newTestClusterOf(t, 3, func(_ int, cfg *Config) {
		cfg.Store.FS = errorfs.Wrap(vfs.Default, errorfs.InjectorFunc(func(op errorfs.Op) error {
			if op.Kind == errorfs.OpCreate && filepath.Base(op.Path) == storage.QuarantineFile {
				<-resume
			}
			return nil
		}))
	})
	c.init(1)
	c.shutDown(2)
	c.ready()
	go func() { _ = c.nodes[1].witness.Check(3, &nodev1.Position{Run: 2, RunId: 1}) }()
	defer func() {
		close(resume)
		<-c.fatal
	}()
	c.eventually("n1 has no leader", func() bool { return !c.nodes[0].Ready() })
}

// A starting node stores the newer map of its peers. That write must not pass for a batch of the previous run.
func TestStartDoesNotExtendPreviousRun(t *testing.T) {
	t.Parallel()
	c := newTestCluster(t, 3)
	c.init(1)
	before := c.nodes[2]
	c.shutDown(2)
	c.shutDown(1)
	c.start(1) // at a new address
	c.eventually("the map has changed", func() bool {
		return c.nodes[0].maps.Get().Generation > before.maps.Get().Generation
	})
	c.start(2)
	p := before.witness.Position()
	if !c.nodes[2].witness.Contains(p) {
		t.Errorf("the directory lacks its last position %v", p)
	}
	p.Batch++
	if c.nodes[2].witness.Contains(p) {
		t.Errorf("the directory contains %v, which it never reached", p)
	}
}

// Two copies pass their handshakes before the peer has heard from either. The peer must listen to only one.
func TestPeerRejectsSecondCopy(t *testing.T) {
	t.Parallel()
	const copied worker.NodeID = 9
	c := newTestCluster(t, 1)
	m, n := c.init(1), c.nodes[0]
	ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
	defer cancel()
	var streams []nodev1.PeerService_RaftClient
	for id := range uint64(2) {
		s, err := nodev1.NewPeerServiceClient(n.peers.Conns.Conn(n.Address())).Raft(ctx)
		if err != nil {
			t.Fatal(err)
		}
		_ = s.Send(&nodev1.RaftRequest{Hello: &nodev1.RaftHello{ClusterId: m.ClusterId, FromNode: uint64(copied),
			ToNode: 1, Class: "CONTROL", Position: &nodev1.Position{Run: 2, RunId: id + 1}}})
		if _, err := s.Recv(); err != nil {
			t.Fatal(err)
		}
		streams = append(streams, s)
	}
	_ = streams[0].Send(&nodev1.RaftRequest{Batch: 1})
	c.eventually("the first frame has arrived", func() bool { return n.witness.LastSeen(copied) != nil })
	_ = streams[1].Send(&nodev1.RaftRequest{Batch: 1})
	if _, err := streams[1].Recv(); status.Code(err) != codes.Aborted {
		t.Errorf("the stream of the second copy ended with %v, want ABORTED", err)
	}
}

// A replaced node returns when no node of its map is left. It must not run its old replicas, which would form a quorum
// with those of a restored copy of another node.
func TestReplacedNodeAsksSeedsBeforeItStarts(t *testing.T) {
	t.Parallel()
	c := newBalancingCluster(t, 3)
	c.init(1)
	c.shutDown(0)
	n4 := c.add()
	c.eventually("n1 is replaced", func() bool { return placement.ReplicaCounts(n4.maps.Get())[1] == 0 })
	c.shutDown(1)
	c.shutDown(2)
	c.change = func(_ int, cfg *Config) { cfg.Gossip.Join, cfg.CloneTimeout = c.gossip[3:], 10*time.Second }
	c.start(0)
	if role := hosted(c.nodes[0], 1); role != "" {
		t.Errorf("n1 runs its old replica, as a %s", role)
	}
}
