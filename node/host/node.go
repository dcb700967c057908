package host

import (
	"cmp"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"path/filepath"
	"sync"
	"sync/atomic"
	"time"

	"github.com/mortise-lock/mortise/internal/await"
	"github.com/mortise-lock/mortise/internal/network/connlimit"
	"github.com/mortise-lock/mortise/internal/network/relay"
	"github.com/mortise-lock/mortise/internal/network/rpc"
	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/node/eventloop"
	"github.com/mortise-lock/mortise/node/exchange"
	"github.com/mortise-lock/mortise/node/internal/gossip"
	"github.com/mortise-lock/mortise/node/internal/transport"
	"github.com/mortise-lock/mortise/node/lifecycle"
	"github.com/mortise-lock/mortise/node/logstore"
	"github.com/mortise-lock/mortise/node/logstore/disk"
	"github.com/mortise-lock/mortise/node/peerrpc"
	"github.com/mortise-lock/mortise/node/snapshot"
	"github.com/mortise-lock/mortise/node/worker"
	"github.com/mortise-lock/mortise/placement/driver"
	"google.golang.org/grpc"
	"google.golang.org/grpc/health"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/reflection"
)

// Node is a running node. It creates, connects and stops the node's components. Its methods are safe for concurrent
// use, but only one call of Shutdown or Kill is allowed.
type Node struct {
	proc        *process
	storage     storage
	maps        *mapStore
	peers       *peerDirectory
	leaders     leaderTable
	gateways    *nodeService
	identity    *identityChecker
	witness     *witness
	leases      *leaseFile
	boot        *bootstrapper
	initializer *initializer
	driver      *driver.Driver
	metrics     *metrics
	memory      memoryWatch
	losses      lossLog
	history     clusterHistory
	statusReads statusReads
	stopState   stopState
	beacons     beacons
	refusals    refusals

	lis    net.Listener
	server *grpc.Server
	health *health.Server

	member    atomic.Pointer[member] // nil until the node belongs to a cluster
	fatalOnce sync.Once
}

// member has the components that exist only once the node belongs to a cluster. It is immutable.
type member struct {
	clusterID string
	node      worker.NodeID
	replicas  *lifecycle.Manager
	workers   *workerPool
	transport *transport.Transport
	relay     *stepRelay
	proposer  *mapProposer
}

// Open starts a node. It returns once the node is listening; its replicas may still be replaying their logs.
func Open(cfg Config) (*Node, error) {
	if cfg.Name == "" || cfg.DataDir == "" || cfg.Listen == "" || cfg.OnFatal == nil {
		return nil, errors.New("host: Config needs Name, DataDir, Listen and OnFatal")
	}
	n := &Node{health: health.NewServer()}
	n.health.SetServingStatus("", healthpb.HealthCheckResponse_NOT_SERVING)
	proc := newProcess(cfg, n.fatal)
	n.proc, n.storage.proc, n.beacons.n = proc, proc, n
	n.maps = &mapStore{storage: &n.storage, changed: make(chan struct{})}
	n.peers = &peerDirectory{proc: proc, storage: &n.storage, maps: n.maps, conns: newClusterPool(proc)}
	n.witness = &witness{storage: &n.storage, maps: n.maps, rolledBack: func(err error) {
		go n.fatal(n.quarantine(err)) // fatal waits for the transport, the caller
	}}
	n.leases = &leaseFile{proc: proc, witness: n.witness, wake: make(chan struct{}, 1)}
	n.gateways = &nodeService{leases: n.leases, proc: proc, maps: n.maps, leaders: &n.leaders, member: n.member.Load,
		callers: newCallerCounts(cfg.Region), streams: map[worker.StreamID]*stream{}}
	n.identity = &identityChecker{proc: proc, storage: &n.storage, maps: n.maps, peers: n.peers}
	n.boot = &bootstrapper{
		proc: proc, storage: &n.storage, maps: n.maps, peers: n.peers, member: n.member.Load, start: n.start,
	}
	n.initializer = &initializer{proc: proc, storage: &n.storage, maps: n.maps, peers: n.peers, boot: n.boot}
	n.driver, n.metrics = newDriver(n), newMetrics(n)
	if err := n.open(); err != nil {
		_ = n.stop()
		return nil, err
	}
	return n, nil
}

