//go:build unix

package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"time"
)

type suite struct {
	name       string
	background bool
	exclusive  bool // no other suite runs at the same time
}

// A result is the outcome of a suite, and the time that the suite took.
type result struct {
	outcome outcome
	took    time.Duration
}

type runner struct {
	script  string                 // runs the suite that its argument names
	dir     string                 // for logs, results and failures
	version func() (string, error) // identifies the code under test

	machine sync.RWMutex // held by each running suite: for writing if the suite is exclusive, and otherwise for reading

	mu  sync.Mutex
	out io.Writer
}

func (r *runner) printf(format string, args ...any) {
	r.mu.Lock()
	defer r.mu.Unlock()
	fmt.Fprintf(r.out, format, args...)
}

// inLanes calls f concurrently with the foreground suites and with the background suites.
func inLanes(suites []suite, f func([]suite) error) error {
	lanes := map[bool][]suite{}
	for _, s := range suites {
		lanes[s.background] = append(lanes[s.background], s)
	}
	background := make(chan error)
	go func() { background <- f(lanes[true]) }()
	return errors.Join(f(lanes[false]), <-background)
}

// run runs a suite, a second time if the first run is inconclusive, and saves a failure. The log is in logDir.
func (r *runner) run(ctx context.Context, s suite, version, logDir string) (result, error) {
	machine := r.machine.RLocker()
	if s.exclusive {
		machine = &r.machine
	}
	machine.Lock()
	defer machine.Unlock()
	if ctx.Err() != nil {
		return result{outcome: interrupted}, nil
	}

	log, start := filepath.Join(logDir, s.name+".log"), time.Now()
	r.printf("%s %s: started\n", start.Format(time.TimeOnly), s.name)
	rep, out, err := r.attempt(ctx, s, log)
	if out == inconclusive {
		r.printf("%s%s: starved by other processes; running it again\n", rep.details(2000), s.name)
		rep, out, err = r.attempt(ctx, s, log)
	}
	if err != nil {
		return result{}, fmt.Errorf("running %s: %w", s.name, err)
	}
	if out == inconclusive {
		out = failed
	}
	res := result{out, time.Since(start).Round(time.Second)}
	r.printf("%s %s: %s after %v\n", time.Now().Format(time.TimeOnly), s.name, out, res.took)
	if out == failed {
		err = r.saveFailure(s, version, rep, log)
	}
	return res, err
}

// attempt runs a suite once.
func (r *runner) attempt(ctx context.Context, s suite, logPath string) (*report, outcome, error) {
	log, err := os.Create(logPath)
	if err != nil {
		return nil, "", err
	}
	defer log.Close()

	args := []string{r.script, s.name}
	if s.background {
		args = append(idlePriority(), args...)
	}
	cmd := exec.CommandContext(ctx, args[0], args[1:]...)
	// With CI=true the script would fail for an inconclusive test. The variables of make would pass the arguments of
	// this run to the suite. A cached result would hide a flaky test.
	cmd.Env = append(os.Environ(), "CI=", "MAKEFLAGS=", "MAKELEVEL=", "GOFLAGS="+os.Getenv("GOFLAGS")+" -count=1")
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGTERM) }
	cmd.WaitDelay = 10 * time.Second // for a process that outlives the script and keeps its output open
	reader, writer := io.Pipe()
	cmd.Stdout, cmd.Stderr = writer, writer
	exited := make(chan error, 1)
	go func() {
		exited <- cmd.Run()
		writer.Close()
	}()

	var rep report
	var logErr error
	var failedBeforeInterruption bool // later failures may be caused by the signal
	for lines := bufio.NewReader(reader); ; {
		line, err := lines.ReadString('\n')
		if _, err := log.WriteString(rep.add(line)); err != nil {
			logErr = err
		}
		if ctx.Err() == nil {
			failedBeforeInterruption = rep.failed > 0
		}
		if err != nil {
			break
		}
	}
	err = <-exited
	if ctx.Err() != nil && !failedBeforeInterruption {
		return &rep, interrupted, logErr
	}
	if _, ran := errors.AsType[*exec.ExitError](err); err != nil && !ran && ctx.Err() == nil {
		return nil, "", err
	}
	return &rep, rep.outcome(err == nil), logErr
}

// idlePriority returns the prefix of a command that must not delay other processes.
func idlePriority() []string {
	if _, err := exec.LookPath("chrt"); err == nil {
		return []string{"chrt", "--idle", "0"}
	}
	return []string{"nice", "-n", "19"}
}

// saveFailure prints the failure of a suite, and saves the suite's log below the commands that replay the failure.
func (r *runner) saveFailure(s suite, version string, rep *report, log string) error {
	commands := rep.replays()
	if len(commands) == 0 {
		commands = []string{"make test-suite SUITE=" + s.name}
	}
	header := fmt.Sprintf("%s failed on %s\nreplay: %s\n", s.name, version, strings.Join(commands, "\nreplay: "))
	r.printf("%s%s", rep.details(4000), header)

	text, err := os.ReadFile(log)
	if err != nil {
		return err
	}
	dir := filepath.Join(r.dir, "failures")
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return err
	}
	file, err := os.CreateTemp(dir, version+"-"+s.name+"-*.log")
	if err != nil {
		return err
	}
	_, err = fmt.Fprintf(file, "%s\n%s", header, text)
	return errors.Join(err, file.Chmod(0o644), file.Close())
}

// openFailures returns an error that lists the saved failures whose names match the pattern, if there are any.
func (r *runner) openFailures(pattern string) error {
	files, err := filepath.Glob(filepath.Join(r.dir, "failures", pattern))
	if err != nil || len(files) == 0 {
		return err
	}
	return fmt.Errorf("these failures are open; delete each file when its cause is removed:\n  %s",
		strings.Join(files, "\n  "))
}
