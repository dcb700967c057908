package host

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"net"
	"path/filepath"
	"runtime"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/mortise-lock/mortise/node/driver"
	"github.com/mortise-lock/mortise/node/internal/gossip"
	"github.com/mortise-lock/mortise/node/internal/transport"
	"github.com/mortise-lock/mortise/node/logstore"
	"github.com/mortise-lock/mortise/node/logstore/disk"
	"github.com/mortise-lock/mortise/node/snapshot"
	"github.com/mortise-lock/mortise/node/worker"
	nodev1 "github.com/mortise-lock/mortise/proto/mortise/node/v1"
	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/proto/rpc"
	"github.com/mortise-lock/mortise/shard"
	"github.com/prometheus/client_golang/prometheus"
	"google.golang.org/grpc"
	"google.golang.org/grpc/health"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/reflection"
)

// Config of a node.
type Config struct {
	// Name is unique in the cluster and the same at every start. Required.
	Name         string
	Region, Zone string
	// DataDir is made if missing; one process at a time uses it. Required.
	DataDir string
	// Listen is the internal gRPC listener; port 0 picks a free one. Advertise
	// is what others are told; empty: the address listened on.
	Listen, Advertise string
	Gossip            GossipConfig
	// Unready, if set, says why the process is not ready for a reason of its own
	// (its gateway), empty if it is. Called from any goroutine.
	Unready func() string
	// KeyCheck is told to gateways, which compare it with their own.
	KeyCheck string
	// GatewayAddress and HTTPAddress of this node's own gateway are told to
	// others; empty if it runs none.
	GatewayAddress, HTTPAddress string
	// TokenFloor is the smallest first token of a cluster that is initialised
	// through this node; 0: unix seconds << 20.
	TokenFloor uint64
	// TLS for the listener and for connections to peers; nil: none.
	ServerTLS, ClientTLS *tls.Config
	Version              string
	Logger               *slog.Logger
	Registry             *prometheus.Registry
	// Workers is how many loops run the replicas; unset: half of GOMAXPROCS, since
	// a loop takes a third of what its node spends, and fewer loops make fuller
	// frames and entries.
	Workers int
	// OnFatal is called once when the node can't go on (a failed sync, damaged
	// data): the process must end at once. Required.
	OnFatal func(error)
	// Snapshots overrides when state is written to files.
	Snapshots worker.SnapshotPolicy
	// Store overrides how the log store is opened; its FS also holds the
	// snapshot files. Dir, Logger and the callbacks are the node's own.
	Store disk.Options

	now func() worker.Time // nil: bootTime
	// cloneTimeout overrides cloneProbeTimeout in tests.
	cloneTimeout time.Duration
	// drive changes how the driver reaches its cluster; nil: it does not.
	drive func(*driver.Env)
}

// Folders of the data directory.
const (
	logFolder      = "log"
	snapshotFolder = "snapshots"
)

// GossipConfig is how nodes find one another.
type GossipConfig struct {
	Listen, Advertise string
	Join              []string
	Key               []byte
}

// Node is a running node. Open, then Shutdown once.
type Node struct {
	pauses pauseDetector

	cfg     Config
	log     *slog.Logger
	started time.Time
	now     func() worker.Time
	born    worker.Time // by now

	store     *disk.Store
	fs        vfs.FS // of the data directory, watched by the store
	snapshots *snapshot.Folder
	// snapshotPace is that of all writing of snapshots.
	snapshotPace *transport.Pacer
	transport    *transport.Transport
	gossip       *gossip.Gossip
	server       *grpc.Server
	lis          net.Listener
	health       *health.Server
	address      string // advertised

	ctx    context.Context
	cancel context.CancelFunc
	work   sync.WaitGroup

	quarantine *quarantine

	boot   sync.Mutex // one bootstrap or start at a time
	firsts firstStates
	inits  sync.Mutex // one init at a time

	running  atomic.Pointer[running]
	placed   atomic.Pointer[placementv1.Map]
	mapMu    sync.Mutex
	mapMoved chan struct{} // closed and replaced when placed changes

	draining atomic.Bool
	// stalled is the file operation that the disk does not answer; nil if none.
	stalled  atomic.Pointer[disk.Stall]
	failed   sync.Once
	dead     atomic.Bool // since failed
	streams  streams
	callers  *callerCounts
	latency  latencies
	leaders  leaderTable
	waiting  waiting
	steps    steps
	reported atomic.Pointer[statistics]
	peers    peerConns
	// process tells this process from others of the same node.
	process uint64
}