func (n *Node) open() error {
	o := n.proc.cfg.Store
	o.MemoryLimit = n.proc.cfg.Memory().GetLimitBytes()
	o.OnSynced, o.OnStall = n.onSynced, n.onDiskStall
	o.ObserveSync = func(d time.Duration) { n.metrics.syncSeconds.Observe(d.Seconds()) }
	err := n.storage.openLog(o)
	if err != nil {
		return err
	}
	// Check for a copied data directory before gossip starts. A copy that joined gossip and then exited would announce
	// the departure of the original node.
	if err := n.identity.checkStoredAddress(); err != nil {
		return n.peers.refuse(err)
	}
	n.storage.snapshots, err = openSnapshots(n.proc, n.storage.log.FS())
	if err != nil {
		return err
	}
	if err := n.storage.log.Track(filepath.Join(n.proc.cfg.DataDir, snapshotDir), ".snap"); err != nil {
		return err
	}
	states, err := n.storage.log.Load()
	if err != nil {
		return err
	}
	if err := n.witness.begin(); err != nil {
		return err
	}
	limiter := cmp.Or(n.proc.cfg.PeerLimiter, connlimit.New(connlimit.Config{}))
	n.lis, err = limiter.Listen(n.proc.cfg.Listen)
	if err != nil {
		return fmt.Errorf("listen for nodes and gateways on %s: %w", n.proc.cfg.Listen, err)
	}
	n.proc.address = cmp.Or(n.proc.cfg.Advertise, n.lis.Addr().String())
	// Register the metrics only now. While another process has the directory locked, callers retry Open with the same
	// registry, and a second registration would panic.
	n.metrics.register()
	self := gossip.Member{
		Name: n.proc.cfg.Name, Region: n.proc.cfg.Region, Zone: n.proc.cfg.Zone,
		Address: n.proc.address, GatewayAddress: n.proc.cfg.GatewayAddress, HTTPAddress: n.proc.cfg.HTTPAddress,
	}
	id, known := n.storage.log.Identity()
	if known {
		self.ClusterID, self.Node = id.ClusterID, id.NodeID
		n.proc.identity.Store(&id)
	} else if err := n.boot.loadNonce(); err != nil {
		return err
	}
	self.Nonce = n.boot.nonce
	<-await.Next(eventloop.TickInterval) // memberlist's tickers, which start now, then share the wakeups of the others
	n.peers.gossip, err = gossip.Start(gossip.Config{
		Self: self, Listen: n.proc.cfg.Gossip.Listen, Advertise: n.proc.cfg.Gossip.Advertise,
		Join: n.proc.cfg.Gossip.Join, Keys: n.proc.cfg.Gossip.Keys, Logger: n.proc.log,
		Limiter: n.proc.cfg.GossipLimiter, OnMessage: n.beacons.receive, Locate: n.peers.locateMissing,
		OnSighting: n.proc.sightings.record,
	})
	if err != nil {
		return err
	}
	if m, err := n.maps.load(); err == nil { // so that a restart does not admit a revoked peer
		n.proc.cfg.OnPolicy(m.Settings.GetPolicy())
	}
	n.serve()
	if known {
		if err := n.catchUpMap(); err != nil {
			return n.peers.refuse(err)
		}
		if err := n.start(id, states); err != nil {
			return n.peers.refuse(err)
		}
		n.proc.work.Go(n.identity.checkSeeds)
	} else {
		n.proc.log.Info("this node belongs to no cluster yet; waiting to discover one, or for mortise server init",
			"name", n.proc.cfg.Name, "address", n.proc.address)
		n.proc.work.Go(n.boot.discover)
	}
	n.proc.every(sampleInterval, n.metrics.sample)
	n.proc.every(memoryInterval, n.checkMemory)
	if n.storage.setAside.Load() != nil {
		n.proc.every(sampleInterval, n.storage.refreshSetAside)
	}
	monitor := newHealthMonitor(n)
	n.proc.every(healthInterval, monitor.evaluate)
	return nil
}

