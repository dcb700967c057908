package host

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/health"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/reflection"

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
	"github.com/mortise-lock/mortise/node/worker"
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
	peerService *peerService
	placement   *placementService
	reporter    *statusReporter
	metrics     *metrics
	stopWaiter  *stopState
	refusals    refusals

	memory      memoryWatch
	beacons     beacons
	fitness     atomic.Pointer[fitness]
	performance atomic.Pointer[performance]
	// lowOnMemory is the workers' input of the same name.
	lowOnMemory atomic.Pointer[map[worker.NodeID]worker.MemoryShortage]

	lis    net.Listener
	server *grpc.Server
	health *health.Server

	member    atomic.Pointer[member] // nil until the node belongs to a cluster
	fatalOnce sync.Once
}

// Open starts a node. It returns once the node is listening; its replicas may still be replaying their logs.
func Open(cfg Config) (*Node, error) {
	if cfg.Name == "" || cfg.DataDir == "" || cfg.Listen == "" || cfg.OnFatal == nil {
		return nil, errors.New("host: Config needs Name, DataDir, Listen and OnFatal")
	}
	n := newNode(cfg)
	if err := n.open(); err != nil {
		_ = n.stop()
		return nil, err
	}
	return n, nil
}

// newNode connects the components that exist with or without a cluster. It does no I/O.
func newNode(cfg Config) *Node {
	n := &Node{health: health.NewServer()}
	n.health.SetServingStatus("", healthpb.HealthCheckResponse_NOT_SERVING)
	proc, dir := newProcess(cfg, n.fatal), &n.storage
	n.proc, dir.proc, n.beacons.n = proc, proc, n
	n.fitness.Store(new(fitness))
	n.performance.Store(new(performance))
	n.maps = newMapStore(dir)
	n.peers = &peerDirectory{proc: proc, storage: dir, maps: n.maps, conns: newClusterPool(proc)}
	n.witness = newWitness(dir, n.maps, func(err error) {
		go n.fatal(n.quarantine(err)) // fatal waits for the transport, the caller
	})
	n.leases = newLeaseFile(proc, n.witness)
	n.gateways = newNodeService(proc, n.maps, &n.leaders, n.leases, n.member.Load)
	n.identity = &identityChecker{proc: proc, storage: dir, maps: n.maps, peers: n.peers}
	n.boot = &bootstrapper{
		proc: proc, storage: dir, maps: n.maps, peers: n.peers,
		start: n.start, started: func() bool { return n.member.Load() != nil },
	}
	n.stopWaiter = &stopState{proc: proc, maps: n.maps, onChange: n.updateHealth}
	n.reporter = &statusReporter{
		proc: proc, storage: dir, maps: n.maps, peers: n.peers, refusals: &n.refusals, leaders: &n.leaders,
		gateways: n.gateways, stop: n.stopWaiter, member: n.member.Load, vitals: vitals{n},
	}
	n.metrics = newMetrics(n.reporter)
	n.peerService = &peerService{
		proc: proc, storage: dir, maps: n.maps, peers: n.peers, refusals: &n.refusals, witness: n.witness,
		leases: n.leases, boot: n.boot, reporter: n.reporter, stop: n.stopWaiter, member: n.member.Load,
	}
	n.placement = &placementService{
		proc: proc, maps: n.maps, peers: n.peers, leaders: &n.leaders, member: n.member.Load,
		localStatus: n.reporter.status, stopping: n.stopWaiter.stopping,
		initializer: &initializer{proc: proc, storage: dir, maps: n.maps, peers: n.peers, boot: n.boot},
	}
	n.placement.connectDriver(n.peerService)
	n.peerService.admit, n.stopWaiter.sample = n.placement.Driver.Join, n.placement.sampleNodes
	return n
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
	states, err := n.storage.load()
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
	n.metrics.register(n.placement.Driver.Leads)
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
		if err := n.identity.catchUpMap(); err != nil {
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
	n.placement.monitorHealth()
	return nil
}

func (n *Node) serve() {
	n.server = rpc.NewNodeServer(n.proc.cfg.ServerTLS, n.peers.conns.ServerOption(),
		connlimit.PeerOption(n.proc.cfg.ServerTLS, n.proc.self, n.refusals.recordHandshake),
		grpc.ChainUnaryInterceptor(n.peers.forwardToMetaLeader))
	healthpb.RegisterHealthServer(n.server, relay.ProbeServer{HealthServer: n.health})
	nodev1.RegisterNodeServiceServer(n.server, n.gateways)
	nodev1.RegisterPeerServiceServer(n.server, peerServer{n.peerService, n})
	placementv1.RegisterPlacementServiceServer(n.server, n.placement)
	reflection.Register(n.server)
	n.proc.work.Go(func() {
		if err := n.server.Serve(n.lis); err != nil && n.proc.ctx.Err() == nil {
			n.fatal(fmt.Errorf("the internal listener failed: %w", err))
		}
	})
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
	if err := cmp.Or(n.leases.checkRollback(id), n.witness.checkPeers(id, m, n.peers.conn)); err != nil {
		err = n.quarantine(err)
		n.peers.reportExit(m, err)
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
	mb.proposer = &mapProposer{
		log: proc.log, maps: n.maps, peers: n.peers, leaders: &n.leaders, workers: mb.workers,
	}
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
	mb.workers.start(stepHooks{prepare: n.prepare, dispatch: n.dispatch, seconds: n.metrics.stepSeconds})
	mb.workers.repeatHeartbeats(n.send)
	n.peers.gossip.SetSelf(func(g *gossip.Member) {
		g.ClusterID, g.Node, g.MapGeneration, g.Nonce = id.ClusterID, id.NodeID, m.Generation, 0
	})
	n.proc.log.Info("node started", "cluster", id.ClusterID, "node_id", id.NodeID, "name", n.proc.cfg.Name,
		"replicas", len(replicas), "address", n.proc.address)
	follower := &mapFollower{
		proc: proc, maps: n.maps, peers: n.peers, identity: n.identity, node: mb.node, replicas: mb.replicas,
		workers: mb.workers, transport: mb.transport, announced: n.beacons.mapGeneration, onChange: n.updateHealth,
	}
	reporter := &addressReporter{
		proc: proc, maps: n.maps, peers: n.peers, identity: n.identity, proposer: mb.proposer,
	}
	proc.work.Go(follower.run)
	proc.work.Go(func() { n.peers.conns.Run(proc.ctx) })
	proc.work.Go(reporter.run)
	proc.every(beaconInterval, n.beacons.send)
	proc.every(exchange.IdleFrameInterval, n.gateways.sendIdleFrames)
	proc.work.Go(func() { n.leases.run(n.maps, mb.workers) })
	proc.every(witnessInterval, func() { _ = n.witness.save() }) // the log store reports its own failure
	proc.work.Go(func() { n.placement.Driver.Run(proc.ctx, id.NodeID) })
	return nil
}

// Address returns the advertised address of the internal listener.
func (n *Node) Address() string { return n.proc.address }

// ID returns the node's ID, or 0 until it belongs to a cluster.
func (n *Node) ID() uint64 { return n.proc.self().Node }

// Conns returns the node's connections to the other nodes. The node probes their links, and closes them when it stops.
func (n *Node) Conns() *relay.Pool { return n.peers.conns }

// Exchange opens a NodeService.Exchange stream for a gateway in this process, without a socket. The stream ends with
// ctx, or when the node stops or fails.
func (n *Node) Exchange(ctx context.Context) rpc.Stream[nodev1.ExchangeResponse, nodev1.ExchangeRequest] {
	return rpc.Pipe(ctx, n.gateways.serve)
}

// clusterID returns "" until the node belongs to a cluster.
func (n *Node) clusterID() string { return n.member.Load().cluster() }
