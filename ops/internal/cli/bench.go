package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"syscall"
	"time"

	"github.com/mortise-lock/mortise/ops/internal/bench"
	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
	mortise "github.com/mortise-lock/mortise/sdk"
	"github.com/spf13/cobra"
)

const benchResultsHelp = `
Progress goes to standard error and the result to standard output, also after Ctrl-C.
All locks are named bench/... and are freed at the end. REJECTIONS counts acquires that
the cluster rejected for load, including those that succeeded on a retry. Elections
are new Raft terms, planned leader transfers included. The exit code is 80 if a strict
lock was lost, and 1 if an operation failed or was dropped.
`

func newBench(a *app) *cobra.Command {
	return group("bench", "Measure a cluster under load", "run", `
		mortise bench fleet --locks 100000           # many clients, at a fixed rate
		mortise bench pairs --workers 64             # as fast as possible`,
		newBenchFleet(a), newBenchPairs(a), newBenchProcess(a))
}

func newBenchFleet(a *app) *cobra.Command {
	b := &benchmark{app: a, cfg: bench.FleetConfig(), load: bench.Load{Duration: 10 * time.Minute}}
	c := &cobra.Command{
		Use:   "fleet",
		Short: "Hold many locks from many clients, and offer a fixed rate of requests",
		Long: example(`
			mortise bench fleet --clients 100 --locks 50000 --rate 500 --duration 1m
			mortise bench fleet --mix                    # 70% of the pairs in the fast tier
			mortise bench fleet -o json`) +
			`Checks whether a cluster can carry a fleet of clients. They first acquire --locks
long-lived locks, then start --rate acquire+release pairs per second on fresh names,
regardless of how fast the cluster responds. Latency counts from the intended start of
each pair. The defaults need several gigabytes of memory and can saturate a cluster.
` + benchResultsHelp + exitCodesHelp(69, 80),
	}
	b.addFlags(c)
	c.Flags().IntVar(&b.load.Rate, "rate", bench.FleetRate, "strict pairs per second; 0 only holds the locks")
	c.Flags().IntVar(&b.load.FastRate, "fast-rate", 0, "additional pairs per second in the fast tier")
	mix := c.Flags().Bool("mix", false, "add 7 fast pairs for every 3 strict ones: 18,000 operations/s by default")
	c.MarkFlagsMutuallyExclusive("mix", "fast-rate")
	c.Flags().IntVar(&b.cfg.MaxPending, "max-pending", b.cfg.MaxPending,
		"pairs in flight per tier at which new ones are dropped")
	c.RunE = func(cmd *cobra.Command, _ []string) error {
		if *mix {
			b.load.FastRate = bench.MixFastRate(b.load.Rate)
		}
		return b.run(cmd, flagAtLeast("rate", b.load.Rate, 0), flagAtLeast("fast-rate", b.load.FastRate, 0),
			flagAtLeast("max-pending", b.cfg.MaxPending, 1))
	}
	return c
}

func newBenchPairs(a *app) *cobra.Command {
	b := &benchmark{app: a, cfg: bench.FleetConfig(), load: bench.Load{Duration: 10 * time.Second}}
	b.cfg.Processes, b.cfg.Clients, b.cfg.Locks, b.cfg.InFlight = 1, 8, 0, 512
	c := &cobra.Command{
		Use:   "pairs",
		Short: "Acquire and release locks as fast as the cluster responds",
		Long: example(`
			mortise bench pairs --clients 1 --workers 1  # latency of a single caller
			mortise bench pairs --workers 16 --names 0   # one contended lock
			mortise bench pairs --workers 64 --tier fast`) +
			`Measures throughput. Each worker starts an acquire+release pair when its previous pair
has finished. Fairness is Jain's index of the pairs per worker; 1 is perfectly even.
` + benchResultsHelp + exitCodesHelp(69, 80),
	}
	b.addFlags(c)
	c.Flags().IntVar(&b.load.Workers, "workers", 256, "concurrent callers, spread over the clients")
	c.Flags().IntVar(&b.load.Names, "names", 1000, "private names per worker; with 0, all contend for one name")
	c.Flags().DurationVar(&b.warmUp, "warm-up", 2*time.Second, "length of the load before the measurement")
	var tier tierFlag
	tier.add(c)
	c.RunE = func(cmd *cobra.Command, _ []string) error {
		b.load.Tier = tier.Tier
		return b.run(cmd, flagAtLeast("workers", b.load.Workers, 1), flagAtLeast("names", b.load.Names, 0),
			flagAtLeast("warm-up", b.warmUp, 0))
	}
	return c
}

