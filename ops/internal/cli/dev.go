package cli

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

	"github.com/mortise-lock/mortise/ops/internal/config"
	"github.com/mortise-lock/mortise/ops/internal/demoload"
	"github.com/mortise-lock/mortise/ops/internal/server"
	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/proto/rpc"
	"github.com/spf13/cobra"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// devFlags holds the flags of mortise dev.
type devFlags struct {
	nodes      int    // per region
	shards     uint32 // per region
	regions    []string
	processes  bool
	pprof      bool
	secure     bool
	demo       bool
	data       string
	grpc, http string
	strictOnly []string
	redis      config.Redis // --redis sets only the primaries
	// Whether each flag was set explicitly.
	nodesSet, shardsSet, regionsSet bool
}

func newDev(a *app) *cobra.Command {
	f := &devFlags{redis: config.Default().Redis}
	c := &cobra.Command{
		Use:   "dev",
		Short: "Run a local cluster for development",
		Long: example(`
			mortise dev                                  # three nodes in one process
			mortise dev --demo                           # with sample traffic
			mortise dev --processes --nodes 5 --data d   # five processes, data kept in d
			mortise dev --secure                         # with TLS and generated certificates
			mortise dev --regions eu,us                  # three nodes in each of two regions`) +
			`Runs a cluster on loopback and prints a line containing "ready" once it serves
requests. The web console is at /ui/ on the --http address. Without --data, all data
is deleted on exit. If the --data directory already contains a cluster, that cluster
is restarted.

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
client in another region, use a gateway from 'mortise node ls'.
`,
		GroupID: "run",
		Args:    exactArgs(0, "no arguments"),
		RunE: func(cmd *cobra.Command, _ []string) error {
			set := cmd.Flags().Changed
			f.nodesSet, f.shardsSet, f.regionsSet = set("nodes"), set("shards"), set("regions")
			return a.withLogSink(config.Default().Log, func() error { return a.dev(cmd.Context(), f) })
		},
	}
	fl := c.Flags()
	fl.IntVar(&f.nodes, "nodes", 3, "nodes per region, spread over three zones: 1, or at least 3; at most 64 in total")
	fl.Uint32Var(&f.shards, "shards", 0, shardsUsage)
	fl.StringSliceVar(&f.regions, "regions", []string{"main"}, "comma-separated region names")
	fl.BoolVar(&f.processes, "processes", false, "run each node as a separate process")
	fl.BoolVar(&f.secure, "secure", false, "use TLS, with a generated CA and certificates")
	fl.BoolVar(&f.demo, "demo", false, "generate sample traffic")
	fl.BoolVar(&f.pprof, "pprof", false,
		"serve Go profiles of each process on a free loopback port, and print the URLs")
	fl.StringVar(&f.data, "data", "", "data directory (default: a temporary directory, removed on exit)")
	fl.StringVar(&f.grpc, "grpc", defaultEndpoint, "gRPC listen address; must be loopback")
	fl.StringVar(&f.http, "http", "127.0.0.1:7421", "address of HTTP/JSON and the console; must be loopback")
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
		return usagef("mortise dev --nodes 3", "--nodes must be 1, or 3 to %d, got %d", maxDevNodes, f.nodes)
	case f.totalNodes() == 2:
		return usagef("mortise dev --nodes 3 --regions "+strings.Join(f.regions, ","),
			"--nodes must be at least 3 with two regions: a two-node cluster loses quorum if either node fails")
	case f.totalNodes() > maxDevNodes:
		return usagef("mortise dev --nodes 3 --regions eu,us",
			"--nodes %d in %d regions is %d nodes in total; the maximum is %d",
			f.nodes, len(f.regions), f.totalNodes(), maxDevNodes)
	case f.shardsSet && (f.shards < 1 || f.shards > 4096):
		return usagef("mortise dev --shards 16", "--shards must be 1 to 4096, got %d", f.shards)
	case !isHostPort(f.grpc):
		return usagef("mortise dev --grpc "+defaultEndpoint, "--grpc must be host:port, got %q", f.grpc)
	case !isHostPort(f.http):
		return usagef("mortise dev --http 127.0.0.1:7421", "--http must be host:port, got %q", f.http)
	case !onLoopback(f.grpc):
		return usagef("mortise dev --grpc "+defaultEndpoint, notLoopbackFormat, "--grpc", f.grpc)
	case !onLoopback(f.http):
		return usagef("mortise dev --http 127.0.0.1:7421", notLoopbackFormat, "--http", f.http)
	}
	for i, address := range f.redis.Primaries {
		if !isHostPort(address) || slices.Contains(f.redis.Primaries[:i], address) {
			return usagef("mortise dev --redis 127.0.0.1:6379",
				"--redis must be distinct host:port addresses, got %q", address)
		}
	}
	return checkPatterns(f.strictOnly)
}

