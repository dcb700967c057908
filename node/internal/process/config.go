package process

import (
	"crypto/tls"
	"log/slog"
	"net"
	"runtime"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/mortise-lock/mortise/internal/network/clusterkey"
	"github.com/mortise-lock/mortise/internal/network/connlimit"
	"github.com/mortise-lock/mortise/internal/observe/monitor"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/node/logstore/disk"
	"github.com/mortise-lock/mortise/node/worker"
	"github.com/mortise-lock/mortise/placement/driver"
	"github.com/mortise-lock/mortise/proto/bootclock"
	"github.com/mortise-lock/mortise/shard"
)

// Config configures a node. Name, DataDir, Listen and OnFatal are required.
type Config struct {
	// Name must be unique in the cluster and stable across restarts.
	Name         string
	Region, Zone string
	// RegionIsDefault is true if Region was not configured. The node then does not found a region beside others.
	RegionIsDefault bool
	// DataDir is created if missing, and locked against other processes.
	DataDir string
	// Listen is the address of the internal gRPC listener; port 0 picks a free port. Advertise is the address that
	// peers and gateways dial, by default the listener's.
	Listen, Advertise string
	Gossip            GossipConfig
	// Unready, if set, reports on other parts of the process, such as the embedded gateway. It returns the reason why
	// they are not ready, or "" if they are. It must be safe for concurrent use.
	Unready func() string
	// Certificates describes the process's TLS files, and DebugFiles returns its part of a debug bundle. Both are
	// optional, and must be safe for concurrent use.
	Certificates func() []*placementv1.Certificate
	DebugFiles   func() map[string][]byte
	// Memory, if set, returns the process's memory use, or nil if it has no limit. The limit must not change. It must
	// be safe for concurrent use, and the node does not modify its result.
	Memory func() *placementv1.MemoryStatus
	// MemoryMeasured must be notified whenever Memory has a new result that has pressure or that ends the pressure.
	// Only then does the node decide which clients to reject.
	MemoryMeasured <-chan struct{}
	// Cores returns the CPUs that the process may currently use, which can be a fraction. The default is GOMAXPROCS.
	Cores func() float64
	// Process describes the process. It is optional, and must be safe for concurrent use.
	Process func() *placementv1.ProcessStatus
	// OnPolicy, if set, is called with the access policy, or nil, of each new map. It must not block.
	OnPolicy func(*placementv1.Policy)
	// ClusterKeys are compared with those of gateways and joining nodes, to detect a mismatch.
	ClusterKeys *clusterkey.Ring
	// GatewayAddress and HTTPAddress are the advertised addresses of the embedded gateway, if there is one.
	GatewayAddress, HTTPAddress string
	// LeaseFile, if set, is a path outside DataDir. The node records there how long its leases can last, and delays the
	// init of a cluster that replaces its own.
	LeaseFile string
	// ServerTLS secures the listener and ClientTLS the connections to peers. Nil disables TLS.
	ServerTLS, ClientTLS *tls.Config
	// OnClientTLS, if set, observes the connections to peers.
	OnClientTLS func(net.Conn, tls.ConnectionState)
	// PeerLimiter and GossipLimiter, if set, limit the connections that have not proved to come from a peer.
	PeerLimiter, GossipLimiter *connlimit.Limiter
	Version                    string
	Logger                     *slog.Logger
	Registry                   *prometheus.Registry
	// Monitor, if set, receives the teams' statistics and the samples of the shared resources.
	Monitor *monitor.Monitor
	// Workers is the number of workers. The default is half of GOMAXPROCS: workers use about a third of a node's CPU
	// time, and fewer workers produce larger batches.
	Workers int
	// OnFatal is called once after an unrecoverable error, such as a failed sync or corrupt data. The process must then
	// exit.
	OnFatal func(error)
	// Snapshots overrides the default snapshot policy.
	Snapshots worker.SnapshotPolicy
	// WorkerLimits and ShardLimits override the default limits. ShardLimits apply to new shards, and must be equal on
	// all nodes.
	WorkerLimits worker.Limits
	ShardLimits  shard.Limits
	// Store has options for the log store. Its FS is also used for snapshots. Open overwrites Dir, Logger and the
	// callbacks.
	Store disk.Options

	// Now overrides bootclock.Now in tests. That clock also runs during a suspend, which thus counts as a pause.
	Now func() worker.Time
	// Wall overrides time.Now in tests, where clocks are compared.
	Wall func() time.Time
	// CloneTimeout overrides the timeouts of the checks for a copied directory at startup, in tests.
	CloneTimeout time.Duration
	// BeforeLeaseUpdate and BeforeHash let tests delay an update of the lease file and the hashing of a replica.
	BeforeLeaseUpdate, BeforeHash func()
	// DriverHook modifies the placement driver's environment in tests.
	DriverHook func(*driver.Env)
	// InjectedMaps is as in lifecycle.Manager.
	InjectedMaps bool
}

// GossipConfig configures node discovery.
type GossipConfig struct {
	Listen, Advertise string
	// Join lists the gossip addresses of seed nodes.
	Join []string
	// Keys encrypt gossip traffic.
	Keys *clusterkey.Ring
}

func (cfg *Config) setDefaults() {
	if cfg.Logger == nil {
		cfg.Logger = slog.New(slog.DiscardHandler)
	}
	if cfg.Registry == nil {
		cfg.Registry = prometheus.NewRegistry()
	}
	if cfg.Monitor == nil {
		cfg.Monitor = monitor.New(monitor.Config{Server: cfg.Name, Logger: cfg.Logger})
	}
	if cfg.Certificates == nil {
		cfg.Certificates = func() []*placementv1.Certificate { return nil }
	}
	if cfg.Memory == nil {
		cfg.Memory = func() *placementv1.MemoryStatus { return nil }
	}
	if cfg.Cores == nil {
		cfg.Cores = func() float64 { return float64(runtime.GOMAXPROCS(0)) }
	}
	if cfg.Process == nil {
		cfg.Process = func() *placementv1.ProcessStatus { return nil }
	}
	if cfg.Wall == nil {
		cfg.Wall = time.Now
	}
	if cfg.OnPolicy == nil {
		cfg.OnPolicy = func(*placementv1.Policy) {}
	}
	if cfg.DebugFiles == nil {
		cfg.DebugFiles = func() map[string][]byte { return nil }
	}
	if cfg.Workers <= 0 {
		cfg.Workers = max(1, runtime.GOMAXPROCS(0)/2)
	}
	if cfg.Now == nil {
		cfg.Now = bootclock.Now
	}
}
