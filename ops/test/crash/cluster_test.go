//go:build system

package crash

import (
	"context"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"sync"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/mortise-lock/mortise/gateway"
	"github.com/mortise-lock/mortise/internal/network/clusterkey"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/node/host"
	logdisk "github.com/mortise-lock/mortise/node/logstore/disk"
	"github.com/mortise-lock/mortise/node/worker"
	"github.com/mortise-lock/mortise/ops/internal/loopback"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
)

const (
	nodes   = 3
	shards  = 8
	dataDir = "/data" // on each node's own file system
	// memTable is small, so that WAL files rotate often.
	memTable = 256 << 10
)

var clusterKeys = clusterkey.Fixed("0123456789abcdef0123456789abcdef")

// snapshots makes nodes write snapshots often enough for crashes to interrupt them.
var snapshots = worker.SnapshotPolicy{Entries: 150, Bytes: 32 << 10, KeepEntries: 16, KeepBytes: 8 << 10}

// cluster is three nodes and a gateway. They run in the test process, because their crashable file systems
// are in memory.
type cluster struct {
	disks    []*vfs.MemFS
	power    [nodes]sync.RWMutex // write-locking one blocks all syncs of that node's disk
	endpoint string
}

// start runs a cluster until the test ends. The sync fault may be nil.
func start(t *testing.T, l *syncFault) *cluster {
	t.Helper()
	c := &cluster{}
	addrs, err := loopback.Addrs(2*nodes + 1)
	if err != nil {
		t.Fatal(err)
	}
	c.endpoint = addrs[2*nodes]
	events := &logTail{}
	t.Cleanup(func() { // after the nodes have stopped
		if t.Failed() {
			t.Logf("log tail of the nodes:\n%s", events)
		}
	})
	for i := range nodes {
		fs := vfs.NewCrashableMem()
		c.disks = append(c.disks, fs)
		n, err := host.Open(host.Config{Name: fmt.Sprintf("n%d", i+1), Region: "eu", Zone: fmt.Sprint("z", i+1),
			DataDir: dataDir,
			Listen:  addrs[i], Gossip: host.GossipConfig{
				Listen: addrs[nodes+i], Join: addrs[nodes : 2*nodes], Keys: clusterKeys,
			},
			Logger:    slog.New(slog.NewTextHandler(events, nil)).With("node", i+1),
			Snapshots: snapshots, Store: logdisk.Options{FS: disk{fs, &c.power[i], l}, MemTableSize: memTable},
			OnFatal: func(err error) { t.Errorf("node %d stopped: %v", i+1, err) }})
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = n.Kill() })
	}
	conn, err := grpc.NewClient(addrs[0], grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	placed := placementv1.NewPlacementServiceClient(conn)
	for _, step := range []func() error{
		func() error {
			_, err := placed.Init(ctx, &placementv1.InitRequest{Nodes: new(uint32(nodes)), Shards: new(uint32(shards))})
			return err
		},
		// The verifier assumes that lock names never change shards. The simulator covers crashes during
		// migrations.
		func() error {
			_, err := placed.UpdateSettings(ctx, &placementv1.UpdateSettingsRequest{Actor: "test",
				Settings: &placementv1.Settings{
					Balance: &placementv1.Balance{PausedBy: "test", PauseReason: "the test needs a fixed placement"},
				}})
			return err
		},
	} {
		for err := step(); err != nil; err = step() {
			select {
			case <-ctx.Done():
				t.Fatalf("init: %v", err)
			case <-time.After(50 * time.Millisecond):
			}
		}
	}
	g, err := gateway.New(gateway.Config{ClusterKeys: clusterKeys, Seeds: addrs[:nodes], Listen: c.endpoint})
	if err != nil {
		t.Fatal(err)
	}
	served, stop := context.WithCancel(context.Background())
	done := make(chan error, 1)
	go func() { done <- g.Serve(served) }()
	t.Cleanup(func() {
		stop()
		<-done
	})
	return c
}

// crashImage is the disk contents after a simulated power loss, and the clients' view at that time.
type crashImage struct {
	// Both are clones of the nodes' disks from the same instant. The first set has lost unsynced data. The
	// lossless set, which is optional, has all data.
	disks, lossless []*vfs.MemFS
	// The clients' view before the clone was taken once all syncs were blocked: everything acknowledged in it
	// must be durable. The view after the clone is an upper bound: nothing requested later can be on the
	// disks.
	before, after map[*attempt]attempt
}

// crash blocks syncs on one disk after another, in random order, and clones the disks, keeping the given
// percentage of unsynced data. While only one disk is blocked, the other two nodes can still commit. The
// cluster resumes afterwards.
func (c *cluster) crash(rng *rand.Rand, r *record, percent int, lossless bool) *crashImage {
	out := &crashImage{}
	maxStagger := time.Duration(0) // maximum delay between two disks
	if rng.IntN(2) == 0 {
		maxStagger = 5 * time.Millisecond
	}
	for k, i := range rng.Perm(nodes) {
		if k > 0 && maxStagger > 0 {
			wait(time.Duration(rng.Int64N(int64(maxStagger))))
		}
		c.power[i].Lock()
	}
	// Let unsynced writes accumulate, and let responses for synced entries reach the clients.
	wait(time.Duration(rng.Int64N(int64(5 * time.Millisecond))))
	out.before = r.copy()
	for _, d := range c.disks {
		out.disks = append(out.disks, d.CrashClone(vfs.CrashCloneCfg{UnsyncedDataPercent: percent, RNG: rng}))
		if lossless {
			out.lossless = append(out.lossless, d.CrashClone(vfs.CrashCloneCfg{UnsyncedDataPercent: 100, RNG: rng}))
		}
	}
	for i := range c.power {
		c.power[i].Unlock()
	}
	out.after = r.copy()
	r.prune(out.before)
	return out
}