// running is what exists once the node belongs to a cluster.
type running struct {
	clusterID string
	node      worker.NodeID
	loops     []*loop
	driver    *driver.Driver
}

// Open starts a node. It returns when the node listens; replicas may still
// replay their logs. Errors name what is wrong and what to do.
func Open(cfg Config) (*Node, error) {
	if cfg.Logger == nil {
		cfg.Logger = slog.New(slog.DiscardHandler)
	}
	if cfg.Registry == nil {
		cfg.Registry = prometheus.NewRegistry()
	}
	if cfg.Workers <= 0 {
		cfg.Workers = max(1, runtime.GOMAXPROCS(0)/2)
	}
	if cfg.Name == "" || cfg.DataDir == "" || cfg.Listen == "" || cfg.OnFatal == nil {
		return nil, errors.New("host: Config needs Name, DataDir, Listen and OnFatal")
	}
	n := &Node{cfg: cfg, log: cfg.Logger, started: time.Now(), mapMoved: make(chan struct{}), firsts: newFirstStates(),
		snapshotPace: transport.NewPacer(snapshotWriteRate, snapshotWriteBurst), health: health.NewServer(),
		process: rand.Uint64(), callers: newCallerCounts(cfg.Region)}
	n.health.SetServingStatus("", healthpb.HealthCheckResponse_NOT_SERVING)
	n.now = cfg.now
	if n.now == nil {
		n.now = bootTime
	}
	n.born = n.now()
	n.ctx, n.cancel = context.WithCancel(context.Background())
	n.streams = streams{n: n, open: map[worker.StreamID]*stream{}}
	n.leaders.known = map[shard.ID]worker.LeaderChange{}
	n.peers.n = n
	n.latency = newLatencies()
	if err := n.open(); err != nil {
		n.abandon()
		return nil, err
	}
	return n, nil
}

func (n *Node) open() error {
	var err error
	o := n.cfg.Store
	o.Dir, o.Logger, o.OnSynced, o.OnFatal = filepath.Join(n.cfg.DataDir, logFolder), n.log, n.synced, n.fatal
	o.OnStall = n.diskStalled
	o.ObserveSync = n.latency.sync.observe
	if n.store, err = disk.Open(o); err != nil {
		return err
	}
	n.fs = n.store.FS()
	n.quarantine = &quarantine{fs: n.fs, dir: n.cfg.DataDir, node: n.cfg.Name}
	if err := n.quarantine.check(); err != nil {
		return err
	}
	// Before gossip starts: a clone that joins and leaves would announce the original's departure.
	if err := n.checkStoredAddress(); err != nil {
		return err
	}
	if n.snapshots, err = snapshot.Open(filepath.Join(n.cfg.DataDir, snapshotFolder), n.fs); err != nil {
		return err
	}
	states, err := n.store.Load()
	if err != nil {
		return err
	}
	if n.lis, err = net.Listen("tcp", n.cfg.Listen); err != nil {
		return fmt.Errorf("listen for nodes and gateways on %s: %w", n.cfg.Listen, err)
	}
	n.address = n.cfg.Advertise
	if n.address == "" {
		n.address = n.lis.Addr().String()
	}
	// Not earlier: callers retry Open with the same registry while the directory is in use.
	n.cfg.Registry.MustRegister(n.latency.sync.seconds, n.latency.step.seconds)
	n.registerMetrics()
	self := gossip.Member{Name: n.cfg.Name, Address: n.address, GatewayAddress: n.cfg.GatewayAddress, HTTPAddress: n.cfg.HTTPAddress,
		Region: n.cfg.Region, Zone: n.cfg.Zone}
	id, known := n.store.Identity()
	if known {
		self.ClusterID, self.Node = id.ClusterID, id.NodeID
	}
	if n.gossip, err = gossip.Start(gossip.Config{Self: self, Listen: n.cfg.Gossip.Listen, Advertise: n.cfg.Gossip.Advertise,
		Join: n.cfg.Gossip.Join, Key: n.cfg.Gossip.Key, Logger: n.log}); err != nil {
		return err
	}
	n.serve()
	if known {
		if err := n.checkName(); err != nil {
			return err
		}
		if err := n.catchUpMap(); err != nil {
			return err
		}
		if err := n.start(id, states); err != nil {
			return err
		}
		n.work.Go(n.watchForStrangers)
	} else {
		n.log.Info("this node belongs to no cluster yet; it joins the one that it finds, or waits for: mortise server init", "name", n.cfg.Name, "address", n.address)
		n.work.Go(n.findCluster)
	}
	n.work.Go(n.tick)
	n.work.Go(n.followMap)
	n.work.Go(n.keepStatistics)
	n.work.Go(newHealthMonitor(n).run)
	return nil
}