// newBenchProcess is the entry point of the load processes that the other bench commands start.
func newBenchProcess(a *app) *cobra.Command {
	return &cobra.Command{
		Use:    "load-process",
		Hidden: true,
		Args:   exactArgs(0, "no arguments"),
		RunE: func(cmd *cobra.Command, _ []string) error {
			signal.Ignore(syscall.SIGPIPE) // the sessions must be closed even if the parent was killed
			ctx, release := a.interruptible(cmd.Context())
			defer release()
			if err := bench.Serve(ctx, a.In, a.Out, nil); err != nil {
				return &Error{Kind: Failed, Err: fmt.Errorf("load process: %w", err)}
			}
			return nil
		},
	}
}

// benchmark is one invocation of a bench command.
type benchmark struct {
	*app
	cfg    bench.Config
	load   bench.Load
	warmUp time.Duration
}

// benchReport is the documented JSON of a bench command.
type benchReport struct {
	Phases []benchPhase `json:"phases"`
	// Lost counts only strict locks.
	Lost int `json:"lost"`
	// Elections is null if the cluster's status was unavailable after the run.
	Elections *uint64 `json:"elections"`
}

type benchPhase struct {
	Name string `json:"name"`
	Tier string `json:"tier"`
	bench.Result
}

func (b *benchmark) addFlags(c *cobra.Command) {
	c.Args = exactArgs(0, "no arguments")
	f, cfg := b.outputFlags(c).Flags(), &b.cfg
	f.Lookup("request-timeout").Usage = "deadline of one acquire+release pair"
	f.IntVar(&cfg.Clients, "clients", cfg.Clients, "SDK clients, each with its own connection")
	f.IntVar(&cfg.Sessions, "sessions", cfg.Sessions, "sessions of each client")
	f.IntVar(&cfg.Processes, "processes", cfg.Processes, "load processes to spread the clients over")
	f.IntVar(&cfg.Locks, "locks", cfg.Locks, "long-lived locks to acquire first")
	f.IntVar(&cfg.InFlight, "in-flight", cfg.InFlight, "concurrent acquires of long-lived locks")
	f.IntVar(&cfg.NameBytes, "name-bytes", cfg.NameBytes, "length of each lock name")
	f.DurationVar(&cfg.TTL, "ttl", cfg.TTL, "TTL of the sessions")
	f.DurationVar(&b.load.Duration, "duration", b.load.Duration, "length of the measurement")
	f.StringVar(&cfg.ProfileDir, "profile-dir", "", "write CPU and heap profiles of the load processes here")
}

func flagAtLeast[T int | time.Duration](name string, value, low T) error {
	if value < low {
		return fmt.Errorf("--%s must be at least %v, got %v", name, low, value)
	}
	return nil
}

func flagBetween[T int | time.Duration](name string, value, low, high T) error {
	if value < low || value > high {
		return fmt.Errorf("--%s must be %v to %v, got %v", name, low, high, value)
	}
	return nil
}

// configure validates the flags of addFlags and completes b.cfg.
func (b *benchmark) configure() error {
	cfg := &b.cfg
	if err := cmp.Or(
		flagAtLeast("clients", cfg.Clients, 1),
		flagAtLeast("sessions", cfg.Sessions, 1),
		flagBetween("processes", cfg.Processes, 1, 256),
		flagAtLeast("locks", cfg.Locks, 0),
		flagAtLeast("in-flight", cfg.InFlight, 1),
		flagBetween("name-bytes", cfg.NameBytes, bench.MinNameBytes, mortise.MaxNameBytes),
		flagBetween("ttl", cfg.TTL, mortise.MinSessionTTL, mortise.MaxSessionTTL),
		flagAtLeast("duration", b.load.Duration, time.Millisecond),
	); err != nil {
		return err
	}
	cfg.Endpoints, cfg.Timeout, cfg.Progress = b.endpoints, b.timeout, b.Err
	cfg.Processes = min(cfg.Processes, cfg.Clients, cfg.InFlight, cfg.MaxPending) // each process needs one of each
	if cfg.ProfileDir != "" {
		if err := os.MkdirAll(cfg.ProfileDir, 0o755); err != nil {
			return fmt.Errorf("--profile-dir must be a writable directory: %w", err)
		}
	}
	return nil
}

