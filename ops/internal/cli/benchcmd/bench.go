// Package benchcmd implements "mortise bench".
package benchcmd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"os/signal"
	"strings"
	"syscall"
	"time"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/ops/internal/cli"
	"github.com/mortise-lock/mortise/ops/internal/loadgen"
	mortise "github.com/mortise-lock/mortise/sdk"
	"github.com/spf13/cobra"
)

const benchResultsHelp = `
Progress goes to standard error and the result to standard output, also after Ctrl-C.
All locks are named bench/... and are freed at the end. REJECTIONS counts acquires that
the cluster rejected for load, including those that succeeded on a retry. Elections
are new Raft terms, planned leader transfers included. The exit code is 80 if a strict
lock was lost, and 1 if an operation failed or was dropped.

With --transport http, the clients follow the protocol of the Java, Python and
TypeScript SDKs. They use the HTTP addresses of all nodes, or --http-endpoints. The
command still needs --endpoints for the cluster's status.

With one --load-command 'ssh HOST mortise' for each host, the load processes run on
those hosts, and their results are merged. The command is split at spaces and must not
prompt. Each host needs this version of mortise, a route to the gateways, and any TLS
and token files at the same paths.
`

// Commands returns the commands of this package.
func Commands(a *cli.App) []*cobra.Command {
	return []*cobra.Command{cli.Group("bench", "Measure a cluster under load", "run", `
		mortise bench fleet --locks 100000           # many clients, at a fixed rate
		mortise bench pairs --workers 64             # as fast as possible`,
		newBenchFleet(a), newBenchPairs(a), newBenchProcess(a))}
}

func newBenchFleet(a *cli.App) *cobra.Command {
	c := &cobra.Command{
		Use:   "fleet",
		Short: "Hold many locks from many clients, and offer a fixed rate of requests",
		Long: cli.Example(`
			mortise bench fleet --clients 100 --locks 50000 --rate 500 --duration 1m
			mortise bench fleet --mix                    # 70% of the pairs in the fast tier
			mortise bench fleet --transport http -o json`) +
			`Checks whether a cluster can carry a fleet of clients. They first acquire --locks
long-lived locks, then start --rate acquire+release pairs per second on fresh names,
regardless of how fast the cluster responds. Latency counts from the intended start of
each pair. The defaults need several gigabytes of memory and can saturate a cluster.

The command ends with a verdict: whether the cluster serves 18,000 operations/s, 70% of
them fast, with an acquire p99 of 15 ms (strict) and 3 ms (fast); the highest rate at
which it keeps these latencies; and whether the servers or the load generator are the
limit. To find that rate, it raises the load in steps until one fails, whatever --rate
is. Neither the verdict nor the failed operations of a step change the exit code.
` + benchResultsHelp + cli.ExitCodes(69, 80),
	}
	b := &benchmark{App: a, cfg: loadgen.FleetConfig(), step: 30 * time.Second,
		load: loadgen.Load{Duration: 10 * time.Minute, Rate: loadgen.FleetRate}}
	cli.Bounded(c, &b.load.Rate, "rate", 0, 0, "strict pairs per second; 0 only holds the locks")
	cli.Bounded(c, &b.load.FastRate, "fast-rate", 0, 0, "additional pairs per second in the fast tier")
	mix := c.Flags().Bool("mix", false, "add 7 fast pairs for every 3 strict ones: 18,000 operations/s by default")
	c.MarkFlagsMutuallyExclusive("mix", "fast-rate")
	cli.Bounded(c, &b.cfg.MaxPending, "max-pending", 1, 0, "pairs in flight per tier at which new ones are dropped")
	cli.Bounded(c, &b.step, "step", 0, 0, "length of each step, limited to --duration; 0 omits the verdict")
	return a.Query(b.addFlags(c), func(ctx context.Context, _ []string) error {
		if *mix {
			b.load.FastRate = loadgen.MixFastRate(b.load.Rate)
		}
		return b.run(ctx)
	})
}