// checkName rejects a directory that the map gives another name.
func (n *Node) checkName() error {
	m, err := n.loadMap()
	if err != nil {
		return err
	}
	id, _ := n.store.Identity()
	if self := nodeOf(m, id.NodeID); self != nil && self.Name != n.cfg.Name {
		return fmt.Errorf("data directory %s belongs to node %s of cluster %s, but this one is configured as %s: "+
			"give each node its own data_dir, or set name: %s", n.cfg.DataDir, self.Name, id.ClusterID, n.cfg.Name, self.Name)
	}
	return nil
}

func (n *Node) serve() {
	n.server = rpc.NewNodeServer(n.cfg.ServerTLS)
	healthpb.RegisterHealthServer(n.server, n.health)
	nodev1.RegisterNodeServiceServer(n.server, nodeService{n: n})
	nodev1.RegisterPeerServiceServer(n.server, peerService{n: n})
	placementv1.RegisterPlacementServiceServer(n.server, admin{n: n})
	reflection.Register(n.server)
	n.work.Go(func() {
		if err := n.server.Serve(n.lis); err != nil && n.ctx.Err() == nil {
			n.fatal(fmt.Errorf("the internal listener failed: %w", err))
		}
	})
}

// start runs the replicas that the directory holds.
func (n *Node) start(id disk.Identity, states []logstore.ReplicaState) error {
	m, err := n.loadMap()
	if err != nil {
		return err
	}
	self := nodeOf(m, id.NodeID)
	if self == nil {
		return fmt.Errorf("data directory %s belongs to node %d of cluster %s, but the cluster's map does not list that node any more: "+
			"start with an empty directory to join as a new node", n.cfg.DataDir, id.NodeID, id.ClusterID)
	}
	if err := n.succeedStored(m, id.NodeID, states); err != nil {
		return err
	}
	replicas, keep, err := n.restoreAll(m, id.NodeID, states)
	if err != nil {
		return err
	}
	n.destroyUnlisted(m, id.NodeID, states)
	if _, err := n.snapshots.Collect(keep); err != nil {
		return err
	}
	m = newestMap(m, replicas)
	r := &running{clusterID: id.ClusterID, node: worker.NodeID(id.NodeID), driver: n.newDriver(id.NodeID)}
	byLoop := make([][]worker.Replica, n.cfg.Workers)
	for _, rep := range replicas {
		i := int(rep.Shard) % n.cfg.Workers
		byLoop[i] = append(byLoop[i], rep)
		if rep.State.Base.Index != 0 { // else it may hear from nobody for long
			n.leaders.set(worker.LeaderChange{Shard: rep.Shard})
		}
	}
	for _, reps := range byLoop {
		w, err := worker.New(worker.Config{Node: r.node, Replicas: reps, Tick: tickEvery, Snapshots: n.cfg.Snapshots,
			DebugLog: n.log.Enabled(n.ctx, slog.LevelDebug)})
		if err != nil {
			return err
		}
		r.loops = append(r.loops, newLoop(n, w))
	}
	n.transport = transport.New(transport.Config{
		ClusterID: id.ClusterID, Node: r.node, TLS: n.cfg.ClientTLS, Logger: n.log, Files: files{n.snapshots, n},
		Deliver: n.deliver, Install: n.install,
		SnapshotSent: func(s worker.SnapshotSent) {
			r.loops[int(s.Shard)%len(r.loops)].post(func(in *worker.Input) { in.SnapshotsSent = append(in.SnapshotsSent, s) })
		},
		Unreachable: func(p worker.NodeID) {
			n.postAll(func(in *worker.Input) { in.Unreachable = append(in.Unreachable, p) })
		},
		PeerDown: func(p worker.NodeID) {
			n.postAll(func(in *worker.Input) { in.PeersDown = append(in.PeersDown, p) })
		},
	})
	n.running.Store(r)
	n.setMap(m)
	for _, l := range r.loops {
		go l.run()
		l.signal()
	}
	n.gossip.SetSelf(func(g *gossip.Member) { g.ClusterID, g.Node, g.MapGeneration = id.ClusterID, id.NodeID, m.Generation })
	n.log.Info("node started", "cluster", id.ClusterID, "node_id", id.NodeID, "name", n.cfg.Name, "replicas", len(replicas), "address", n.address)
	n.work.Go(n.reportAddress)
	n.work.Go(func() { r.driver.Run(n.ctx) })
	return nil
}