// run executes the command. flagErrors are the results of validating the command's own flags.
func (b *benchmark) run(cmd *cobra.Command, flagErrors ...error) error {
	if err := cmp.Or(append(flagErrors, b.configure())...); err != nil {
		return usagef(cmd.CommandPath()+" --help", "%w", err)
	}
	client, err := b.sdkConfig()
	if err != nil {
		return err
	}
	b.cfg.TLSFiles, b.cfg.Token = client.TLSFiles, b.bearerToken()
	op := "bench " + cmd.Name()
	b.timeout = max(b.timeout, 10*time.Second) // a short deadline for pairs must not fail the status requests
	before, err := b.clusterStatus(cmd.Context(), op)
	if err != nil {
		return err
	}
	ctx, release := b.interruptible(cmd.Context())
	report, err := b.measure(ctx)
	interrupted := release()
	if err != nil {
		return &Error{Kind: Failed, Err: fmt.Errorf("%s: %w", op, err)}
	}
	if after, err := b.clusterStatus(cmd.Context(), op); err != nil {
		b.logf("elections were not counted: %v", err)
	} else {
		report.Elections = new(electionsBetween(before, after))
	}
	if err := b.printReport(report); err != nil {
		return &Error{Kind: Failed, Err: err}
	}
	if interrupted != 0 {
		return &Error{Kind: Interrupted, Code: interrupted, Err: errors.New(op + ": interrupted")}
	}
	return report.verdict(op)
}

func (b *benchmark) measure(ctx context.Context) (report benchReport, err error) {
	fleet, err := bench.Start(b.cfg, func() *exec.Cmd {
		cmd := exec.Command(b.Self, "bench", "load-process")
		cmd.Env, cmd.Stderr, cmd.SysProcAttr = b.Environ, b.Err, childAttributes()
		return cmd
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
	return report, err
}

// add appends one entry for each tier that the phase used. An idle phase counts as strict.
func (r *benchReport) add(name string, result bench.Result) {
	fast := result.Fast
	result.Fast = nil
	if fast == nil || result.Offered+result.Held+result.Lost > 0 {
		r.Phases = append(r.Phases, benchPhase{name, mortise.Strict.String(), result})
	}
	if fast != nil {
		fast.Held = result.Held
		r.Phases = append(r.Phases, benchPhase{name, mortise.Fast.String(), *fast})
	}
	r.Lost += result.Lost
}

func (r *benchReport) verdict(op string) error {
	incomplete, first := 0, ""
	for _, p := range r.Phases {
		incomplete += p.Failed + p.Dropped
		first = cmp.Or(first, p.FirstError)
	}
	if first != "" {
		first = "; first error: " + sdkText(errors.New(first))
	}
	switch {
	case r.Lost > 0:
		return &Error{Kind: LockLost, Err: fmt.Errorf("%s: %s lost%s", op, plural(r.Lost, "lock"), first)}
	case incomplete > 0:
		err := fmt.Errorf("%s: %s did not complete%s", op, plural(incomplete, "operation"), first)
		return &Error{Kind: Failed, Err: err}
	}
	return nil
}

func (b *benchmark) printReport(r benchReport) error {
	var rows [][]string
	for _, p := range r.Phases {
		rows = append(rows, []string{
			p.Name, p.Tier, fmt.Sprintf("%.1fs", p.Seconds), fmt.Sprint(p.Completed), fmt.Sprintf("%.0f", p.PerSecond),
			fmt.Sprintf("%.1fms", p.Acquire.P50), fmt.Sprintf("%.1fms", p.Acquire.P99),
			fmt.Sprint(p.Rejections), fmt.Sprint(p.Failed), fmt.Sprint(p.Dropped), fmt.Sprint(p.Lost),
		})
	}
	err := b.print(r, "PHASE TIER TIME COMPLETED PER-S ACQUIRE-P50 ACQUIRE-P99 REJECTIONS FAILED DROPPED LOST", rows)
	if err != nil || b.output == "json" {
		return err
	}
	last := r.Phases[len(r.Phases)-1]
	summary := fmt.Sprintf("%s held, %.2f cores in the load processes", plural(last.Held, "lock"), last.ClientCores)
	if r.Elections != nil {
		summary += ", " + plural(int(*r.Elections), "election")
	}
	if last.Fairness > 0 {
		summary += fmt.Sprintf(", fairness %.4f", last.Fairness)
	}
	_, err = fmt.Fprintf(b.Out, "\n%s\n", summary)
	return err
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