func newBenchPairs(a *cli.App) *cobra.Command {
	c := &cobra.Command{
		Use:   "pairs",
		Short: "Acquire and release locks as fast as the cluster responds",
		Long: cli.Example(`
			mortise bench pairs --clients 1 --workers 1  # latency of a single caller
			mortise bench pairs --workers 16 --names 0   # one contended lock
			mortise bench pairs --workers 64 --tier fast`) +
			`Measures throughput. Each worker starts an acquire+release pair when its previous pair
has finished. Fairness is Jain's index of the pairs per worker; 1 is perfectly even.
` + benchResultsHelp + cli.ExitCodes(69, 80),
	}
	b := &benchmark{App: a, cfg: loadgen.FleetConfig(), warmUp: 2 * time.Second}
	b.cfg.Processes, b.cfg.Clients, b.cfg.Locks, b.cfg.InFlight = 1, 8, 0, 512
	b.load = loadgen.Load{Duration: 10 * time.Second, Workers: 256, Names: 1000}
	cli.Bounded(c, &b.load.Workers, "workers", 1, 0, "concurrent callers, spread over the clients")
	cli.Bounded(c, &b.load.Names, "names", 0, 0, "private names per worker; with 0, all contend for one name")
	cli.Bounded(c, &b.warmUp, "warm-up", 0, 0, "length of the load before the measurement")
	var tier cli.TierFlag
	tier.Add(c)
	return a.Query(b.addFlags(c), func(ctx context.Context, _ []string) error {
		b.load.Tier = tier.Tier
		return b.run(ctx)
	})
}

// newBenchProcess is the entry point of the load processes that the other bench commands start.
func newBenchProcess(a *cli.App) *cobra.Command {
	return &cobra.Command{
		Use:    "load-process",
		Hidden: true,
		RunE: func(cmd *cobra.Command, _ []string) error {
			signal.Ignore(syscall.SIGPIPE) // the sessions must be closed even if the parent was killed
			ctx, release := a.Interruptible(cmd.Context())
			defer release()
			if err := loadgen.Serve(ctx, a.In, a.Out, nil); err != nil {
				return fmt.Errorf("load process: %w", err)
			}
			return nil
		},
	}
}

// benchmark is one invocation of a bench command.
type benchmark struct {
	*cli.App
	cfg    loadgen.Config
	load   loadgen.Load
	warmUp time.Duration
	// step is the length of each step of the search for a verdict, or 0 for no search.
	step time.Duration
	// loadCommands run this program on other hosts.
	loadCommands  []string
	transport     string
	httpEndpoints []string
}

// benchReport is the documented JSON of a bench command.
type benchReport struct {
	Phases []benchPhase
	// Lost counts only strict locks.
	Lost int
	// Elections is null if the cluster's status was unavailable after the run.
	Elections *uint64
	// Verdict is null unless a search ran to its end.
	Verdict *loadgen.Verdict

	stepError string // of the step that lost a strict lock
}

type benchPhase struct {
	Name, Tier string
	loadgen.Result
	Fast cli.Omit
}

