package cli

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"syscall"
	"time"

	"github.com/mortise-lock/mortise/ops/internal/config"
	"github.com/mortise-lock/mortise/ops/internal/loopback"
	"github.com/mortise-lock/mortise/ops/internal/server"
	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/proto/rpc"
	"github.com/spf13/cobra"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// devFlags are what mortise dev is told.
type devFlags struct {
	nodes      int    // per region
	shards     uint32 // per region
	regions    []string
	processes  bool
	pprof      bool
	data       string
	grpc, http string
	strictOnly []string
	// The user said so.
	nodesSet, shardsSet, regionsSet bool
}

func newDev(a *app) *cobra.Command {
	f := &devFlags{}
	c := &cobra.Command{
		Use:   "dev",
		Short: "Run a whole cluster on this machine, to try out",
		Long: example(`
			mortise dev                                  # three nodes in one process
			mortise dev --processes --nodes 5 --data d   # five processes, data kept in d
			mortise dev --regions eu,us                  # three nodes in each of two regions`) +
			`Runs a whole cluster on loopback and prints a line with the word ready when it
serves. Without --data everything is gone at the end; --data with a cluster in
it continues that cluster. With --processes each node is a process of its own:
its process id is in DATA/NODE/pid and its command line is printed, so that it
can be killed and started again; dev itself restarts none. The gateway at --grpc
and --http is in dev's own process and stays up throughout. INT, TERM or HUP ends
everything, nodes started again by hand included. If dev itself is killed, the
nodes that it started stop by themselves.

With several --regions each has --nodes nodes and --shards shards. The first region
has all names until mortise pin set moves some, and the gateway at --grpc is there.
Clients that are to be in another region connect to a gateway of its nodes, which
mortise node ls lists.
`,
		GroupID: "run",
		Args:    exactArgs(0, "no argument"),
		RunE: func(cmd *cobra.Command, _ []string) error {
			set := cmd.Flags().Changed
			f.nodesSet, f.shardsSet, f.regionsSet = set("nodes"), set("shards"), set("regions")
			return a.withLogSink(config.Default().Log, func() error { return a.dev(cmd.Context(), f) })
		},
	}
	fl := c.Flags()
	fl.IntVar(&f.nodes, "nodes", 3, "nodes per region: 1, or 3 and more; at most 64 in all; spread over three zones in turn")
	fl.Uint32Var(&f.shards, "shards", 0, shardsUsage)
	fl.StringSliceVar(&f.regions, "regions", []string{"main"}, "names of the regions, separated by commas")
	fl.BoolVar(&f.processes, "processes", false, "run each node as a process of its own")
	fl.BoolVar(&f.pprof, "pprof", false, "serve Go profiles of each process on a free loopback port, and print the URLs")
	fl.StringVar(&f.data, "data", "", "the folder to keep everything in; unset: a temporary one, removed at the end")
	fl.StringVar(&f.grpc, "grpc", defaultEndpoint, "where clients on this machine reach the cluster by gRPC, host:port on loopback")
	fl.StringVar(&f.http, "http", "127.0.0.1:7421", "the same for HTTP/JSON")
	fl.StringSliceVar(&f.strictOnly, "strict-only", nil, "has no effect yet: patterns of names for which tier fast will be rejected; there is no fast tier so far, and it is rejected for all names")
	return c
}

func (f *devFlags) check() error {
	if err := f.checkRegions(); err != nil {
		return err
	}
	switch {
	case f.nodes < 1 || f.nodes > maxDevNodes || f.nodes == 2:
		// With two, losing either one stops every lock: worse than one.
		return usagef("mortise dev --nodes 3", "--nodes must be 1, or 3 to %d; %d is not", maxDevNodes, f.nodes)
	case f.all() == 2:
		return usagef("mortise dev --nodes 3 --regions "+strings.Join(f.regions, ","), "--nodes must be 3 or more in two regions; 1 is not: of two nodes in all, losing either would stop every change")
	case f.all() > maxDevNodes:
		return usagef("mortise dev --nodes 3 --regions eu,us", "--nodes is %d in each of %d regions, which makes %d; at most %d run on one machine", f.nodes, len(f.regions), f.all(), maxDevNodes)
	case f.shardsSet && (f.shards < 1 || f.shards > 4096):
		return usagef("mortise dev --shards 16", "--shards must be 1 to 4096; %d is not", f.shards)
	case !isHostPort(f.grpc):
		return usagef("mortise dev --grpc "+defaultEndpoint, "--grpc must be host:port; %q is not", f.grpc)
	case !isHostPort(f.http):
		return usagef("mortise dev --http 127.0.0.1:7421", "--http must be host:port; %q is not", f.http)
	case !onLoopback(f.grpc):
		return usagef("mortise dev --grpc "+defaultEndpoint, devOnly, "--grpc", f.grpc)
	case !onLoopback(f.http):
		return usagef("mortise dev --http 127.0.0.1:7421", devOnly, "--http", f.http)
	}
	return nil
}

