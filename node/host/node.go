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
	"github.com/mortise-lock/mortise/node/internal/directory"
	"github.com/mortise-lock/mortise/node/internal/gossip"
	"github.com/mortise-lock/mortise/node/internal/mapsync"
	"github.com/mortise-lock/mortise/node/internal/member"
	"github.com/mortise-lock/mortise/node/internal/nodeservice"
	"github.com/mortise-lock/mortise/node/internal/nodestatus"
	"github.com/mortise-lock/mortise/node/internal/peerservice"
	"github.com/mortise-lock/mortise/node/internal/peerwatch"
	"github.com/mortise-lock/mortise/node/internal/placementservice"
	"github.com/mortise-lock/mortise/node/internal/process"
	"github.com/mortise-lock/mortise/node/internal/rollback"
	"github.com/mortise-lock/mortise/node/internal/startup"
	"github.com/mortise-lock/mortise/node/internal/stopwait"
	"github.com/mortise-lock/mortise/node/internal/storage"
	"github.com/mortise-lock/mortise/node/internal/transport"
	"github.com/mortise-lock/mortise/node/internal/workerpool"
	"github.com/mortise-lock/mortise/node/lifecycle"
	"github.com/mortise-lock/mortise/node/logstore"
	"github.com/mortise-lock/mortise/node/logstore/disk"
	"github.com/mortise-lock/mortise/node/peerrpc"
	"github.com/mortise-lock/mortise/node/worker"
	"github.com/mortise-lock/mortise/placement"
	"github.com/mortise-lock/mortise/placement/fork"
	"github.com/mortise-lock/mortise/placement/load"
)

// Node is a running node. It creates, connects and stops the node's components. Its methods are safe for concurrent
// use, but only one call of Shutdown or Kill is allowed.
type Node struct {
	proc        *process.Process
	storage     storage.Dir
	maps        *storage.Maps
	crashes     storage.Crashes
	peers       *directory.Directory
	leaders     workerpool.Leaders
	gateways    *nodeservice.Service
	identity    *startup.IdentityChecker
	witness     *rollback.Witness
	leases      *rollback.LeaseFile
	boot        *startup.Bootstrapper
	peerService *peerservice.Service
	placement   *placementservice.Service
	reporter    *nodestatus.Reporter
	metrics     *nodestatus.Metrics
	stopWaiter  *stopwait.Waiter
	refusals    directory.Refusals
	watch       *peerwatch.Watch

	lis    net.Listener
	server *grpc.Server
	health *health.Server

	member    atomic.Pointer[member.Member] // nil until the node belongs to a cluster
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
	proc, dir := process.New(cfg, n.fatal), &n.storage
	n.proc, dir.Proc, n.crashes.Storage = proc, proc, dir
	n.maps = storage.NewMaps(dir)
	n.peers = &directory.Directory{
		Proc: proc, Storage: dir, Maps: n.maps, Conns: directory.NewClusterPool(proc, n.maps),
		LastLeaders: &storage.LastLeaders{Storage: dir},
	}
	n.witness = rollback.NewWitness(dir, n.maps, func(err error) {
		go n.fatal(n.quarantine(err)) // fatal waits for the transport, the caller
	})
	n.leases = rollback.NewLeaseFile(proc, n.witness)
	n.gateways = nodeservice.New(proc, n.maps, &n.leaders, n.leases, n.member.Load)
	n.identity = &startup.IdentityChecker{Proc: proc, Storage: dir, Maps: n.maps, Peers: n.peers}
	n.boot = &startup.Bootstrapper{
		Proc: proc, Storage: dir, Maps: n.maps, Peers: n.peers,
		Start: n.start, Started: func() bool { return n.member.Load() != nil },
	}
	n.stopWaiter = &stopwait.Waiter{Proc: proc, Maps: n.maps, OnChange: n.updateHealth}
	n.watch = peerwatch.New(peerwatch.Config{
		Proc: proc, Storage: dir, Maps: n.maps, Peers: n.peers, Refusals: &n.refusals, ExitReason: n.witness.ExitReason,
	})
	n.reporter = &nodestatus.Reporter{
		Proc: proc, Storage: dir, Maps: n.maps, Peers: n.peers, Refusals: &n.refusals, Leaders: &n.leaders,
		Gateways: n.gateways, Stop: n.stopWaiter, Member: n.member.Load, Vitals: n.watch, Crashes: &n.crashes,
	}
	n.metrics = nodestatus.NewMetrics(n.reporter)
	n.peerService = &peerservice.Service{
		Proc: proc, Storage: dir, Maps: n.maps, Peers: n.peers, Refusals: &n.refusals, Witness: n.witness,
		Leases: n.leases, Boot: n.boot, Reporter: n.reporter, Stop: n.stopWaiter, Member: n.member.Load,
	}
	n.placement = &placementservice.Service{
		Proc: proc, Maps: n.maps, Peers: n.peers, Leaders: &n.leaders, Member: n.member.Load,
		LocalStatus: n.reporter.Status, Stopping: n.stopWaiter.Stopping,
		Initializer: &startup.Initializer{Proc: proc, Storage: dir, Maps: n.maps, Peers: n.peers, Boot: n.boot},
	}
	n.placement.ConnectDriver(n.peerService)
	n.peerService.Admit, n.stopWaiter.Sample = n.placement.Driver.Join, n.placement.SampleNodes
	return n
}

