package cli

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"syscall"
	"time"

	"github.com/mortise-lock/mortise/ops/internal/config"
	"github.com/mortise-lock/mortise/ops/internal/server"
	"github.com/mortise-lock/mortise/placement"
	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
	"github.com/spf13/cobra"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

func newServer(a *app) *cobra.Command {
	return group("server", "Run nodes and gateways of a real cluster", "run", `
		mortise server check-config --config n1.yaml
		mortise server run --config n1.yaml          # on each host
		mortise server init --endpoints n1:7420      # once`,
		newServerRun(a), newServerInit(a), newServerCheck(a), newServerPrint(a))
}

// sources adds the flags that a configuration comes from.
func (a *app) sources(c *cobra.Command) *config.Sources {
	s := &config.Sources{Env: a.Environ}
	c.Flags().StringVar(&s.File, "config", "", "the configuration file (YAML)")
	_ = c.MarkFlagFilename("config", "yaml", "yml") // fails for want of the flag only
	c.Flags().StringArrayVar(&s.Set, "set", nil, "a setting over the file and the environment, key=value; repeatable")
	c.Flags().BoolFunc("insecure", "allow listeners beyond loopback without TLS", func(string) error {
		s.Set = append(s.Set, "insecure=true")
		return nil
	})
	return s
}

func (a *app) load(cmd *cobra.Command, s *config.Sources) (*config.Loaded, error) {
	l, err := config.Load(*s)
	if err != nil {
		var all *config.Error
		if errors.As(err, &all) && len(all.Problems) > 1 {
			err = fmt.Errorf("%d problems:\n%w", len(all.Problems), err)
		}
		return nil, &Error{Kind: BadConfig, Err: err, Next: "mortise server check-config --config FILE"}
	}
	return l, nil
}

func newServerRun(a *app) *cobra.Command {
	c := &cobra.Command{
		Use:   "run --config FILE",
		Short: "Run a node or a gateway until a signal",
		Long: example("mortise server run --config /etc/mortise/n1.yaml") + `Runs a node (with its gateway) or a gateway alone, as the configuration says.
TERM or INT stops it: clients are sent elsewhere, leaderships handed over, files
closed. A second one ends it at once, which loses nothing either. HUP makes it
read the file again: what can change while it runs is applied (docs/config.md
says which settings), and a log line names each setting that changed and each
that needs a restart. A file with problems changes nothing; they are logged.
` + exits(78),
		Args: exactArgs(0, "no argument"),
	}
	s := a.sources(c)
	c.RunE = func(cmd *cobra.Command, _ []string) error {
		l, err := a.load(cmd, s)
		if err != nil {
			return err
		}
		return a.withLogSink(l.Log, func() error { return a.runServer(cmd.Context(), *s, l) })
	}
	return c
}

func (a *app) runServer(ctx context.Context, s config.Sources, l *config.Loaded) error {
	log, level := server.LeveledLogger(l.Log, a.Err)
	server.RouteGRPCLogs(log)
	reloads := server.NewReloads(s, l, log, level)
	// Beside the signals: a file that can't be read for long must not keep TERM
	// waiting. Signals that come meanwhile are one reload more.
	hups := make(chan struct{}, 1)
	over := make(chan struct{})
	defer close(over)
	go func() {
		for {
			select {
			case <-hups:
				reloads.Reload()
			case <-over:
				return
			}
		}
	}()
	ctx, stop := a.untilSignal(ctx, func() {
		select {
		case hups <- struct{}{}:
		default:
		}
	})
	defer stop()
	srv, err := server.Start(l, a.build().Version, log)
	if err != nil {
		return &Error{Kind: Failed, Err: err}
	}
	if f := l.PIDFile; f != "" {
		if err := os.WriteFile(f, fmt.Appendf(nil, "%d\n", os.Getpid()), 0o600); err != nil {
			log.Warn("the process id could not be written", "file", f, "error", err)
		}
	}
	if err := srv.Wait(ctx); err != nil {
		// Nothing is handed over: what failed may be the very disk that is needed for it.
		return &Error{Kind: Failed, Err: err}
	}
	if err := srv.Stop(context.Background()); err != nil {
		return &Error{Kind: Failed, Err: fmt.Errorf("stopping: %w", err)}
	}
	return nil
}