// A dev cluster has no access control, so it must not be reachable from other hosts.
const notLoopbackFormat = "%s must be a loopback address, got %s; use 'mortise server' to serve other hosts"

func onLoopback(address string) bool {
	host, _, err := net.SplitHostPort(address)
	return err == nil && config.IsLoopback(host)
}

func (a *app) dev(ctx context.Context, f *devFlags) (err error) {
	if err := f.check(); err != nil {
		return err
	}
	ctx, stop := a.untilSignal(ctx, nil)
	defer stop()
	if f.data == "" {
		if f.data, err = os.MkdirTemp("", "mortise-dev-"); err != nil {
			return &Error{Err: err}
		}
		defer os.RemoveAll(f.data)
	} else if f.data, err = filepath.Abs(f.data); err != nil {
		return &Error{Err: err}
	}
	release, err := lockDataDir(f.data)
	if err != nil {
		return err
	}
	defer release()
	nodes, err := f.loadOrCreate()
	var cliErr *Error
	if errors.As(err, &cliErr) {
		return err
	}
	if err != nil {
		return &Error{Err: err, Next: "mortise dev --data with an empty directory"}
	}
	// Start the gateway first, to fail early if another dev cluster is using its ports.
	gw := f.serverConfig()
	gw.Mode, gw.Region, gw.DataDir = config.ModeGateway, f.regions[0], filepath.Join(f.data, "gateway")
	gw.Gateway.GRPC, gw.Gateway.HTTP, gw.Log.Level = f.grpc, f.http, "warn"
	for _, n := range nodes {
		gw.Gateway.Seeds = append(gw.Gateway.Seeds, n.loaded.Listen)
	}
	if f.secure {
		hash, err := f.issueToken()
		if err != nil {
			return &Error{Err: err}
		}
		gw.Auth.Superusers = append(gw.Auth.Superusers, hash)
	}
	if f.pprof {
		if gw.PprofListen, err = a.pprofAddress(f, "dev"); err != nil {
			return &Error{Err: err}
		}
	}
	if err := os.MkdirAll(gw.DataDir, 0o700); err != nil {
		return &Error{Err: err}
	}
	gwLoaded, err := f.writeConfig(filepath.Join(gw.DataDir, "config.yaml"), gw)
	if err != nil {
		return err
	}
	// Suppress warnings during startup and shutdown, when unreachable nodes are expected.
	var levels []*slog.LevelVar
	quiet := func(c config.Log) *slog.Logger {
		c.Level = "error"
		log, level := server.LeveledLogger(c, a.Err)
		levels = append(levels, level)
		return log
	}
	server.RouteGRPCLogs(quiet(gw.Log))
	gateway, err := server.Start(gwLoaded, a.build().Version, quiet(gw.Log))
	if err != nil {
		return &Error{Err: err, Next: "mortise dev --grpc 127.0.0.1:PORT --http 127.0.0.1:PORT"}
	}
	defer func() { err = errors.Join(err, gateway.Stop(context.Background())) }()
	var ended <-chan error
	if f.processes {
		defer func() { stopProcesses(nodes) }()
		err = a.startProcesses(f, nodes) // exits are not watched: users may kill and restart nodes
	} else {
		var running []*server.Server
		defer func() {
			for _, s := range running {
				err = errors.Join(err, s.Stop(context.Background()))
			}
		}()
		running, ended, err = a.startInProcess(ctx, nodes, quiet)
	}
	if err != nil {
		return &Error{Err: err}
	}
	start := time.Now()
	if err := a.devInit(ctx, f, nodes[0], gateway, ended); err != nil {
		return err
	}
	if ctx.Err() != nil {
		return nil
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
			return &Error{Err: err}
		}
		defer stopDemo()
	}
	if f.secure {
		f.printClientEnv(a.Out)
	}
	fmt.Fprintf(a.Out, "console: %s://%s/ui/%s\n", f.scheme(), f.http, f.signInHint())
	fmt.Fprintf(a.Out, "mortise is ready: gRPC %s, HTTP %s://%s, %s, data in %s (%v)\n", f.grpc, f.scheme(), f.http,
		f.summary(nodes), f.data, time.Since(start).Round(time.Millisecond))
	select {
	case <-ctx.Done():
		a.logf("stopping")
		warn(slog.LevelError)
		return nil
	case err := <-ended:
		return &Error{Err: err}
	}
}

