package loadgen

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os/exec"
	"sync"
	"time"
)

const (
	progressInterval = 5 * time.Second
	// processTimeout is the time after which an unresponsive load process is killed.
	processTimeout = 2 * time.Minute
)

// Fleet controls a set of load processes. It runs one phase at a time and is not safe for concurrent use.
type Fleet struct {
	progress  io.Writer
	processes []*process
}

type process struct {
	cmd    *exec.Cmd
	stdin  io.WriteCloser
	stdout *json.Decoder
}

// Start launches the load processes. Each call of command must return a new command that runs Serve on its standard
// input and output. Unless Start fails, the caller must call Close.
func Start(cfg Config, command func() *exec.Cmd) (*Fleet, error) {
	f := &Fleet{progress: cfg.Progress}
	run := rand.Text()[:6]
	for i := range cfg.Processes {
		cmd := command()
		if err := f.launch(cmd, assignment{Config: cfg, Run: run, Index: i}); err != nil {
			return nil, errors.Join(fmt.Errorf("starting load process %d (%v): %w", i, cmd, err), f.Close())
		}
	}
	return f, nil
}

func (f *Fleet) launch(cmd *exec.Cmd, a assignment) error {
	stdin, err := cmd.StdinPipe()
	if err != nil {
		return err
	}
	stdout, err := cmd.StdoutPipe()
	if err != nil {
		return err
	}
	if err := cmd.Start(); err != nil {
		return err
	}
	f.processes = append(f.processes, &process{cmd: cmd, stdin: stdin, stdout: json.NewDecoder(stdout)})
	return json.NewEncoder(stdin).Encode(a)
}

// Fill acquires Config.Locks locks, which stay held until Close. A load process stops filling at its first failed
// acquire. Cancellation and errors are as for Run.
func (f *Fleet) Fill(ctx context.Context) (Result, error) {
	return f.runPhase(ctx, phase{Name: "fill", Fill: true})
}

// Run applies a load; name labels its progress lines and profiles. If ctx ends first, Run returns the partial result.
// An error means that a load process failed. Failures of the cluster are counted in the result instead.
func (f *Fleet) Run(ctx context.Context, name string, load Load) (Result, error) {
	return f.runPhase(ctx, phase{Name: name, Load: load})
}

func (f *Fleet) runPhase(ctx context.Context, ph phase) (Result, error) {
	total, recent := newTallies(), newTallies()
	var lastProgress time.Duration
	for req := (request{Start: &ph}); ; req = (request{Stop: ctx.Err() != nil}) {
		reports := make([]report, len(f.processes))
		err := f.each(func(i int, p *process) error {
			if err := json.NewEncoder(p.stdin).Encode(req); err != nil {
				return err
			}
			return p.stdout.Decode(&reports[i])
		})
		if err != nil {
			return Result{}, err
		}
		var elapsed time.Duration
		held, done := 0, true
		for _, r := range reports {
			total.merge(r)
			recent.merge(r)
			elapsed = max(elapsed, r.Elapsed)
			held += r.Held
			done = done && r.Done
		}
		if done {
			return total.result(elapsed, held), nil
		}
		if interval := elapsed - lastProgress; f.progress != nil && interval >= progressInterval {
			fmt.Fprintf(f.progress, "%s %v: %v\n", ph.Name, elapsed.Round(time.Second), recent.result(interval, held))
			recent, lastProgress = newTallies(), elapsed
		}
	}
}

// Close ends all sessions, which frees their locks, and waits for the load processes to exit.
func (f *Fleet) Close() error {
	err := f.each(func(_ int, p *process) error {
		p.stdin.Close()
		return p.cmd.Wait()
	})
	f.processes = nil
	return err
}

// each calls fn concurrently for all processes and returns the first error.
func (f *Fleet) each(fn func(int, *process) error) error {
	errs := make([]error, len(f.processes))
	var wg sync.WaitGroup
	for i, p := range f.processes {
		wg.Go(func() {
			watchdog := time.AfterFunc(processTimeout, func() { _ = p.cmd.Process.Kill() })
			defer watchdog.Stop()
			if err := fn(i, p); err != nil {
				errs[i] = fmt.Errorf("load process %d (%v) failed: %w", i, p.cmd, err)
			}
		})
	}
	wg.Wait()
	return cmp.Or(errs...)
}
