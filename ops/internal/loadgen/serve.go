package loadgen

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"runtime"
	"runtime/pprof"
	"time"

	"github.com/HdrHistogram/hdrhistogram-go"
	"github.com/mortise-lock/mortise/ops/internal/gctuner"
)

// reportInterval is how long a load process waits for the phase to finish before it sends an interim report.
const reportInterval = time.Second

// assignment is the first message to a load process.
type assignment struct {
	Config
	Run   string // random; keeps the names of concurrent runs apart
	Index int    // of this process, from 0
}

// share returns this process's part of a total. The shares of all processes add up to the total.
func (a assignment) share(total int) int { return (total + a.Processes - 1 - a.Index) / a.Processes }

type phase struct {
	Name string
	Fill bool
	Load Load
}

// request asks for a report, optionally after starting a phase or interrupting the current one.
type request struct {
	Start *phase
	Stop  bool
}

type report struct {
	// Measurements since the previous report.
	Tiers [numTiers]tierReport
	CPU   time.Duration
	Stall time.Duration
	Lag   *hdrhistogram.Snapshot

	// Current state.
	Held    int
	Elapsed time.Duration // since the start of the phase; constant after its last operation
	Done    bool
}

type tierReport struct {
	Counts           Counts
	Acquire, Release *hdrhistogram.Snapshot
	PerWorker        []int
}

// Serve runs one load process of a Fleet. It closes its sessions and returns when its input ends, or at the
// first request after ctx is done. If dial is nil, Config.HTTP selects the clients.
func Serve(ctx context.Context, in io.Reader, out io.Writer, dial Dialer) error {
	requests, reports := json.NewDecoder(in), json.NewEncoder(out)
	var a assignment
	if err := requests.Decode(&a); err != nil {
		return fmt.Errorf("reading the configuration: %w", err)
	}
	gctuner.Start()
	g := &generator{assignment: a, tallies: newTallies()}
	defer g.close()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	go g.measureStalls(ctx)
	if err := g.connect(ctx, dial); err != nil {
		return err
	}
	for {
		if err := servePhase(ctx, g, requests, reports); errors.Is(err, io.EOF) {
			return nil
		} else if err != nil {
			return err
		}
	}
}

// servePhase answers requests up to and including the first report with Done set.
func servePhase(ctx context.Context, g *generator, requests *json.Decoder, reports *json.Encoder) error {
	var req request
	if err := requests.Decode(&req); err != nil {
		return err
	}
	ph := req.Start
	if ph == nil { // other processes are still running the previous phase
		return reports.Encode(g.report(true))
	}
	phaseCtx, stop := context.WithCancel(ctx)
	defer stop()
	result := make(chan error, 1)
	g.resetClocks()
	go func() {
		name := fmt.Sprintf("load%d-%s", g.Index, ph.Name)
		result <- profile(g.ProfileDir, name, func() { g.run(phaseCtx, *ph) })
	}()
	for {
		select {
		case err := <-result:
			if err := errors.Join(err, ctx.Err()); err != nil {
				return err
			}
			return reports.Encode(g.report(true))
		case <-time.After(reportInterval):
		}
		g.sampleHeld()
		if err := reports.Encode(g.report(false)); err != nil {
			return err
		}
		if err := requests.Decode(&req); err != nil {
			return err
		}
		if req.Stop {
			stop()
		}
	}
}

// profile calls fn. If dir is not empty, it writes a CPU profile of the call and a heap profile after it.
func profile(dir, name string, fn func()) error {
	if dir == "" {
		fn()
		return nil
	}
	cpu, err := os.Create(filepath.Join(dir, name+".cpu.pprof"))
	if err != nil {
		return err
	}
	if err := pprof.StartCPUProfile(cpu); err != nil {
		return errors.Join(err, cpu.Close())
	}
	fn()
	pprof.StopCPUProfile()
	if err := cpu.Close(); err != nil {
		return err
	}
	heap, err := os.Create(filepath.Join(dir, name+".heap.pprof"))
	if err != nil {
		return err
	}
	runtime.GC() // a heap profile describes the last completed collection
	return errors.Join(pprof.WriteHeapProfile(heap), heap.Close())
}