// untilSignal returns a context that ends with the first INT, TERM or HUP. The
// second one ends the process. With hup, HUP calls that and ends nothing.
func (a *app) untilSignal(ctx context.Context, hup func()) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancel(ctx)
	go func() {
		first := true
		for s := range a.Signals {
			n, ok := s.(syscall.Signal)
			if !ok || (n != syscall.SIGINT && n != syscall.SIGTERM && n != syscall.SIGHUP) {
				continue
			}
			if n == syscall.SIGHUP && hup != nil {
				hup()
				continue
			}
			if !first {
				os.Exit(128 + int(n))
			}
			first = false
			cancel()
		}
	}()
	return ctx, cancel
}

// Descriptions of flags that several commands share.
const (
	shardsUsage   = "lock shards per region, 1 to 4096 (default 2 per node, at least 4)"
	replicasUsage = "replicas per lock shard where nodes and zones allow, 3 or 5 (default 5)"
)

func newServerInit(a *app) *cobra.Command {
	var nodes, shards, replicas uint32
	var floor uint64
	var yes bool
	c := &cobra.Command{
		Use:   "init",
		Short: "Make a cluster of the nodes that have joined, once",
		Long: example("mortise server init --endpoints n1:7420 --nodes 3") + `Chooses a cluster id, plans the meta shard and the lock shards over the nodes
that have joined by gossip (five replicas where there are five nodes, else
three, spread over zones; one node alone serves, two can't), tells each node its part, and waits until every shard
serves. If some node could not take its part, put it right and run the same again
at the same endpoint. A cluster that is initialised already is left as it is, which
is no failure unless it has other --shards or --replicas, fewer --nodes, or was to
get a --token-floor.

Of several regions each gets lock shards of its own. The region of the first node by
name has all names at first; mortise pin set moves some.
` + exits(69),
		Args: exactArgs(0, "no argument"),
	}
	f := c.Flags()
	f.Uint32Var(&nodes, "nodes", 3, "nodes that must have joined: 1, or 3 and more")
	f.Uint32Var(&shards, "shards", 0, shardsUsage)
	f.Uint32Var(&replicas, "replicas", 0, replicasUsage)
	f.Uint64Var(&floor, "token-floor", 0, "smallest first token; 0: unix seconds << 20")
	f.BoolVar(&yes, "yes", false, "do not ask; needed without a terminal")
	f.DurationVar(&a.timeout, "request-timeout", time.Minute, "give up after this time")
	c.RunE = func(cmd *cobra.Command, _ []string) error {
		switch {
		case nodes == 0 || nodes == 2:
			return usagef("mortise server init --nodes 3", "--nodes must be 1, or 3 and more; %d is not (with two, losing either would stop every lock)", nodes)
		case f.Changed("shards") && (shards < 1 || shards > placement.MaxShardsPerRegion):
			return usagef("mortise server init --shards 16", "--shards must be 1 to %d; %d is not", placement.MaxShardsPerRegion, shards)
		case floor >= 1<<52:
			return usagef("mortise server init", "--token-floor must be below 2^52; %d is not", floor)
		}
		if err := placement.CheckReplicas(uint64(replicas)); err != nil {
			return usagef("mortise server init --replicas 3", "--%v", err)
		}
		req, layout := &placementv1.InitRequest{Nodes: &nodes, Replicas: &replicas}, "the default number of shards"
		if shards != 0 {
			req.Shards, layout = &shards, plural(int(shards), "shard")
		}
		if err := a.confirm(cmd, yes, fmt.Sprintf("making a cluster of at least %s with %s per region through %s",
			plural(int(nodes), "node"), layout, strings.Join(a.endpoints, ","))); err != nil {
			return err
		}
		if floor != 0 {
			req.TokenFloor = &floor
		}
		// One endpoint alone: two inits at two nodes would be two clusters.
		a.endpoints = a.endpoints[:1]
		var answer error
		r, err := call(cmd.Context(), a, "server init", func(ctx context.Context, cc *grpc.ClientConn) (r *placementv1.InitResponse, _ error) {
			r, answer = placementv1.NewPlacementServiceClient(cc).Init(ctx, req)
			return r, answer
		})
		m := r.GetMap()
		if alreadyInitialised(answer) {
			m, err = a.initialised(cmd, req)
		}
		if err != nil {
			return err
		}
		a.sayf("cluster %s has %s and %s", m.ClusterId, plural(len(m.Nodes), "node"), plural(len(m.Shards)-1, "lock shard"))
		return a.waitServing(cmd.Context(), m.ClusterId)
	}
	return c
}