func (b *benchmark) addFlags(c *cobra.Command) *cobra.Command {
	cfg := &b.cfg
	c.Flags().StringVar(&b.transport, "transport", "grpc", "grpc for the Go SDK, or http for the HTTP API")
	_ = c.RegisterFlagCompletionFunc("transport",
		cobra.FixedCompletions([]string{"grpc", "http"}, cobra.ShellCompDirectiveNoFileComp))
	c.Flags().StringSliceVar(&b.httpEndpoints, "http-endpoints", nil,
		"comma-separated host:port for --transport http (default: all nodes)")
	c.Flags().Duration("request-timeout", 10*time.Second, "deadline of one acquire+release pair")
	cli.Bounded(c, &cfg.Clients, "clients", 1, 0, "clients, each with its own connections")
	cli.Bounded(c, &cfg.Sessions, "sessions", 1, 0, "sessions of each client")
	cli.Bounded(c, &cfg.Processes, "processes", 1, 256, "load processes to spread the clients over")
	cli.Bounded(c, &cfg.Locks, "locks", 0, 0, "long-lived locks to acquire first")
	cli.Bounded(c, &cfg.InFlight, "in-flight", 1, 0, "concurrent acquires of long-lived locks")
	cli.Bounded(c, &cfg.NameBytes, "name-bytes", loadgen.MinNameBytes, mortise.MaxNameBytes, "length of each lock name")
	cli.Bounded(c, &cfg.TTL, "ttl", mortise.MinSessionTTL, mortise.MaxSessionTTL, "TTL of the sessions")
	cli.Bounded(c, &b.load.Duration, "duration", time.Millisecond, 0, "length of the measurement")
	c.Flags().StringVar(&cfg.ProfileDir, "profile-dir", "", "write CPU and heap profiles of the load processes here")
	_ = c.MarkFlagDirname("profile-dir") // fails only for unknown flags
	c.Flags().StringArrayVar(&b.loadCommands, "load-command", nil,
		"`command` that runs mortise on a load host; repeat it for each host")
	c.MarkFlagsMutuallyExclusive("load-command", "profile-dir")
	return c
}

// run executes the command.
func (b *benchmark) run(ctx context.Context) error {
	client, err := b.SDKConfig()
	if err != nil {
		return err
	}
	cfg := &b.cfg
	cfg.Endpoints, cfg.TLSFiles, cfg.Token = b.Endpoints, client.TLSFiles, b.BearerToken()
	cfg.Timeout, cfg.Progress = b.Timeout, b.Err
	if err := b.selectTransport(); err != nil {
		return err
	}
	if err := b.countProcesses(); err != nil {
		return err
	}
	if cfg.ProfileDir != "" {
		if err := os.MkdirAll(cfg.ProfileDir, 0o755); err != nil {
			return cli.Usagef("mortise "+b.Op+" --help", "--profile-dir must be a writable directory: %w", err)
		}
	}
	b.Timeout = max(b.Timeout, 10*time.Second) // a short deadline for pairs must not fail the status requests
	before, err := b.ClusterStatus(ctx)
	if err != nil {
		return err
	}
	if cfg.HTTP {
		cfg.Endpoints, err = b.httpAddresses(before.Map)
		if err != nil {
			return err
		}
	}
	running, release := b.Interruptible(ctx)
	report, err := b.measure(running)
	interrupted := release()
	if err != nil {
		return fmt.Errorf("%s: %w", b.Op, err)
	}
	if after, err := b.ClusterStatus(ctx); err != nil {
		b.Logf("elections were not counted: %v", err)
	} else {
		report.Elections = new(electionsBetween(before, after))
	}
	if err := b.printReport(report); err != nil {
		return err
	}
	if interrupted != 0 {
		return &cli.Error{Kind: cli.Interrupted, Code: interrupted, Err: errors.New(b.Op + ": interrupted")}
	}
	return report.failure(b.Op)
}

// selectTransport checks and applies --transport.
func (b *benchmark) selectTransport() error {
	help := "mortise " + b.Op + " --help"
	b.transport = cli.Keyword(b.transport)
	b.cfg.HTTP = b.transport == "http"
	switch {
	case !b.cfg.HTTP && b.transport != "grpc":
		return cli.Usagef(help, "--transport must be grpc or http, got %q", b.transport)
	case !b.cfg.HTTP && len(b.httpEndpoints) > 0:
		return cli.Usagef(help, "--http-endpoints requires --transport http")
	}
	for _, endpoint := range b.httpEndpoints {
		if _, _, err := net.SplitHostPort(endpoint); err != nil || strings.Contains(endpoint, "/") {
			return cli.Usagef(help, "--http-endpoints must have the form host:port, got %q", endpoint)
		}
	}
	return nil
}

