// Package devcmd implements "mortise dev".
package devcmd

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/mortise-lock/mortise/internal/network/rpc"
	"github.com/mortise-lock/mortise/internal/observe/health"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/ops/internal/cli"
	"github.com/mortise-lock/mortise/ops/internal/cli/admincmd"
	"github.com/mortise-lock/mortise/ops/internal/cli/servercmd"
	"github.com/mortise-lock/mortise/ops/internal/config"
	"github.com/mortise-lock/mortise/ops/internal/demoload"
	"github.com/mortise-lock/mortise/ops/internal/server"
	"github.com/spf13/cobra"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
)

type app struct{ *cli.App }

// Commands returns the commands of this package.
func Commands(a *cli.App) []*cobra.Command { return []*cobra.Command{newDev(app{a})} }

const defaultHTTP = "127.0.0.1:7421"

// devFlags holds the flags of mortise dev.
type devFlags struct {
	nodes      int    // per region
	shards     uint32 // per region; 0 selects the default
	regions    []string
	processes  bool
	pprof      bool
	secure     bool
	demo       bool
	forTests   bool
	data       string
	grpc, http string
	strictOnly []string
	redis      config.Redis // --redis sets only the primaries
	environ    []string
	tokenHash  string // of the console's token
	// Whether each flag was set explicitly.
	nodesSet, regionsSet bool
}

func newDev(a app) *cobra.Command {
	f := &devFlags{redis: config.Default().Redis}
	c := &cobra.Command{
		Use:   "dev",
		Short: "Run a local cluster for development",
		Long: cli.Example(`
			mortise dev                                  # three nodes in one process
			mortise dev --demo                           # with sample traffic
			mortise dev --processes --nodes 5 --data d   # five processes, data kept in d
			mortise dev --secure                         # with TLS and generated certificates
			mortise dev --regions eu,us                  # three nodes in each of two regions`) +
			`Runs a cluster on loopback and prints a line containing "ready" once it serves
requests. The web console is at /ui/ on the --http address. Without --data, all data
is deleted on exit. If the --data directory already contains a cluster, that cluster
is restarted. A new cluster waits for the leases of the last one at the --grpc address.

With --demo, sample clients make about 150 acquires per second. They include a hot
name, a client that crashes, and one that exceeds its quota. A cluster without quotas
gets some for the sample clients and their prefixes.

With --processes, each node is a separate process that you can kill and restart: its
PID is in DATA/NODE/pid and its command line is printed. Nodes are not restarted
automatically. The gateway at --grpc and --http runs in the dev process and stays
up. SIGINT, SIGTERM or SIGHUP stops all nodes, including manually restarted ones. On
Linux, the nodes that dev started also exit if it is killed.

With --secure, all listeners use TLS. The CA and certificates are in DATA/certs, and
the environment variables of the client "admin" are printed. The first policy denies
all other clients; see 'mortise policy'. DATA/console.token signs in to the console.

With several --regions, each has --nodes nodes and --shards shards. The first region
hosts the gateway and owns all locks until 'mortise pin set' moves some. To act as a
client in another region, use a gateway from 'mortise cluster status'.

With --for-tests, which the SDKs' test helpers use, one node runs on free ports. The
"ready" line has its addresses and its PID, to which a test can send SIGSTOP and
SIGCONT for an outage. The node is killed and its data deleted when standard input
ends or the parent process exits, even during an outage.
`,
		GroupID: "run",
		RunE: func(cmd *cobra.Command, _ []string) error {
			f.environ = a.Environ
			f.nodesSet, f.regionsSet = cmd.Flags().Changed("nodes"), cmd.Flags().Changed("regions")
			if f.forTests && cmd.Flags().NFlag() > 1 {
				return cli.Usagef("mortise dev --for-tests", "--for-tests cannot be combined with other flags")
			}
			return servercmd.WithLogSink(a.App, config.Default().Log, func() error {
				if f.forTests {
					return a.supervise(cmd.Context())
				}
				return a.dev(cmd.Context(), f)
			})
		},
	}
	fl := c.Flags()
	fl.IntVar(&f.nodes, "nodes", 3, "nodes per region, spread over three zones: 1, or at least 3; at most 64 in total")
	servercmd.ShardsFlag(c, &f.shards)
	fl.StringSliceVar(&f.regions, "regions", []string{"main"}, "comma-separated region names")
	fl.BoolVar(&f.processes, "processes", false, "run each node as a separate process")
	fl.BoolVar(&f.secure, "secure", false, "use TLS, with a generated CA and certificates")
	fl.BoolVar(&f.demo, "demo", false, "generate sample traffic")
	fl.BoolVar(&f.forTests, "for-tests", false, "run one node on free ports until standard input ends")
	fl.BoolVar(&f.pprof, "pprof", false,
		"serve Go profiles of each process on a free loopback port, and print the URLs")
	fl.StringVar(&f.data, "data", "", "data directory (default: a temporary directory, removed on exit)")
	_ = cobra.MarkFlagDirname(fl, "data") // fails only for unknown flags
	fl.StringVar(&f.grpc, "grpc", cli.DefaultEndpoint, "gRPC listen address; must be loopback")
	fl.StringVar(&f.http, "http", defaultHTTP, "address of HTTP/JSON and the console; must be loopback")
	fl.StringSliceVar(&f.redis.Primaries, "redis", nil,
		"keep fast locks in these running Redis primaries, host:port (default: in the nodes' memory)")
	fl.StringSliceVar(&f.strictOnly, "strict-only", nil,
		"add patterns of names that cannot use the fast tier, such as 'ledger/*'; see 'mortise strict-only'")
	return c
}

