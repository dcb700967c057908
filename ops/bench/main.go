// Command bench compares Mortise with etcd, ZooKeeper, Redis and PostgreSQL. It implements `make bench` and
// `make bench-docs`, and needs Linux. docs/benchmarks.md describes the method.
//
// A row is one table of the comparison, and consists of trials: a system under one load. Each round measures every
// trial once, which yields a sample. A row's samples are saved as one JSON file, and tables and charts are derived from
// those files alone.
//
// The command is a separate module, so that users of the SDK do not inherit the clients of the other systems.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"log"
	"os"
	"os/signal"
	"syscall"
	"time"

	"github.com/mortise-lock/mortise/ops/internal/bench"
)

// options are the settings of a run.
type options struct {
	mortise, dataDir, results string
	rounds, shards            int
	duration, settle, idle    time.Duration
}

func main() {
	log.SetFlags(log.Ltime)
	var o options
	flag.StringVar(&o.mortise, "mortise", "bin/mortise", "the Mortise `binary`")
	flag.StringVar(&o.dataDir, "data-dir", "/var/tmp", "parent `directory` of the servers' data; avoid a tmpfs")
	flag.StringVar(&o.results, "results", ".cache/bench", "`directory` that receives a JSON file for each row")
	flag.IntVar(&o.rounds, "rounds", 3, "rounds of each throughput row; the other rows have one")
	flag.IntVar(&o.shards, "shards", 0, "shards of Mortise, in the rows that do not vary them (default: the server's)")
	flag.DurationVar(&o.duration, "duration", 3*time.Second, "length of a sample under load, except in target")
	flag.DurationVar(&o.idle, "idle", 6700*time.Millisecond, "length of an idle sample; renewals recur every 3.3s")
	flag.DurationVar(&o.settle, "settle", 4*time.Second, "wait before an idle sample")
	names := flag.String("rows", "", "comma-separated `names` of the rows to measure (default: all except target)")
	docs := flag.String("docs", "", "measure nothing; merge the results into the documents in this `directory`")
	loadProcess := flag.String("load-process", "", "internal: run as a load process for this `system`")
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

Starts Mortise and its peers on this machine and measures them in turns. Progress goes to
standard error and tables to standard output. Ctrl-C stops all servers and keeps the finished
rows. ZOOKEEPER_JAR overrides the path of Debian's zookeeper.jar. The target row runs only if
it is named, because it needs about 25 minutes and more than 8 GB of memory.

Rows:
`)
	for _, r := range rows {
		fmt.Fprintf(os.Stderr, "  %-12s %s\n", r.name, r.title)
	}
	fmt.Fprintln(os.Stderr, "\nFlags:")
	flag.PrintDefaults()
}

func (o options) validate() error {
	switch {
	case flag.NArg() > 0:
		return fmt.Errorf("unexpected argument %q; select rows with ROWS or -rows", flag.Arg(0))
	case o.rounds < 1 || o.shards < 0:
		return errors.New("-rounds must be at least 1, and -shards at least 0")
	case o.duration <= 0 || o.idle <= 0 || o.settle < 0:
		return errors.New("-duration and -idle must be positive, and -settle must not be negative")
	}
	return nil
}

func serveLoad(ctx context.Context, name string) error {
	i := systemIndex(name)
	if i < 0 {
		return fmt.Errorf("-load-process: unknown system %q", name)
	}
	return bench.Serve(ctx, os.Stdin, os.Stdout, systems[i].dial)
}