func (n *Node) open() error {
	o := n.proc.Config.Store
	o.MemoryLimit = n.proc.Config.Memory().GetLimitBytes()
	o.OnSynced, o.OnStall = n.onSynced, n.onDiskStall
	o.ObserveSync = func(d time.Duration) { n.metrics.SyncSeconds.Observe(d.Seconds()) }
	err := n.storage.OpenLog(o)
	if err != nil {
		return err
	}
	// Check for a copied data directory before gossip starts. A copy that joined gossip and then exited would announce
	// the departure of the original node.
	if err := n.identity.CheckStoredAddress(); err != nil {
		return n.peers.Refuse(err)
	}
	states, err := n.storage.Load()
	if err != nil {
		return err
	}
	if err := n.witness.Begin(); err != nil {
		return err
	}
	if err := n.peers.LastLeaders.Load(); err != nil {
		return err
	}
	limiter := cmp.Or(n.proc.Config.PeerLimiter, connlimit.New(connlimit.Config{}))
	n.lis, err = limiter.Listen(n.proc.Config.Listen)
	if err != nil {
		return fmt.Errorf("listen for nodes and gateways on %s: %w", n.proc.Config.Listen, err)
	}
	n.proc.Address = cmp.Or(n.proc.Config.Advertise, n.lis.Addr().String())
	// Register the metrics only now. While another process has the directory locked, callers retry Open with the same
	// registry, and a second registration would panic.
	n.metrics.Register(n.placement.Driver.Leads)
	self := gossip.Member{
		Name: n.proc.Config.Name, Region: n.proc.Config.Region, Zone: n.proc.Config.Zone,
		Address: n.proc.Address, GatewayAddress: n.proc.Config.GatewayAddress, HTTPAddress: n.proc.Config.HTTPAddress,
	}
	id, known := n.storage.Log.Identity()
	if known {
		self.ClusterID, self.Node = id.ClusterID, id.NodeID
		n.proc.Identity.Store(&id)
	} else if err := n.boot.LoadNonce(); err != nil {
		return err
	}
	self.Nonce, self.RegionIsDefault = n.boot.Nonce, !known && n.proc.Config.RegionIsDefault
	<-await.Next(eventloop.TickInterval) // memberlist's tickers, which start now, then share the wakeups of the others
	n.peers.Gossip, err = gossip.Start(gossip.Config{
		Self: self, Listen: n.proc.Config.Gossip.Listen, Advertise: n.proc.Config.Gossip.Advertise,
		Join: n.proc.Config.Gossip.Join, Keys: n.proc.Config.Gossip.Keys, Logger: n.proc.Log,
		Limiter: n.proc.Config.GossipLimiter, OnMessage: n.watch.ReceiveBeacon, Locate: n.peers.LocateMissing,
		OnSighting: n.proc.Sightings.Record,
	})
	if err != nil {
		return err
	}
	if m, err := n.maps.Load(); err == nil { // so that a restart does not admit a revoked peer
		n.proc.Config.OnPolicy(m.Settings.GetPolicy())
	}
	n.serve()
	if known {
		if err := n.identity.CatchUpMap(); err != nil {
			return n.peers.Refuse(err)
		}
		if err := n.start(id, states); err != nil {
			return n.peers.Refuse(err)
		}
		n.proc.Work.Go(n.identity.CheckSeeds)
	} else {
		n.proc.Log.Info("this node belongs to no cluster yet; waiting to discover one, or for mortise server init",
			"name", n.proc.Config.Name, "address", n.proc.Address)
		n.proc.Work.Go(n.boot.Discover)
	}
	n.proc.Every(nodestatus.SampleInterval, n.metrics.Sample)
	if n.storage.SetAside.Load() != nil {
		n.proc.Every(nodestatus.SampleInterval, n.storage.RefreshSetAside)
	}
	n.placement.MonitorHealth()
	return nil
}