func (f *devFlags) check() error {
	if err := f.checkRegions(); err != nil {
		return err
	}
	switch {
	case f.nodes < 1 || f.nodes > maxDevNodes || f.nodes == 2:
		// Two nodes lose quorum if either fails, so they are less available than one.
		return cli.Usagef("mortise dev --nodes 3", "--nodes must be 1, or 3 to %d, got %d", maxDevNodes, f.nodes)
	case f.totalNodes() == 2:
		return cli.Usagef("mortise dev --nodes 3 --regions "+strings.Join(f.regions, ","),
			"--nodes must be at least 3 with two regions: a two-node cluster loses quorum if either node fails")
	case f.totalNodes() > maxDevNodes:
		return cli.Usagef("mortise dev --nodes 3 --regions eu,us",
			"--nodes %d in %d regions is %d nodes in total; the maximum is %d",
			f.nodes, len(f.regions), f.totalNodes(), maxDevNodes)
	}
	for _, l := range [][3]string{{"--grpc", f.grpc, cli.DefaultEndpoint}, {"--http", f.http, defaultHTTP}} {
		flag, address, next := l[0], l[1], "mortise dev "+l[0]+" "+l[2]
		if !cli.IsHostPort(address) {
			return cli.Usagef(next, "%s must be host:port, got %q", flag, address)
		}
		// A dev cluster has no access control, so it must not be reachable from other hosts.
		if host, _, _ := net.SplitHostPort(address); !config.IsLoopback(host) {
			return cli.Usagef(next, "%s must be a loopback address, got %s; use 'mortise server' to serve other hosts",
				flag, address)
		}
	}
	for i, address := range f.redis.Primaries {
		if !cli.IsHostPort(address) || slices.Contains(f.redis.Primaries[:i], address) {
			return cli.Usagef("mortise dev --redis 127.0.0.1:6379",
				"--redis must be distinct host:port addresses, got %q", address)
		}
	}
	return admincmd.CheckPatterns(f.strictOnly)
}