// loops are nil until the node belongs to a cluster.
func (n *Node) loops() []*loop {
	if r := n.running.Load(); r != nil {
		return r.loops
	}
	return nil
}

func (n *Node) loopOf(id shard.ID) int { return int(id) % n.cfg.Workers }

func (n *Node) clusterID() string {
	if r := n.running.Load(); r != nil {
		return r.clusterID
	}
	return ""
}

func (n *Node) postAll(add func(*worker.Input)) {
	for _, l := range n.loops() {
		l.post(add)
	}
}

// Address is what others reach this node by.
func (n *Node) Address() string { return n.address }

// uptimeMS is also what gateways echo, so that old frames are known as such:
// time in which the host was suspended counts.
func (n *Node) uptimeMS() uint64 { return uint64(n.uptime().Milliseconds()) + 1 }

func (n *Node) uptime() time.Duration { return time.Duration(n.now() - n.born) }

// synced takes steps that became durable to their workers, in order.
func (n *Node) synced(steps []logstore.Append) {
	loops := n.loops()
	if loops == nil {
		n.firsts.done(len(steps))
		return
	}
	byLoop := make([][]logstore.Append, len(loops))
	for _, a := range steps {
		i := n.loopOf(a.Shard)
		byLoop[i] = append(byLoop[i], a)
	}
	for i, as := range byLoop {
		if len(as) > 0 {
			loops[i].post(func(in *worker.Input) { in.Synced = append(in.Synced, as...) })
		}
	}
}

// deliver takes inbound raft messages to their workers.
func (n *Node) deliver(ms []worker.RaftMessage) {
	loops := n.loops()
	byLoop := make([][]worker.RaftMessage, len(loops))
	for _, m := range ms {
		i := n.loopOf(m.Shard)
		byLoop[i] = append(byLoop[i], m)
	}
	for i, b := range byLoop {
		if len(b) > 0 {
			loops[i].post(func(in *worker.Input) { in.Messages = append(in.Messages, b...) })
		}
	}
}

// tick wakes every loop each 100 ms, whatever the disk does.
func (n *Node) tick() {
	t := time.NewTicker(tickEvery)
	defer t.Stop()
	last := n.now()
	var rest time.Duration
	due := make(chan int, 1)
	defer close(due)
	go n.deliverTicks(due)
	for {
		select {
		case <-n.ctx.Done():
			return
		case <-t.C:
		}
		at, _ := n.pauses.read(n.now)
		rest += time.Duration(at - last)
		last = at
		ticks := int(rest / tickEvery)
		rest -= time.Duration(ticks) * tickEvery
		select {
		case due <- ticks:
		default:
		}
	}
}

// deliverTicks passes ticks to the workers. A timer's goroutine runs ahead of the scheduler's queue, in which Raft
// messages wait behind thousands of client connections. Yielding makes ticks wait there too, so that local
// scheduling delay is not mistaken for a failed peer.
func (n *Node) deliverTicks(due <-chan int) {
	for ticks := range due {
		runtime.Gosched()
		select {
		case more := <-due:
			ticks += more
		default:
		}
		n.postAll(func(in *worker.Input) { in.Ticks += ticks })
	}
}