func (n *Node) serve() {
	guard := fork.Guard(n.maps.Newest)
	n.server = rpc.NewNodeServer(n.proc.Config.ServerTLS, n.peers.Conns.ServerOption(),
		connlimit.PeerOption(n.proc.Config.ServerTLS, n.proc.Self, n.refusals.RecordHandshake),
		grpc.ChainUnaryInterceptor(guard.Unary, n.peers.ForwardToMetaLeader), grpc.StreamInterceptor(guard.Stream))
	healthpb.RegisterHealthServer(n.server, n.health)
	n.peers.Conns.ServeProbes(n.server)
	nodev1.RegisterNodeServiceServer(n.server, n.gateways)
	nodev1.RegisterPeerServiceServer(n.server, n.peerService)
	placementv1.RegisterPlacementServiceServer(n.server, n.placement)
	reflection.Register(n.server)
	n.proc.Work.Go(func() {
		if err := n.server.Serve(n.lis); err != nil && n.proc.Ctx.Err() == nil {
			n.fatal(fmt.Errorf("the internal listener failed: %w", err))
		}
	})
}

// start runs the node as a cluster member. states are the replicas in its log store.
func (n *Node) start(id disk.Identity, states []logstore.ReplicaState) error {
	m, err := n.maps.Load()
	if err != nil {
		return err
	}
	if err := n.identity.CheckName(m); err != nil {
		return err
	}
	if err := n.identity.CheckRegion(m); err != nil {
		return err
	}
	if err := n.leases.Load(); err != nil {
		return err
	}
	if err := cmp.Or(n.leases.CheckRollback(id, m), n.witness.CheckPeers(id, m, n.peers.Conn)); err != nil {
		err = n.quarantine(err)
		n.peers.ReportExit(m, err)
		return err
	}
	if err := n.crashes.Begin(); err != nil {
		return err
	}
	proc, cfg := n.proc, &n.proc.Config
	proc.Identity.Store(&id)
	mb := &member.Member{
		ClusterID: id.ClusterID, Node: worker.NodeID(id.NodeID), Replicas: n.storage.ReplicaManager(id.NodeID),
	}
	proc.Log.Info("loading replicas", "count", len(states))
	replicas, err := mb.Replicas.Load(m, states)
	if err != nil {
		return storage.ExplainLoadError(err, cfg.DataDir, id)
	}
	m = lifecycle.StartupMap(m, replicas)
	n.leases.RecordRun(m)
	n.leaders.Reset(replicas)
	workers, err := eventloop.NewWorkers(worker.Config{Node: mb.Node, Replicas: replicas, Snapshots: cfg.Snapshots,
		MemoryBytes: int64(cfg.Memory().GetLimitBytes()) / int64(cfg.Workers), Limits: cfg.WorkerLimits,
		ClusterVersion: m.ClusterVersion, TokenLead: m.TokenLead,
		DebugLog: proc.Log.Enabled(proc.Ctx, slog.LevelDebug)}, cfg.Workers)
	if err != nil {
		return err
	}
	mb.Workers = workerpool.New(proc, workers)
	mb.Relay = &workerpool.StepRelay{
		Proc: proc, Maps: n.maps, Peers: n.peers, Leaders: &n.leaders, Workers: mb.Workers, Node: mb.Node,
		Router: peerrpc.NewStepRouter(mb.Node),
	}
	mb.Proposer = &mapsync.Proposer{
		Process: proc.ID, Log: proc.Log, Maps: n.maps, Peers: n.peers, Leaders: &n.leaders, Workers: mb.Workers,
	}
	mb.Transport = transport.New(transport.Config{
		ClusterID: id.ClusterID, Node: mb.Node, TLS: cfg.ClientTLS, Logger: proc.Log, Files: n.storage.Snapshots,
		Deliver: mb.Workers.Deliver, Install: n.installSnapshot, Witness: n.witness, Relays: n.peers.Conns,
		KnownHosts: proc.Sightings.HostsOf, Map: n.maps.Get, Wall: cfg.Wall, OnTLS: cfg.OnClientTLS,
		SnapshotSent: func(s worker.SnapshotSent) {
			mb.Workers.LoopOf(s.Shard).Post(func(in *worker.Input) { in.SnapshotsSent = append(in.SnapshotsSent, s) })
		},
		Unreachable: func(p worker.NodeID) {
			mb.Workers.PostAll(func(in *worker.Input) { in.Unreachable = append(in.Unreachable, p) })
		},
		PeerDown: func(p worker.NodeID) {
			mb.Workers.PostAll(func(in *worker.Input) { in.PeersDown = append(in.PeersDown, p) })
		},
	})
	n.member.Store(mb)
	n.maps.Set(m)
	n.watch.Start(mb.Workers)
	mb.Workers.Start(workerpool.Hooks{Prepare: n.watch.Prepare, Dispatch: n.dispatch, Seconds: n.metrics.StepSeconds})
	mb.Workers.RepeatHeartbeats(n.send)
	n.peers.Gossip.SetSelf(func(g *gossip.Member) {
		g.ClusterID, g.Node, g.Nonce, g.RegionIsDefault = id.ClusterID, id.NodeID, 0, false
		g.MapGeneration, g.MapSegment = m.Generation, placement.LastSegment(m.Lineage).GetId()
	})
	n.proc.Log.Info("node started", "cluster", id.ClusterID, "node_id", id.NodeID, "name", n.proc.Config.Name,
		"replicas", len(replicas), "address", n.proc.Address)
	follower := &mapsync.Follower{
		Proc: proc, Maps: n.maps, Peers: n.peers, Identity: n.identity, Node: mb.Node, Replicas: mb.Replicas,
		Workers: mb.Workers, Transport: mb.Transport, OnChange: n.updateHealth,
	}
	puller := &mapsync.Puller{Proc: proc, Maps: n.maps, Peers: n.peers, Announced: n.watch.MapGeneration}
	reporter := &mapsync.AddressReporter{
		Proc: proc, Maps: n.maps, Peers: n.peers, Identity: n.identity, Proposer: mb.Proposer,
		BeforeReturn: n.witness.ForgetPeers,
	}
	proc.Work.Go(follower.Run)
	proc.Every(lifecycle.MapPollInterval, puller.Pull)
	proc.Every(lifecycle.LeaderSampleInterval, func() { n.peers.LastLeaders.Observe(n.leaders.All()) })
	proc.Work.Go(func() { n.peers.Conns.Run(proc.Ctx) })
	proc.Work.Go(reporter.Run)
	proc.Every(exchange.IdleFrameInterval, n.gateways.SendIdleFrames)
	proc.Work.Go(func() { n.leases.Run(n.maps, mb.Workers) })
	proc.Every(rollback.WitnessInterval, func() { _ = n.witness.Save() }) // the log store reports its own failure
	proc.Work.Go(func() { n.placement.Driver.Run(proc.Ctx, id.NodeID) })
	proc.Work.Go(func() {
		if await.Sleep(proc.Ctx, load.StableRun) {
			_ = n.crashes.Stable() // the log store reports its own failure
		}
	})
	return nil
}

// Address returns the advertised address of the internal listener.
func (n *Node) Address() string { return n.proc.Address }

// ID returns the node's ID, or 0 until it belongs to a cluster.
func (n *Node) ID() uint64 { return n.proc.Self().Node }

// Conns returns the node's connections to the other nodes. The node probes their links, and closes them when it stops.
func (n *Node) Conns() *relay.Pool { return n.peers.Conns }

// Exchange opens a NodeService.Exchange stream for a gateway in this process, without a socket. The stream ends with
// ctx, or when the node stops or fails.
func (n *Node) Exchange(ctx context.Context) rpc.Stream[nodev1.ExchangeResponse, nodev1.ExchangeRequest] {
	return rpc.Pipe(ctx, n.gateways.Serve)
}