func (n *Node) serve() {
	n.server = rpc.NewNodeServer(n.proc.cfg.ServerTLS, n.peers.conns.ServerOption(),
		connlimit.PeerOption(n.proc.cfg.ServerTLS, n.proc.self, n.refusals.recordHandshake),
		grpc.ChainUnaryInterceptor(n.peers.forwardToMetaLeader))
	healthpb.RegisterHealthServer(n.server, relay.ProbeServer{HealthServer: n.health})
	nodev1.RegisterNodeServiceServer(n.server, n.gateways)
	nodev1.RegisterPeerServiceServer(n.server, peerService{n: n})
	placementv1.RegisterPlacementServiceServer(n.server, placementService{n.driver, n})
	reflection.Register(n.server)
	n.proc.work.Go(func() {
		if err := n.server.Serve(n.lis); err != nil && n.proc.ctx.Err() == nil {
			n.fatal(fmt.Errorf("the internal listener failed: %w", err))
		}
	})
}

// catchUpMap persists the cluster's newest map before any replica runs. See lifecycle.CatchUpTimeout.
func (n *Node) catchUpMap() error {
	m, err := n.maps.load()
	if err != nil {
		return err
	}
	if newest := n.peers.newestMap(m); newest != m {
		n.proc.log.Info("fetched a newer placement map", "stored", m.Generation, "newest", newest.Generation)
		if err := n.maps.save(newest); err != nil {
			return err
		}
		return n.identity.checkStoredAddress() // the newer map may list this node elsewhere
	}
	return nil
}

