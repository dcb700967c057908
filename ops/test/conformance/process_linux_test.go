//go:build system

package conformance

import (
	"cmp"
	"encoding/json"
	"flag"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/ops/test/cluster"
	"github.com/mortise-lock/mortise/ops/test/history"
	"github.com/mortise-lock/mortise/ops/test/machine"
	"golang.org/x/sys/unix"
)

// stepTimeout bounds each wait for an event that must occur.
const stepTimeout = 40 * time.Second

// ttl is the TTL of the clients of TestConformance and TestSuspension. The default outlasts a stall of a few seconds.
var ttl time.Duration

func init() {
	flag.DurationVar(&ttl, "ttl", 12*time.Second, "the TTL in TestConformance and TestSuspension; P12 holds from 10s")
}

// now reads the history's clock. CLOCK_MONOTONIC is shared by all processes on the machine.
func now() history.Time {
	var ts unix.Timespec
	unix.ClockGettime(unix.CLOCK_MONOTONIC, &ts)
	return history.Time(ts.Nano())
}

// command and event are the messages of the driver protocol.
type command struct {
	ID        uint64 `json:"id"`
	Op        string `json:"op"`
	Name      string `json:"name,omitempty"`
	Mode      string `json:"mode,omitempty"`
	Limit     uint32 `json:"limit,omitempty"`
	TimeoutMS int64  `json:"timeout_ms"`
	Try       bool   `json:"try"`
	MinHoldMS int64  `json:"min_hold_ms,omitempty"`
	MaxHoldMS int64  `json:"max_hold_ms,omitempty"`
	Signal    bool   `json:"signal"`

	MaxSuspendMS   int64 `json:"max_suspend_ms,omitempty"`
	ContinueFenced bool  `json:"continue_fenced,omitempty"`
}

type event struct {
	ID        uint64 `json:"id"`
	Event     string `json:"event"`
	AtUS      int64  `json:"at_us"`
	Token     uint64 `json:"token"`
	Confirmed bool   `json:"confirmed"`
	Lost      bool   `json:"lost"`
	Reason    string `json:"reason"`
	Error     string `json:"error"`
}

// lastID is the source of call IDs and client indexes.
var lastID atomic.Uint64

// process is a running driver, whose events it records in a history.
type process struct {
	*cluster.Process
	t     *testing.T
	index int
	sdk   language
	log   *history.Log
	// started is closed once the driver reads commands.
	started chan struct{}
	closing atomic.Bool

	in       io.WriteCloser // a command is one write, which is atomic
	mu       sync.Mutex
	acquires map[uint64]*acquire
}

// acquire is one acquire of a process.
type acquire struct {
	p    *process
	base history.Event // the fields common to its events
	// returned is closed after "granted" or "abandoned", and done after the last event.
	returned, done chan struct{}
	token          uint64       // valid once returned is closed; 0 if abandoned
	grantedAt      history.Time // likewise
	release        uint64       // call ID of the release
	believed       bool         // the client has acted as holder
	lost           bool         // valid once done is closed
	suspected      bool         // likewise
	ended          event        // likewise
	maxSuspend     time.Duration
	// transitions has the events "suspended" and "resumed".
	transitions chan event
}

// startProcess starts a driver. env has the TLS settings of a secure cluster.
func startProcess(
	t *testing.T, l language, name string, ttl time.Duration, log *history.Log, endpoints []string, env ...string,
) *process {
	t.Helper()
	cmd := exec.Command(l.driver[0], slices.Concat(l.driver[1:], []string{name, fmt.Sprint(ttl.Milliseconds())})...)
	scheme := "http://"
	if slices.ContainsFunc(env, func(v string) bool { return strings.HasPrefix(v, "MORTISE_CA_FILE=") }) {
		scheme = "https://"
	}
	cmd.Dir, cmd.Env = filepath.Join(stage, l.dir), slices.Concat(os.Environ(), env, []string{
		driverEnv + "=1", "MORTISE_ENDPOINTS=" + strings.Join(endpoints, ","),
		"MORTISE_HTTP_ENDPOINTS=" + scheme + strings.Join(endpoints, ","+scheme),
	})
	in, err := cmd.StdinPipe()
	if err != nil {
		t.Fatal(err)
	}
	out, stdout, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	defer stdout.Close()
	cmd.Stdout = stdout
	var reading sync.WaitGroup
	t.Cleanup(reading.Wait)
	p := &process{
		Process: cluster.StartProcess(t, name, cmd), t: t, index: int(lastID.Add(1)), sdk: l, log: log, in: in,
		acquires: map[uint64]*acquire{}, started: make(chan struct{}),
	}
	p.record(history.Event{Kind: history.SessionOpened, TTL: history.Time(ttl)})
	reading.Go(func() {
		defer out.Close()
		for d := json.NewDecoder(out); ; {
			var e event
			if d.Decode(&e) != nil {
				return
			}
			if e.Event == "started" {
				close(p.started)
				continue
			}
			p.mu.Lock()
			a := p.acquires[e.ID]
			p.mu.Unlock()
			a.handle(e)
		}
	})
	return p
}