func (a app) dev(ctx context.Context, f *devFlags) (err error) {
	if err := f.check(); err != nil {
		return err
	}
	ctx, stop := a.UntilSignal(ctx)
	defer stop()
	if f.data == "" {
		f.data, err = os.MkdirTemp("", "mortise-dev-")
		if err != nil {
			return err
		}
		defer os.RemoveAll(f.data)
	} else {
		f.data, err = filepath.Abs(f.data)
		if err != nil {
			return err
		}
	}
	release, err := lockDataDir(f.data)
	if err != nil {
		return err
	}
	defer release()
	nodes, err := f.loadOrCreate()
	if cli.Is(err, cli.Usage) {
		return err
	} else if err != nil {
		return cli.Failf("mortise dev --data with an empty directory", "%w", err)
	}
	gw, err := a.gatewayConfig(f, nodes)
	if err != nil {
		return err
	}
	a.Logf("starting version %s", a.Build().Version)
	// Suppress warnings during startup and shutdown, when unreachable nodes are expected.
	var levels []*slog.LevelVar
	quiet := func(c config.Log) *slog.Logger {
		c.Level = "error"
		log, level := server.LeveledLogger(c, a.Err)
		levels = append(levels, level)
		return log
	}
	server.RouteGRPCLogs(quiet(gw.Log))
	// Start the gateway first, to fail early if another dev cluster is using its ports.
	gateway, err := server.Start(gw, a.Build().Version, quiet(gw.Log))
	if err != nil {
		return cli.Failf("mortise dev --grpc 127.0.0.1:PORT --http 127.0.0.1:PORT", "%w", err)
	}
	defer func() { err = errors.Join(err, gateway.Stop(context.Background())) }()
	ctx, fail := context.WithCancelCause(ctx)
	defer fail(nil)
	if f.processes {
		defer stopProcesses(nodes)
		if err := a.startProcesses(f, nodes); err != nil { // exits are not watched: users may kill and restart nodes
			return err
		}
	} else {
		for _, n := range nodes {
			s, startErr := server.Start(n.loaded, a.Build().Version, quiet(n.loaded.Log).With("node", n.name))
			if startErr != nil {
				return fmt.Errorf("node %s: %w", n.name, startErr)
			}
			defer func() { err = errors.Join(err, s.Stop(context.Background())) }()
			go func() {
				if err := s.Wait(ctx); err != nil {
					fail(fmt.Errorf("node %s: %w", n.name, err))
				}
			}()
		}
	}
	start := time.Now()
	if err := a.initCluster(ctx, f, nodes[0], gateway); ctx.Err() != nil {
		return nodeFailure(ctx)
	} else if err != nil {
		return err
	}
	warn := func(at slog.Level) {
		for _, l := range levels {
			l.Set(at)
		}
	}
	warn(slog.LevelWarn)
	if f.demo {
		stopDemo, err := a.startDemo(ctx, f)
		if err != nil {
			return err
		}
		defer stopDemo()
	}
	if f.secure {
		f.printClientEnv(a.Out)
	}
	fmt.Fprintf(a.Out, "console: %s://%s/ui/%s\n", f.scheme(), f.http, f.signInHint())
	fmt.Fprintf(a.Out, readyPrefix+"gRPC %s, HTTP %s://%s, %s, data in %s (%v)\n", f.grpc, f.scheme(), f.http,
		f.summary(nodes), f.data, time.Since(start).Round(time.Millisecond))
	<-ctx.Done()
	a.Logf("stopping")
	warn(slog.LevelError)
	return nodeFailure(ctx)
}

// nodeFailure returns the fatal error of the node that has ended ctx, or nil if a signal has.
func nodeFailure(ctx context.Context) error {
	if err := context.Cause(ctx); err != context.Canceled {
		return err
	}
	return nil
}

const gatewayName = "dev"

// gatewayConfig writes and loads the configuration of the gateway in this process.
func (a app) gatewayConfig(f *devFlags, nodes []*devNode) (_ *config.Loaded, err error) {
	gw := f.serverConfig()
	gw.Mode, gw.Region, gw.DataDir = config.ModeGateway, f.regions[0], filepath.Join(f.data, "gateway")
	gw.Name, gw.Gateway.GRPC, gw.Gateway.HTTP, gw.Log.Level = gatewayName, f.grpc, f.http, "warn"
	for _, n := range nodes {
		gw.Gateway.Seeds = append(gw.Gateway.Seeds, n.loaded.Listen)
	}
	if f.pprof {
		gw.PprofListen, err = a.pprofAddress(f, "dev")
		if err != nil {
			return nil, err
		}
	}
	return f.writeConfig(filepath.Join(gw.DataDir, "config.yaml"), gw)
}

// listsGatewayAsUp reports whether the cluster has learned that the gateway of this process is ready.
func listsGatewayAsUp(st *placementv1.ClusterStatusResponse) bool {
	return slices.ContainsFunc(st.Gateways, func(g *placementv1.GatewayStatus) bool {
		return g.Name == gatewayName && health.GatewayState(g) == health.Up
	})
}