// start runs the node as a cluster member. states are the replicas in its log store.
func (n *Node) start(id disk.Identity, states []logstore.ReplicaState) error {
	m, err := n.maps.load()
	if err != nil {
		return err
	}
	if err := n.identity.checkName(m); err != nil {
		return err
	}
	if err := n.identity.checkRegion(m); err != nil {
		return err
	}
	if err := n.leases.load(); err != nil {
		return err
	}
	if err := cmp.Or(n.leases.checkRollback(id), n.witness.checkPeers(id, m, n.peers)); err != nil {
		err = n.quarantine(err)
		n.reportExit(m, err)
		return err
	}
	proc, cfg := n.proc, &n.proc.cfg
	proc.identity.Store(&id)
	mb := &member{
		clusterID: id.ClusterID, node: worker.NodeID(id.NodeID), replicas: n.storage.replicaManager(id.NodeID),
	}
	proc.log.Info("loading replicas", "count", len(states))
	replicas, err := mb.replicas.Load(m, states)
	if err != nil {
		return explainLoadError(err, cfg.DataDir, id)
	}
	m = lifecycle.StartupMap(m, replicas)
	n.leases.recordRun(m)
	n.leaders.reset(replicas)
	workers, err := eventloop.NewWorkers(worker.Config{Node: mb.node, Replicas: replicas, Snapshots: cfg.Snapshots,
		MemoryBytes: int64(cfg.Memory().GetLimitBytes()) / int64(cfg.Workers), Limits: cfg.WorkerLimits,
		DebugLog: proc.log.Enabled(proc.ctx, slog.LevelDebug)}, cfg.Workers)
	if err != nil {
		return err
	}
	mb.workers = newWorkerPool(proc, workers)
	mb.relay = &stepRelay{
		proc: proc, maps: n.maps, peers: n.peers, leaders: &n.leaders, workers: mb.workers, node: mb.node,
		router: peerrpc.NewStepRouter(mb.node),
	}
	mb.proposer = &mapProposer{log: proc.log, maps: n.maps, peers: n.peers, leaders: &n.leaders, workers: mb.workers}
	mb.transport = transport.New(transport.Config{
		ClusterID: id.ClusterID, Node: mb.node, TLS: cfg.ClientTLS, Logger: proc.log, Files: n.storage.snapshots,
		Deliver: mb.workers.deliver, Install: n.installSnapshot, Witness: n.witness, Relays: n.peers.conns,
		KnownHosts: proc.sightings.hostsOf,
		SnapshotSent: func(s worker.SnapshotSent) {
			mb.workers.loopOf(s.Shard).post(func(in *worker.Input) { in.SnapshotsSent = append(in.SnapshotsSent, s) })
		},
		Unreachable: func(p worker.NodeID) {
			mb.workers.postAll(func(in *worker.Input) { in.Unreachable = append(in.Unreachable, p) })
		},
		PeerDown: func(p worker.NodeID) {
			mb.workers.postAll(func(in *worker.Input) { in.PeersDown = append(in.PeersDown, p) })
		},
	})
	n.member.Store(mb)
	n.maps.set(m)
	n.watchFitness()
	mb.workers.start(n.dispatch, n.metrics.stepSeconds)
	mb.workers.repeatHeartbeats(n.send)
	n.peers.gossip.SetSelf(func(g *gossip.Member) {
		g.ClusterID, g.Node, g.MapGeneration, g.Nonce = id.ClusterID, id.NodeID, m.Generation, 0
	})
	n.proc.log.Info("node started", "cluster", id.ClusterID, "node_id", id.NodeID, "name", n.proc.cfg.Name,
		"replicas", len(replicas), "address", n.proc.address)
	follower := &mapFollower{
		proc: proc, maps: n.maps, peers: n.peers, identity: n.identity, member: mb, onChange: n.updateHealth,
		beacons: &n.beacons,
	}
	reporter := &addressReporter{
		proc: proc, maps: n.maps, peers: n.peers, identity: n.identity, member: mb,
	}
	proc.work.Go(follower.run)
	proc.work.Go(func() { n.peers.conns.Run(proc.ctx) })
	proc.work.Go(reporter.run)
	proc.every(beaconInterval, n.beacons.send)
	proc.every(exchange.IdleFrameInterval, n.gateways.sendIdleFrames)
	proc.work.Go(func() { n.leases.run(n.maps, mb.workers) })
	proc.every(witnessInterval, func() { _ = n.witness.save() }) // the log store reports its own failure
	proc.work.Go(func() { n.driver.Run(proc.ctx, id.NodeID) })
	return nil
}

// explainLoadError adds the remedy to an error from lifecycle.Manager.Load.
func explainLoadError(err error, dir string, id disk.Identity) error {
	if errors.Is(err, snapshot.ErrDamaged) {
		err = fmt.Errorf("%w: %w", logstore.ErrCorrupt, err)
	}
	switch {
	case errors.Is(err, lifecycle.ErrRemoved):
		return fmt.Errorf("data directory %s belongs to node %d of cluster %s, but %w: "+
			"start with an empty directory to join as a new node", dir, id.NodeID, id.ClusterID, err)
	case errors.Is(err, logstore.ErrCorrupt):
		return fmt.Errorf("%w: do not reuse data directory %s; move it away and join as a new node, and keep it "+
			"until the cluster is healthy", err, dir)
	}
	return err
}

// Address returns the advertised address of the internal listener.
func (n *Node) Address() string { return n.proc.address }

// ID returns the node's ID, or 0 until it belongs to a cluster.
func (n *Node) ID() uint64 { return n.proc.self().Node }

// Conns returns the node's connections to the other nodes. The node probes their links, and closes them when it stops.
func (n *Node) Conns() *relay.Pool { return n.peers.conns }

// clusterID returns "" until the node belongs to a cluster.
func (n *Node) clusterID() string {
	if mb := n.member.Load(); mb != nil {
		return mb.clusterID
	}
	return ""
}

// loops returns nil until the node belongs to a cluster.
func (n *Node) loops() []*loop {
	if mb := n.member.Load(); mb != nil {
		return mb.workers.loops
	}
	return nil
}