// httpAddresses returns the gateways of the HTTP clients.
func (b *benchmark) httpAddresses(m *placementv1.Map) ([]string, error) {
	if len(b.httpEndpoints) > 0 {
		return b.httpEndpoints, nil
	}
	var addresses []string
	for _, n := range m.GetNodes() {
		if n.HttpAddress != "" {
			addresses = append(addresses, n.HttpAddress)
		}
	}
	if len(addresses) == 0 {
		return nil, cli.Usagef("mortise "+b.Op+" --help", "--http-endpoints is required: no node has an HTTP address")
	}
	return addresses, nil
}

// countProcesses checks the load commands, and adjusts the number of processes so that each host has one.
func (b *benchmark) countProcesses() error {
	cfg, help := &b.cfg, "mortise "+b.Op+" --help"
	for _, command := range b.loadCommands {
		if strings.TrimSpace(command) == "" {
			return cli.Usagef(help, "--load-command must not be empty")
		}
	}
	most := min(cfg.Clients, cfg.InFlight, cfg.MaxPending) // each process needs one of each
	if len(b.loadCommands) > most {
		return cli.Usagef(help, "--load-command must not be given more often than there are clients or requests "+
			"in flight (%d), got %d", most, len(b.loadCommands))
	}
	cfg.Processes = min(max(cfg.Processes, len(b.loadCommands)), most)
	return nil
}

// loadProcess returns the command of the nth load process. The load hosts take turns.
func (b *benchmark) loadProcess(n int) *exec.Cmd {
	words, attributes := []string{b.Self}, cli.ChildAttributes()
	if len(b.loadCommands) > 0 {
		words = strings.Fields(b.loadCommands[n%len(b.loadCommands)])
		// Without a terminal, a prompt fails at once. In a background process group, it would stop the command.
		attributes.Setpgid, attributes.Setsid = false, true
	}
	cmd := exec.Command(words[0], append(words[1:], "bench", "load-process")...)
	cmd.Env, cmd.Stderr, cmd.SysProcAttr = b.Environ, b.Err, attributes
	return cmd
}

func (b *benchmark) measure(ctx context.Context) (report benchReport, err error) {
	started := 0
	fleet, err := loadgen.Start(b.cfg, func() *exec.Cmd {
		started++
		return b.loadProcess(started - 1)
	})
	if err != nil {
		return report, err
	}
	// The exit status of a failed process explains more than its broken pipe.
	defer func() { err = cmp.Or(fleet.Close(), err) }()
	if b.cfg.Locks > 0 {
		r, err := fleet.Fill(ctx)
		report.add("fill", r)
		if err != nil || ctx.Err() != nil || r.Failed > 0 {
			return report, err
		}
	}
	if b.warmUp > 0 {
		load := b.load
		load.Duration = b.warmUp
		r, err := fleet.Run(ctx, "warm-up", load)
		report.add("warm-up", r)
		if err != nil || ctx.Err() != nil {
			return report, err
		}
	}
	r, err := fleet.Run(ctx, "pairs", b.load)
	report.add("pairs", r)
	if err != nil || ctx.Err() != nil || report.Lost > 0 || !b.searches() {
		return report, err
	}
	err = b.search(ctx, fleet, r, &report)
	return report, err
}

// searches reports whether the user asked for a verdict.
func (b *benchmark) searches() bool { return b.step > 0 && b.load.Operations() > 0 }

// search adds the verdict to report, unless ctx ends first. pairs is the result of b.load.
func (b *benchmark) search(ctx context.Context, fleet *loadgen.Fleet, pairs loadgen.Result, report *benchReport) error {
	verdict, err := loadgen.Search(func(load loadgen.Load) (loadgen.Result, error) {
		if load.Rate == b.load.Rate && load.FastRate == b.load.FastRate {
			return pairs, nil // a short step must not overrule the long measurement
		}
		load.Duration = min(b.step, b.load.Duration)
		name := fmt.Sprint("step-", load.Operations())
		r, err := fleet.Run(ctx, name, load)
		if err == nil {
			fmt.Fprintf(b.Err, "%s: %v\n", name, r)
		}
		if r.Lost > 0 {
			report.Lost, report.stepError = report.Lost+r.Lost, r.FirstError
		}
		return r, cmp.Or(err, ctx.Err())
	})
	if err == nil {
		report.Verdict = &verdict
	} else if !errors.Is(err, ctx.Err()) {
		return err
	}
	return nil
}