// record adds an event of the process to the history. All sessions of a client count as one.
func (p *process) record(e history.Event) {
	e.Client, e.Node, e.Session = p.index, -1, p.Name
	if e.At == 0 {
		e.At = now()
	}
	p.log.Record(e)
}

func (p *process) send(c command) {
	json.NewEncoder(p.in).Encode(c) // if the process has exited, the wait for its event fails
}

// start sends an acquire. The defaults are an exclusive lock and stepTimeout.
func (p *process) start(c command) *acquire {
	mode := map[string]history.Mode{"": history.Exclusive, "shared": history.Shared, "counted": history.Counted}[c.Mode]
	c.ID, c.Op, c.Mode = lastID.Add(1), "acquire", mode.String()
	if c.TimeoutMS == 0 {
		c.TimeoutMS = stepTimeout.Milliseconds()
	}
	a := &acquire{
		p: p, returned: make(chan struct{}), done: make(chan struct{}),
		maxSuspend: time.Duration(c.MaxSuspendMS) * time.Millisecond,
		// A constant Seq makes the checker require that a wait keeps its position.
		base: history.Event{Call: c.ID, Name: c.Name, Mode: mode, Permits: 1, Limit: c.Limit, WaitFor: -1, Seq: 1},
	}
	if a.maxSuspend > 0 {
		a.transitions = make(chan event, 16)
	}
	p.mu.Lock()
	p.acquires[c.ID] = a
	p.mu.Unlock()
	a.record(history.Invoke, history.Acquire, 0, 0)
	p.send(c)
	return a
}

// lock acquires an exclusive lock.
func (p *process) lock(t *testing.T, name string) *acquire {
	t.Helper()
	return p.start(command{Name: name}).granted(t)
}

// pair acquires and releases a lock, and returns an error unless the client held it in between. A test that
// watches the machine gets a loss from reportLosses instead.
func (p *process) pair(name string) error {
	a := p.start(command{Name: name, Signal: true})
	if !isClosed(a.returned, stepTimeout+linkTTL) || a.token == 0 {
		return fmt.Errorf("%s: %s was not granted", p.Name, name)
	}
	a.startRelease()
	switch {
	case !isClosed(a.done, stepTimeout):
		return fmt.Errorf("%s: the release of %s did not return", p.Name, name)
	case a.lost && machine.Watched(p.t):
		reportLosses(p.t, []*acquire{a}, "%s lost %s", p.Name, name)
	case a.lost:
		return fmt.Errorf("%s: %s was lost", p.Name, name)
	}
	return nil
}

// startPairs makes each client run pairs on fresh names, with a mean pause before each. A client that is listed twice
// runs two at a time. The returned function stops them, and returns the number of pairs.
func startPairs(t *testing.T, pause time.Duration, clients ...*process) (stop func() int64) {
	var (
		running sync.WaitGroup
		pairs   atomic.Int64
	)
	stopped := make(chan struct{})
	for _, p := range clients {
		running.Go(func() {
			for !isClosed(stopped, pause/2+rand.N(pause)) {
				if err := p.pair(fmt.Sprint("short/", lastID.Add(1))); err != nil {
					t.Error(err)
					return
				}
				pairs.Add(1)
			}
		})
	}
	stop = sync.OnceValue(func() int64 {
		close(stopped)
		running.Wait()
		return pairs.Load()
	})
	t.Cleanup(func() { stop() })
	return stop
}

func (p *process) freeze() {
	p.record(history.Event{Kind: history.Paused})
	p.Signal(syscall.SIGSTOP)
}

func (p *process) resume() {
	p.Signal(syscall.SIGCONT)
	p.record(history.Event{Kind: history.Resumed})
}

// close makes the driver close its client.
func (p *process) close() {
	p.closing.Store(true)
	p.in.Close()
}

// stop is like close, and then requires a clean exit.
func (p *process) stop() {
	p.t.Helper()
	p.close()
	if status := p.Wait(p.t, stepTimeout); status != 0 {
		p.t.Errorf("%s exited with status %d", p.Name, status)
	}
	p.record(history.Event{Kind: history.SessionOver})
}