// initCluster initializes the cluster if necessary, and waits until every shard has a leader and the gateway enforces
// the settings.
func (a app) initCluster(ctx context.Context, f *devFlags, first *devNode, gateway *server.Server) error {
	peer, err := peerTLS(first.loaded.TLS)
	if err != nil {
		return err
	}
	cc, err := rpc.DialGateway(first.loaded.Listen, peer)
	if err != nil {
		return err
	}
	defer cc.Close()
	client, q := placementv1.NewPlacementServiceClient(cc), &placementv1.InitRequest{Nodes: new(uint32(f.totalNodes()))}
	if f.shards != 0 {
		q.Shards = &f.shards
	}
	if err := a.retry(ctx, f, func(ctx context.Context) error {
		if _, err := client.Init(ctx, q); !servercmd.AlreadyInitialized(err) {
			return err
		}
		return nil
	}); err != nil {
		return err
	}
	var st *placementv1.ClusterStatusResponse
	if err := a.retry(ctx, f, func(ctx context.Context) (err error) {
		if gateway.Ready() { // Ready checks only the gateway's region, so check all shards too
			st, err = client.ClusterStatus(ctx, &placementv1.ClusterStatusRequest{})
			if err != nil || len(st.Health.GetShardsWithoutLeader()) == 0 && listsGatewayAsUp(st) {
				return err
			}
		}
		return errors.New("not every shard has a leader")
	}); err != nil {
		return err
	}
	// An existing cluster keeps its original shard count.
	have := servercmd.ShardsPerRegion(st.Map)
	if f.shards != 0 && have != f.shards {
		return f.mismatch("shards", f.shards, fmt.Sprint(have, f.perRegionSuffix()))
	}
	f.shards = have
	update := &placementv1.UpdateSettingsRequest{
		Settings: f.settings(st.Map.Settings), Actor: cli.CurrentUser(), Reason: "mortise dev",
	}
	if proto.Size(update.Settings) == 0 {
		return nil
	}
	return a.retry(ctx, f, func(ctx context.Context) error {
		r, err := client.UpdateSettings(ctx, update) // it is idempotent
		if err == nil && gateway.MapGeneration() < r.MapGeneration {
			return errors.New("the gateway has not received the settings")
		}
		return err
	})
}

// retry repeats one step of the startup for up to a minute, or for as long as it waits for an earlier cluster's leases.
func (a app) retry(ctx context.Context, f *devFlags, step func(context.Context) error) error {
	for deadline, waited := time.Now().Add(time.Minute), false; ; time.Sleep(25 * time.Millisecond) {
		one, cancel := context.WithTimeout(ctx, 10*time.Second)
		err := step(one)
		cancel()
		switch {
		case err == nil || ctx.Err() != nil:
			return err
		case status.Code(err) == codes.InvalidArgument:
			return fmt.Errorf("cannot initialize the cluster: %s", cli.RPCText(err))
		case servercmd.AwaitsLeases(err):
			if !waited {
				a.Logf("waiting: %s", cli.RPCText(err))
			}
			deadline, waited = time.Now().Add(time.Minute), true
		case time.Now().After(deadline):
			return cli.Errorf(cli.Unreachable, "check the logs in "+f.data,
				"the cluster did not become ready within a minute: %w", err)
		}
	}
}

// settings returns the sections to replace. It adds the patterns of --strict-only to those that the cluster has, and
// gives a new cluster its name, a secure one its first policy and a demo its quotas.
func (f *devFlags) settings(current *placementv1.Settings) *placementv1.Settings {
	sections := new(placementv1.Settings)
	if len(f.strictOnly) > 0 {
		patterns := admincmd.AddPatterns(current.GetStrictOnly().GetPatterns(), f.strictOnly)
		sections.StrictOnly = &placementv1.StrictOnly{Patterns: patterns}
	}
	if f.secure && current.GetPolicy() == nil {
		sections.Policy = devPolicy()
	}
	if f.demo && current.GetQuotas() == nil {
		sections.Quotas = demoload.Quotas()
	}
	if current.GetDisplay() == nil {
		sections.Display = &placementv1.Display{Name: "dev"}
	}
	return sections
}
