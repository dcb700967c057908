// Command bench compares Mortise with etcd, ZooKeeper, Redis, PostgreSQL and other builds of Mortise, and measures how
// Mortise scales with the number of nodes. The comparison also includes the floor, a minimal replicated server that
// shows what gRPC and the syncs alone cost. The command implements `make bench` and `make bench-docs`, and needs Linux.
// README.md describes the method.
//
// A row is one table of the comparison, and consists of trials. A trial is one system under one load. Each round
// measures every trial once, which yields a sample. A row's samples are saved as one JSON file, and tables and charts
// are derived from those files alone.
//
// The command is a separate module, so that users of the SDK do not inherit the clients of the other systems.
package main

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"log"
	"os"
	"os/signal"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/mortise-lock/mortise/ops/internal/loadgen"
)

// options are the settings of a run.
type options struct {
	mortise, dataDir, results        string
	baselines                        []string
	copies                           map[string]string // of the compared binaries, by build; not a flag
	rounds, shards, targetPercent    int
	duration, timeline, settle, idle time.Duration
	onlyMortise                      bool
	cpuLimit                         float64
	nodes                            int // of a setup; not a flag
}

func main() {
	log.SetFlags(log.Ltime)
	var o options
	flag.StringVar(&o.mortise, "mortise", "bin/mortise", "the Mortise `binary`")
	flag.Func("baseline", "compare with these comma-separated Mortise `binaries` instead of the peers;\n"+
		"all ratios are to the first binary", func(list string) error {
		o.baselines = strings.Split(list, ",")
		return nil
	})
	flag.StringVar(&o.dataDir, "data-dir", "/var/tmp", "parent `directory` of the servers' data; avoid a tmpfs")
	flag.StringVar(&o.results, "results", ".cache/bench", "`directory` that receives each row's JSON file and chart")
	flag.IntVar(&o.rounds, "rounds", 0,
		"rounds of the rows that have several (default 16; 3 in connections and nodes;\n"+
			"20 in the other closed loops with -baseline)")
	flag.IntVar(&o.shards, "shards", 0, "shards of Mortise, in the rows that do not vary them (default: the server's)")
	flag.DurationVar(&o.duration, "duration", 0,
		"length of a sample under load (default 1s; 3s in latency, 5s in rate, skew and grow,\n"+
			"10s in connections and nodes, 20s in target; 4s in the other closed loops with -baseline)")
	flag.IntVar(&o.targetPercent, "target-percent", 100, "omit the steps of target above this `percentage`")
	flag.DurationVar(&o.timeline, "timeline", 150*time.Second, "time under load of each cluster in skew and grow")
	flag.Float64Var(&o.cpuLimit, "cpu-limit", 0.11, "`cores` of each node in the rows of ROWS=scale")
	flag.DurationVar(&o.idle, "idle", 6700*time.Millisecond, "length of an idle sample; renewals recur every 3.3s")
	flag.DurationVar(&o.settle, "settle", 4*time.Second, "wait before an idle sample")
	names := flag.String("rows", "", "comma-separated `names` of the rows to measure (default: those without *)")
	docs := flag.String("docs", "", "measure nothing; publish the results in the documents in this `directory`")
	loadProcess := flag.String("load-process", "", "internal: run as a load process for this `system`")
	floorServer := flag.String("floor-server", "", "internal: serve the floor; the `addresses` of it and its followers")
	flag.BoolVar(&o.onlyMortise, "only-mortise", false, "omit the other systems and the floor")
	flag.Usage = usage
	flag.Parse()
	selected, err := selectRows(*names)
	if err = errors.Join(err, o.validate()); err != nil {
		fmt.Fprintln(os.Stderr, "bench:", err)
		os.Exit(2)
	}

	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM, syscall.SIGHUP)
	context.AfterFunc(ctx, stop) // a second signal exits immediately
	switch {
	case *loadProcess != "":
		err = serveLoad(ctx, *loadProcess)
	case *floorServer != "":
		addrs := strings.Split(*floorServer, ",")
		err = serveFloor(ctx, addrs[0], addrs[1:])
	case *docs != "":
		err = updateDocs(*docs, o.results)
	default:
		err = run(ctx, o, selected)
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "bench:", err)
		os.Exit(1)
	}
}

func usage() {
	fmt.Fprint(os.Stderr, `Usage: make bench [ROWS=NAME,...] [ARGS='FLAGS']

Starts Mortise and its peers on this machine and measures them in turns. With -baseline, it
measures builds of Mortise instead, and runs their closed loops at the same time. Progress
goes to standard error and tables to standard output. Ctrl-C stops all servers and keeps the
finished rows. ZOOKEEPER_JAR overrides the path of Debian's zookeeper.jar.

Rows with * run only if they are named, or with ROWS=all, which selects the published rows:
all except locks, skew, grow and the http rows.
target needs several GB of memory, and the row of an SDK needs its language's tools.
ROWS=scale selects nodes, skew and grow, which need about 13 minutes, root and the cgroup CPU
controller.

Rows:
`)
	for _, r := range rows {
		if r.optional {
			r.name += " *"
		}
		fmt.Fprintf(os.Stderr, "  %-16s %s\n", r.name, r.title)
	}
	fmt.Fprintln(os.Stderr, "\nFlags:")
	flag.PrintDefaults()
}

func (o options) validate() error {
	switch {
	case flag.NArg() > 0:
		return fmt.Errorf("unexpected argument %q; select rows with ROWS or -rows", flag.Arg(0))
	case o.rounds < 0 || o.shards < 0 || o.duration < 0 || o.settle < 0:
		return errors.New("-rounds, -shards, -duration and -settle must not be negative")
	case o.idle <= 0 || o.timeline <= 0:
		return errors.New("-idle and -timeline must be positive")
	case o.targetPercent < targetSteps[0]:
		return fmt.Errorf("-target-percent must be at least %d", targetSteps[0])
	case o.cpuLimit < 0.01:
		return errors.New("-cpu-limit must be at least 0.01")
	}
	for i, path := range o.baselines {
		// The path of a further binary is the name of its build.
		if path == "" || i > 0 && (path == baseline || path == control || slices.Contains(o.baselines[1:i], path)) {
			return fmt.Errorf("-baseline: %q is empty, repeated or the name of a build; use another path", path)
		}
	}
	return nil
}

// of returns the options for the servers and clients of a setup.
func (o options) of(s setup) options {
	o.mortise = o.binary(s.build)
	o.shards, o.nodes = cmp.Or(s.shards, o.shards), s.nodes
	return o
}

func serveLoad(ctx context.Context, name string) error {
	i := systemIndex(name)
	if i < 0 {
		return fmt.Errorf("-load-process: unknown system %q", name)
	}
	return loadgen.Serve(ctx, os.Stdin, os.Stdout, systems[i].dial)
}