// Whoever reaches a dev cluster may do everything to it: it has no access control.
const devOnly = "mortise dev runs on loopback, and %s %s is beyond it; for others to reach, run mortise server"

func onLoopback(address string) bool {
	host, _, err := net.SplitHostPort(address)
	return err == nil && config.IsLoopback(host)
}

func (a *app) dev(ctx context.Context, f *devFlags) (err error) {
	if err := f.check(); err != nil {
		return err
	}
	if len(f.strictOnly) > 0 {
		a.sayf("--strict-only has no effect yet: there is no fast tier, and every lock is strict")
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
	release, err := holdFolder(f.data)
	if err != nil {
		return err
	}
	defer release()
	nodes, key, err := f.layOut()
	var own *Error
	if errors.As(err, &own) {
		return err
	}
	if err != nil {
		return &Error{Err: err, Next: "mortise dev --data with an empty folder"}
	}
	// The gateway's ports first: the commonest mistake is another dev that runs.
	gw := config.Default()
	gw.Mode, gw.Region, gw.DataDir, gw.ClusterKey = config.ModeGateway, f.regions[0], filepath.Join(f.data, "gateway"), key
	gw.Gateway.GRPC, gw.Gateway.HTTP, gw.Log.Level = f.grpc, f.http, "warn"
	for _, n := range nodes {
		gw.Gateway.Seeds = append(gw.Gateway.Seeds, n.loaded.Listen)
	}
	if f.pprof {
		if gw.PprofListen, err = a.pprofAddress("dev"); err != nil {
			return &Error{Err: err}
		}
	}
	if err := os.MkdirAll(gw.DataDir, 0o700); err != nil {
		return &Error{Err: err}
	}
	gwLoaded, err := f.write(filepath.Join(gw.DataDir, "config.yaml"), gw)
	if err != nil {
		return err
	}
	// Until the cluster is made, and when it ends, gateways have nothing but that
	// to warn of.
	var levels []*slog.LevelVar
	quiet := func(c config.Log) *slog.Logger {
		c.Level = "error"
		log, level := server.LeveledLogger(c, a.Err)
		levels = append(levels, level)
		return log
	}
	server.RouteGRPCLogs(quiet(gw.Log))
	front, err := server.Start(gwLoaded, a.build().Version, quiet(gw.Log))
	if err != nil {
		return &Error{Err: err, Next: "mortise dev --grpc 127.0.0.1:PORT --http 127.0.0.1:PORT"}
	}
	defer func() { err = errors.Join(err, front.Stop(context.Background())) }()
	var ended <-chan error
	if f.processes {
		defer func() { stopProcesses(nodes) }()
		ended, err = a.startProcesses(nodes, f.pprof)
	} else {
		var running []*server.Server
		defer func() {
			for _, s := range running {
				err = errors.Join(err, s.Stop(context.Background()))
			}
		}()
		running, ended, err = a.startInside(ctx, nodes, quiet)
	}
	if err != nil {
		return &Error{Err: err}
	}
	begun := time.Now()
	if err := a.devInit(ctx, f, nodes[0], front, ended); err != nil {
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
	fmt.Fprintf(a.Out, "mortise is ready: gRPC %s, HTTP http://%s, %s, data in %s (%v)\n", f.grpc, f.http,
		f.extent(nodes), f.data, time.Since(begun).Round(time.Millisecond))
	select {
	case <-ctx.Done():
		a.sayf("stopping")
		warn(slog.LevelError) // of nodes that stop, nobody needs to be warned
		return nil
	case err := <-ended:
		return &Error{Err: err}
	}
}

// startInside runs all nodes in this process, with loggers made by logger.
func (a *app) startInside(ctx context.Context, nodes []*devNode, logger func(config.Log) *slog.Logger) (running []*server.Server, ended <-chan error, err error) {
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

// startProcesses runs each node as a process, with its log in its folder.
func (a *app) startProcesses(nodes []*devNode, pprof bool) (<-chan error, error) {
	for _, n := range nodes {
		var err error
		if n.log, err = os.OpenFile(filepath.Join(n.folder, "server.log"), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600); err != nil {
			return nil, err
		}
		n.cmd = exec.Command(a.Self, "server", "run", "--config", n.file)
		if pprof {
			address, err := a.pprofAddress(n.name)
			if err != nil {
				return nil, err
			}
			// A flag, so that the stored configuration does not enable profiling in later runs.
			n.cmd.Args = append(n.cmd.Args, "--set", "pprof_listen="+address)
		}
		n.cmd.Stderr, n.cmd.Stdout = n.log, n.log
		n.cmd.SysProcAttr = childAttributes()
		if err := startChild(n.cmd); err != nil {
			return nil, fmt.Errorf("node %s: %w", n.name, err)
		}
		if err := os.WriteFile(n.loaded.PIDFile, fmt.Appendf(nil, "%d\n", n.cmd.Process.Pid), 0o600); err != nil {
			return nil, err
		}
		fmt.Fprintf(a.Out, "node %s: %s\n", n.name, strings.Join(n.cmd.Args, " "))
	}
	// A node that ends is the user's business: it can be started again.
	return nil, nil
}

// pprofAddress picks a free address for the named process's pprof listener and prints its URL.
func (a *app) pprofAddress(process string) (string, error) {
	at, err := loopback.Addrs(1)
	if err != nil {
		return "", err
	}
	fmt.Fprintf(a.Out, "pprof %s: http://%s/debug/pprof/\n", process, at[0])
	return at[0], nil
}

// startChild starts a process and waits for it in the background, so that a
// killed one leaves no zombie.
func startChild(cmd *exec.Cmd) error {
	started := make(chan error)
	go func() {
		// The parent-death signal comes when the thread that forked ends, not the
		// process: that thread must last as long as the child.
		runtime.LockOSThread()
		defer runtime.UnlockOSThread()
		err := cmd.Start()
		started <- err
		if err == nil {
			_ = cmd.Wait() // how a node ends is the user's business
		}
	}()
	return <-started
}

// stopProcesses stops the nodes, also those that were started again by hand.
func stopProcesses(nodes []*devNode) {
	var left []int
	for _, n := range nodes {
		b, err := os.ReadFile(n.loaded.PIDFile)
		var pid int
		if err != nil {
			continue
		}
		if _, err := fmt.Sscan(string(b), &pid); err != nil || !runs(pid, n.file) {
			continue
		}
		if syscall.Kill(pid, syscall.SIGTERM) == nil {
			left = append(left, pid)
		}
		if n.log != nil {
			defer n.log.Close()
		}
	}
	deadline := time.Now().Add(15 * time.Second)
	for _, pid := range left {
		for syscall.Kill(pid, 0) == nil {
			if time.Now().After(deadline) {
				_ = syscall.Kill(pid, syscall.SIGKILL)
				break
			}
			time.Sleep(20 * time.Millisecond)
		}
	}
}

// runs tells whether the process is still the one with that configuration: ids
// are reused.
func runs(pid int, file string) bool {
	b, err := os.ReadFile(fmt.Sprintf("/proc/%d/cmdline", pid))
	return err == nil && bytes.Contains(b, []byte(file))
}

// devInit initialises a new cluster and waits until all shards serve.
func (a *app) devInit(ctx context.Context, f *devFlags, first *devNode, front *server.Server, ended <-chan error) error {
	deadline := time.Now().Add(time.Minute)
	cc, err := rpc.DialGateway(first.loaded.Listen)
	if err != nil {
		return &Error{Err: err}
	}
	defer cc.Close()
	api := placementv1.NewPlacementServiceClient(cc)
	nodes := uint32(f.all())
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
				return &Error{Err: fmt.Errorf("the cluster can't be made: %s", status.Convert(last).Message())}
			}
		case front.Ready(): // for names of its region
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
			return &Error{Kind: Unreachable, Err: fmt.Errorf("the cluster did not begin to serve within a minute: %w", last), Next: "the logs in " + f.data}
		}
	}
	// A cluster that was there before has the shards that it was made with.
	have := shardsPerRegion(st.Map)
	if f.shardsSet && have != f.shards {
		return usagef("mortise dev --data "+f.data, "--shards is %d, and the cluster in %s was made with %d%s; leave --shards out, or use another folder",
			f.shards, f.data, have, f.each())
	}
	f.shards = have
	return nil
}