func (a *acquire) record(kind history.Kind, op history.Op, outcome history.Outcome, at history.Time) {
	e := a.base
	e.Kind, e.Op, e.Outcome, e.At = kind, op, outcome, at
	if kind != history.Waiting {
		e.Token = a.token
	}
	if op == history.Release {
		e.Call = a.release
	}
	a.p.record(e)
}

func (a *acquire) handle(e event) {
	if e.Error != "" && !a.p.sdk.broken && !a.p.closing.Load() {
		a.p.t.Errorf("%s: %s: %s", a.p.Name, a.base.Name, e.Error)
	}
	switch at := history.Time(e.AtUS * 1000); e.Event {
	case "abandoned":
		a.record(history.Return, history.Acquire, history.Cancelled, at)
		close(a.returned)
		close(a.done)
	case "granted":
		a.token, a.grantedAt = e.Token, at
		a.record(history.Return, history.Acquire, history.OK, at)
		a.believed = !e.Lost
		if a.believed {
			a.record(history.BeliefBegins, 0, 0, at)
		}
		close(a.returned)
	case "suspect":
		select {
		case <-a.done:
		default:
			a.suspected = true
		}
	case "suspended":
		ends := a.base
		ends.Kind, ends.At, ends.Token, ends.MaxSuspend = history.BeliefEnds, at, a.token, history.Time(a.maxSuspend)
		if a.believed {
			a.p.record(ends)
		}
		a.addTransition(e)
	case "resumed":
		if e.Token != a.token {
			a.p.t.Errorf("%s: %s resumed with token %d, want %d", a.p.Name, a.base.Name, e.Token, a.token)
		}
		a.believed = true
		a.record(history.BeliefBegins, 0, 0, at)
		a.addTransition(e)
	case "ended":
		a.release, a.ended = lastID.Add(1), e
		if a.believed {
			a.record(history.BeliefEnds, 0, 0, at)
		}
		a.record(history.Invoke, history.Release, 0, at)
	case "released":
		outcome := history.OutcomeUnknown
		a.lost = e.Lost
		if e.Confirmed {
			outcome = history.OK
		}
		a.record(history.Return, history.Release, outcome, at)
		close(a.done)
	}
}

func (a *acquire) addTransition(e event) {
	select {
	case a.transitions <- e:
	default:
		a.p.t.Errorf("%s: %s: unexpected event %q", a.p.Name, a.base.Name, e.Event)
	}
}

func (p *process) await(t *testing.T, c <-chan struct{}, desc string) {
	t.Helper()
	if !isClosed(c, stepTimeout+ttl) {
		t.Fatalf("%s: timed out waiting for %s", p.Name, desc)
	}
}

func (a *acquire) await(t *testing.T, c <-chan struct{}, desc string) {
	t.Helper()
	a.p.await(t, c, desc+" of "+a.base.Name)
}

// granted waits for the grant.
func (a *acquire) granted(t *testing.T) *acquire {
	t.Helper()
	a.await(t, a.returned, "the acquire")
	if a.token == 0 {
		t.Fatalf("%s: %s was not granted", a.p.Name, a.base.Name)
	}
	return a
}

// startRelease sends the release command. It may be sent once, also before the grant or after a loss.
func (a *acquire) startRelease() { a.p.send(command{ID: a.base.Call, Op: "release"}) }

// unlock releases the grant, which must not have been lost.
func (a *acquire) unlock(t *testing.T) {
	t.Helper()
	a.startRelease()
	a.await(t, a.done, "the release")
	if a.lost {
		reportLosses(t, []*acquire{a}, "%s lost %s", a.p.Name, a.base.Name)
	}
}

// reportLosses reports grants that are done and were lost. The first loss decides whether starvation explains them.
func reportLosses(t *testing.T, lost []*acquire, format string, args ...any) {
	t.Helper()
	first := slices.MinFunc(lost, func(a, b *acquire) int { return cmp.Compare(a.ended.AtUS, b.ended.AtUS) })
	at := time.Now().Add(time.Duration(first.ended.AtUS-nowMicros()) * time.Microsecond)
	machine.LostLeaseBetweenf(t, at, at, format, args...)
}

// requireLost waits until the client reports the loss of the grant.
func (a *acquire) requireLost(t *testing.T) {
	t.Helper()
	a.await(t, a.done, "the loss")
	if !a.lost {
		t.Errorf("%s did not report the loss of %s", a.p.Name, a.base.Name)
	}
}