// startInProcess starts all nodes in this process. The channel receives their fatal errors.
func (a *app) startInProcess(
	ctx context.Context, nodes []*devNode, logger func(config.Log) *slog.Logger,
) (running []*server.Server, ended <-chan error, err error) {
	ends := make(chan error, len(nodes))
	for _, n := range nodes {
		s, err := server.Start(n.loaded, a.build().Version, logger(n.loaded.Log).With("node", n.name))
		if err != nil {
			return running, nil, fmt.Errorf("node %s: %w", n.name, err)
		}
		running = append(running, s)
		go func() {
			if err := s.Wait(ctx); err != nil {
				ends <- fmt.Errorf("node %s: %w", n.name, err)
			}
		}()
	}
	return running, ends, nil
}

// devInit initialises the cluster if necessary and waits until every shard has a leader.
func (a *app) devInit(
	ctx context.Context, f *devFlags, first *devNode, gateway *server.Server, ended <-chan error,
) error {
	deadline := time.Now().Add(time.Minute)
	peer, err := peerTLS(first.loaded.TLS)
	if err != nil {
		return &Error{Err: err}
	}
	cc, err := rpc.DialGateway(first.loaded.Listen, peer)
	if err != nil {
		return &Error{Err: err}
	}
	defer cc.Close()
	api := placementv1.NewPlacementServiceClient(cc)
	nodes := uint32(f.totalNodes())
	var st *placementv1.ClusterStatusResponse
	var last error
	for initialised, led := false, false; !led; {
		switch one, cancel := context.WithTimeout(ctx, 10*time.Second); {
		case !initialised:
			req := &placementv1.InitRequest{Nodes: &nodes}
			if f.shardsSet {
				req.Shards = &f.shards
			}
			_, last = api.Init(one, req)
			cancel()
			initialised = last == nil || alreadyInitialised(last)
			if status.Code(last) == codes.InvalidArgument {
				return &Error{Err: fmt.Errorf("cannot initialise the cluster: %s", status.Convert(last).Message())}
			}
		case gateway.Ready(): // Ready checks only the gateway's region, so check all shards too
			st, last = api.ClusterStatus(one, &placementv1.ClusterStatusRequest{})
			cancel()
			if led = last == nil && len(st.Health.GetShardsWithoutLeader()) == 0; led {
				continue
			}
		default:
			cancel()
		}
		select {
		case <-ctx.Done():
			return nil
		case err := <-ended:
			return &Error{Err: err}
		case <-time.After(50 * time.Millisecond):
		}
		if time.Now().After(deadline) {
			if last == nil || alreadyInitialised(last) {
				last = errors.New("not every shard has a leader")
			}
			return &Error{
				Kind: Unreachable, Err: fmt.Errorf("the cluster did not become ready within a minute: %w", last),
				Next: "check the logs in " + f.data,
			}
		}
	}
	// An existing cluster keeps its original shard count.
	have := shardsPerRegion(st.Map)
	if f.shardsSet && have != f.shards {
		return usagef("mortise dev --data "+f.data,
			"--shards is %d, but the cluster in %s was created with %d%s; omit --shards or use another directory",
			f.shards, f.data, have, f.perRegionSuffix())
	}
	f.shards = have
	return f.applySettings(ctx, api, st.Map.Settings, gateway)
}

// applySettings adds the patterns of --strict-only to those that the cluster has, gives a secure cluster its first
// policy and a demo its quotas, and waits until the gateway enforces them.
func (f *devFlags) applySettings(
	ctx context.Context, api placementv1.PlacementServiceClient, current *placementv1.Settings, gateway *server.Server,
) error {
	sections := new(placementv1.Settings)
	if len(f.strictOnly) > 0 {
		patterns, _ := addPatterns(current.GetStrictOnly().GetPatterns(), f.strictOnly)
		sections.StrictOnly = &placementv1.StrictOnly{Patterns: patterns}
	}
	if f.secure && current.GetPolicy() == nil {
		sections.Policy = devPolicy()
	}
	if f.demo && current.GetQuotas() == nil {
		sections.Quotas = demoload.Quotas()
	}
	if sections.StrictOnly == nil && sections.Policy == nil && sections.Quotas == nil {
		return nil
	}
	q := &placementv1.UpdateSettingsRequest{Settings: sections, Actor: currentUser(), Reason: "mortise dev"}
	limited, cancel := context.WithTimeout(ctx, 30*time.Second)
	defer cancel()
	for {
		// The update is idempotent, so one loop covers both the meta shard's election and the gateway's lag.
		r, err := api.UpdateSettings(limited, q)
		switch {
		case ctx.Err() != nil, err == nil && gateway.MapGeneration() >= r.MapGeneration:
			return nil
		case err != nil && status.Code(err) != codes.Unavailable:
			return &Error{Err: fmt.Errorf("cannot apply the settings: %s", status.Convert(err).Message())}
		}
		time.Sleep(10 * time.Millisecond)
	}
}