// add appends one entry for each tier that the phase used. An idle phase counts as strict.
func (r *benchReport) add(name string, result loadgen.Result) {
	fast := result.Fast
	if fast == nil || result.Offered+result.Held+result.Lost > 0 {
		r.Phases = append(r.Phases, benchPhase{Name: name, Tier: mortise.Strict.String(), Result: result})
	}
	if fast != nil {
		fast.Held = result.Held
		r.Phases = append(r.Phases, benchPhase{Name: name, Tier: mortise.Fast.String(), Result: *fast})
	}
	r.Lost += result.Lost
}

// failure returns the error that determines the exit code.
func (r *benchReport) failure(op string) error {
	incomplete, first := 0, r.stepError
	for _, p := range r.Phases {
		incomplete += p.Failed + p.Dropped
		first = cmp.Or(first, p.FirstError)
	}
	if first != "" {
		first = "; first error: " + cli.SDKText(errors.New(first))
	}
	switch {
	case r.Lost > 0:
		return &cli.Error{Kind: cli.LockLost, Err: fmt.Errorf("%s: %s lost%s", op, cli.Plural(r.Lost, "lock"), first)}
	case incomplete > 0:
		return fmt.Errorf("%s: %s did not complete%s", op, cli.Plural(incomplete, "operation"), first)
	}
	return nil
}

func (b *benchmark) printReport(r benchReport) error {
	t := cli.NewTable("PHASE TIER TIME COMPLETED PER-S ACQUIRE-P50 ACQUIRE-P99 REJECTIONS FAILED DROPPED LOST")
	for _, p := range r.Phases {
		t.Add(p.Name, p.Tier, fmt.Sprintf("%.1fs", p.Seconds), p.Completed, fmt.Sprintf("%.0f", p.PerSecond),
			fmt.Sprintf("%.1fms", p.Acquire.P50), fmt.Sprintf("%.1fms", p.Acquire.P99),
			p.Rejections, p.Failed, p.Dropped, p.Lost)
	}
	last := r.Phases[len(r.Phases)-1]
	summary := fmt.Sprintf("%s held, %.2f cores in the load processes", cli.Plural(last.Held, "lock"), last.ClientCores)
	if r.Elections != nil {
		summary += ", " + cli.Plural(*r.Elections, "election")
	}
	if last.Fairness > 0 {
		summary += fmt.Sprintf(", fairness %.4f", last.Fairness)
	}
	switch {
	case r.Verdict != nil:
		steps := cli.NewTable("OPERATIONS-PER-S STRICT-P99 FAST-P99 CLIENT-LAG-P99 INCOMPLETE LOST PASSED")
		for _, s := range r.Verdict.Steps {
			steps.Add(s.Operations, fmt.Sprintf("%.1fms", s.StrictP99MS), fmt.Sprintf("%.1fms", s.FastP99MS),
				fmt.Sprintf("%.1fms", s.LagP99MS), s.Incomplete, s.Lost, s.Passed)
		}
		return b.Print(r, t, summary, steps, r.Verdict)
	case b.searches():
		return b.Print(r, t, summary, "No verdict: the run was interrupted, or did not acquire and keep all its locks.")
	}
	return b.Print(r, t, summary)
}

// electionsBetween sums the growth of the Raft terms of the shards that exist in both statuses.
func electionsBetween(before, after *placementv1.ClusterStatusResponse) uint64 {
	terms := func(st *placementv1.ClusterStatusResponse) map[uint32]uint64 {
		highest := map[uint32]uint64{}
		for _, n := range st.Nodes {
			for _, r := range n.Replicas {
				highest[r.Shard] = max(highest[r.Shard], r.Term)
			}
		}
		return highest
	}
	var elections uint64
	final := terms(after)
	for id, term := range terms(before) {
		elections += max(final[id], term) - term
	}
	return elections
}