// initialised returns the map of a cluster that was there before this init, if it
// is what was asked for.
func (a *app) initialised(cmd *cobra.Command, q *placementv1.InitRequest) (*placementv1.Map, error) {
	r, err := call(cmd.Context(), a, "server init", func(ctx context.Context, cc *grpc.ClientConn) (*placementv1.GetMapResponse, error) {
		return placementv1.NewPlacementServiceClient(cc).GetMap(ctx, &placementv1.GetMapRequest{})
	})
	if err != nil {
		return nil, err
	}
	m, why := r.Map, ""
	shards, replicas := int(shardsPerRegion(m)), placement.BalanceOf(m).Replicas
	switch asked := cmd.Flags().Changed; {
	case asked("shards") && int(*q.Shards) != shards:
		why = fmt.Sprintf("it has %s per region, not the %d of --shards", plural(shards, "lock shard"), *q.Shards)
	case q.GetReplicas() != 0 && int(*q.Replicas) != replicas:
		why = fmt.Sprintf("it is set to %d replicas, not the %d of --replicas", replicas, *q.Replicas)
	case asked("nodes") && int(*q.Nodes) > len(m.Nodes):
		why = fmt.Sprintf("it has %s, not the %d of --nodes", plural(len(m.Nodes), "node"), *q.Nodes)
	case q.TokenFloor != nil:
		why = "--token-floor can't be set any more"
	}
	if why != "" {
		return nil, &Error{Kind: Failed, Err: fmt.Errorf("server init: cluster %s is initialised already, and nothing was changed: %s", m.ClusterId, why),
			Next: "mortise cluster status --endpoints " + a.endpoints[0]}
	}
	a.sayf("the cluster is initialised already; nothing was changed")
	return m, nil
}

// waitServing waits until every shard has a leader, and the gateway reaches those of its
// region.
func (a *app) waitServing(ctx context.Context, cluster string) error {
	ctx, cancel := context.WithTimeout(ctx, a.timeout)
	defer cancel()
	ctx, stop := a.untilSignal(ctx, nil)
	defer stop()
	said := time.NewTimer(2 * time.Second)
	defer said.Stop()
	for {
		if serving, err := health(ctx, a.endpoints[0]); err == nil && serving {
			if st, err := a.clusterStatus(ctx, "server init"); err == nil && len(st.Health.GetShardsWithoutLeader()) == 0 {
				a.sayf("every shard serves")
				return nil
			}
		}
		select {
		case <-ctx.Done():
			return &Error{Kind: Unreachable, Err: fmt.Errorf("cluster %s is made, but not every shard has a leader that %s reaches", cluster, a.endpoints[0]),
				Next: "mortise cluster status --endpoints " + a.endpoints[0]}
		case <-said.C:
			a.sayf("waiting until every shard has a leader")
		case <-time.After(100 * time.Millisecond):
		}
	}
}

func newServerCheck(a *app) *cobra.Command {
	c := &cobra.Command{
		Use:   "check-config --config FILE",
		Short: "Report everything that is wrong with a configuration",
		Long:  example("mortise server check-config --config n1.yaml") + "Reports all problems at once, with file and line, and changes nothing.\n" + exits(78),
		Args:  exactArgs(0, "no argument"),
	}
	s := a.sources(c)
	c.RunE = func(cmd *cobra.Command, _ []string) error {
		if s.File == "" && len(s.Set) == 0 {
			return usagef("mortise server check-config --config FILE", "--config is required: there is nothing to check")
		}
		if _, err := a.load(cmd, s); err != nil {
			return err
		}
		_, err := fmt.Fprintln(a.Out, "ok")
		return err
	}
	return c
}

func newServerPrint(a *app) *cobra.Command {
	c := &cobra.Command{
		Use:   "print-config --config FILE",
		Short: "Show the configuration in force and where each value was written",
		Long:  example("mortise server print-config --config n1.yaml") + "Shows the configuration that a server with the same file, environment and flags\nwould have. Flags win over the environment, the environment wins over the file.\n" + exits(78),
		Args:  exactArgs(0, "no argument"),
	}
	s := a.sources(c)
	c.RunE = func(cmd *cobra.Command, _ []string) error {
		l, err := a.load(cmd, s)
		if err != nil {
			return err
		}
		b, err := l.Print()
		if err == nil {
			_, err = a.Out.Write(b)
		}
		return err
	}
	return c
}

// alreadyInitialised tells that an init found its work done.
func alreadyInitialised(err error) bool { return status.Code(err) == codes.AlreadyExists }
