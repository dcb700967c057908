package main

import (
	"bufio"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"github.com/mortise-lock/mortise/ops/internal/loadgen"
)

const (
	// sdkWorkers is the size of the closed loop that measures throughput. One worker measures latency.
	sdkWorkers = 64
	// leadIn is the unmeasured load before each sample, in which a client replaces the threads and connections that it
	// closed while the others had their turns.
	leadIn = 300 * time.Millisecond
	// programTimeout is the time by which a load program may be late before it is killed.
	programTimeout = time.Minute
)

// A language has a load program in the directory sdks. README.md describes the interface of these programs.
type language struct {
	name   string
	warmUp time.Duration // until the JIT compiler, if there is one, has finished
}

var (
	java       = language{"Java", 30 * time.Second}
	python     = language{"Python", 2 * time.Second}
	typeScript = language{"TypeScript", 8 * time.Second}
)

// id names the language's row and directories.
func (l language) id() string { return strings.ToLower(l.name) }

func (l language) script() string { return filepath.Join("ops", "bench", "sdks", l.id(), "run.sh") }

func (l language) cacheDir() (string, error) {
	return filepath.Abs(filepath.Join(".cache", "bench-sdks", l.id()))
}

// install builds the checkout's SDK, and downloads the other clients unless they are cached.
func (l language) install(ctx context.Context) error {
	dir, err := l.cacheDir()
	if err == nil {
		_, err = output(exec.CommandContext(ctx, l.script(), "install", dir))
	}
	return err
}

// clientSystems maps the clients of the load programs to their servers.
var clientSystems = map[string]*system{
	"mortise": mortiseHTTP, "mortise-asyncio": mortiseHTTP, "etcd": etcd, "zookeeper": zooKeeper,
}

// sdkRow compares the given clients of a language's load program. A program has one client, whose random choice of a
// server would affect all its samples, so the route is fixed.
func sdkRow(l language, clients ...string) row {
	r := row{
		name: l.id(), title: l.name + " clients", variable: "workers", optional: true,
		columns: []metric{throughput, p50, p99, clientCPUPerPair, cpuPerPair},
	}
	for _, client := range clients {
		r.trials = append(r.trials, sweep([]*system{clientSystems[client]}, []int{1, sdkWorkers}, func(t *trial) {
			t.language, t.client, t.load.Workers, t.route = l, client, t.x, toFollower
		})...)
	}
	return r
}

// ofSDKs reports whether the row runs a language's load program.
func (r row) ofSDKs() bool { return r.trials[0].client != "" }

// prepareProgram starts the load program of a setup, and warms it up with both loads.
func (r *runner) prepareProgram(ctx context.Context, s setup, endpoints []string) error {
	dir, err := s.language.cacheDir()
	if err != nil {
		return err
	}
	p, err := startProgram(exec.CommandContext(ctx, s.language.script(), dir, s.client, strings.Join(endpoints, ",")))
	if err != nil {
		return err
	}
	r.drivers[s] = p
	if _, err := p.Run(ctx, "warm-up", loadgen.Load{Workers: sdkWorkers, Duration: s.language.warmUp}); err != nil {
		return err
	}
	_, err = p.Run(ctx, "warm-up", loadgen.Load{Workers: 1, Duration: s.language.warmUp / 6})
	return err
}

// A program is a running load program with one client.
type program struct {
	cmd     *exec.Cmd
	stdin   io.WriteCloser
	stdout  *bufio.Reader
	library string // the name and version of its client
}

// startProgram returns once the program is ready.
func startProgram(cmd *exec.Cmd) (*program, error) {
	cmd.Stderr, cmd.SysProcAttr = os.Stderr, childAttributes(syscall.SIGKILL)
	stdin, err := cmd.StdinPipe()
	if err != nil {
		return nil, err
	}
	stdout, err := cmd.StdoutPipe()
	if err != nil {
		return nil, err
	}
	if err := cmd.Start(); err != nil {
		return nil, err
	}
	p := &program{cmd: cmd, stdin: stdin, stdout: bufio.NewReader(stdout)}
	defer p.killAfter(programTimeout).Stop()
	line, err := p.stdout.ReadString('\n')
	library, ready := strings.CutPrefix(strings.TrimSpace(line), "ready ")
	if !ready {
		return nil, errors.Join(fmt.Errorf("%v printed %q instead of the ready line", cmd, line), err, p.Close())
	}
	p.library = library
	return p, nil
}

func (p *program) killAfter(d time.Duration) *time.Timer {
	return time.AfterFunc(d, func() { _ = p.cmd.Process.Kill() })
}

// Run applies a closed loop. Only the context of the program's command interrupts it.
func (p *program) Run(_ context.Context, name string, load loadgen.Load) (loadgen.Result, error) {
	defer p.killAfter(load.Duration + programTimeout).Stop()
	var report struct {
		Pairs      int     `json:"pairs"`
		Errors     int     `json:"errors"`
		Seconds    float64 `json:"seconds"`
		CPUSeconds float64 `json:"cpu_seconds"`
		P50        float64 `json:"acquire_p50_ms"`
		P99        float64 `json:"acquire_p99_ms"`
	}
	_, writeErr := fmt.Fprintln(p.stdin, load.Workers, load.Duration.Milliseconds())
	line, readErr := p.stdout.ReadBytes('\n')
	if err := cmp.Or(writeErr, readErr, json.Unmarshal(line, &report)); err != nil {
		return loadgen.Result{}, fmt.Errorf("%v printed %q as the result of its %s: %w", p.cmd, line, name, err)
	}
	return loadgen.Result{
		Counts: loadgen.Counts{Offered: report.Pairs + report.Errors, Completed: report.Pairs, Failed: report.Errors},

		Seconds:     report.Seconds,
		PerSecond:   float64(report.Pairs) / report.Seconds,
		Acquire:     loadgen.Latency{P50: report.P50, P99: report.P99},
		ClientCores: report.CPUSeconds / report.Seconds,
	}, nil
}

func (p *program) Close() error {
	defer p.killAfter(programTimeout).Stop()
	p.stdin.Close()
	return p.cmd.Wait()
}

// sdkSummary compares each client with the etcd client of its language, round by round.
func sdkSummary(all results) string {
	lines := [][]string{{
		"language", "client", "one worker: acquire p50, ms", "pairs/s ÷ etcd",
		fmt.Sprintf("%d workers: pairs/s", sdkWorkers), "pairs/s ÷ etcd", p99.label, clientCPUPerPair.label,
	}}
	for _, r := range rows {
		res := all[r.name]
		overEtcd := func(k key) string {
			peer := key{System: etcd.name, Client: "etcd", X: k.X}
			if k == peer {
				return ""
			}
			return res.series(k, throughput).over(res.series(peer, throughput)).ratio()
		}
		median := func(k key, m metric) string { return number(res.series(k, m).median()) }
		for _, many := range res.keys() {
			if !r.ofSDKs() || many.X != sdkWorkers {
				continue
			}
			one := many
			one.X = 1
			lines = append(lines, []string{
				r.trials[0].language.name, fmt.Sprintf("%s (%s)", many.label(), res.Libraries[many.Client]),
				median(one, p50), overEtcd(one),
				median(many, throughput), overEtcd(many), median(many, p99), median(many, clientCPUPerPair),
			})
		}
	}
	if len(lines) == 1 {
		return ""
	}
	return markdown(lines)
}
