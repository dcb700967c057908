//go:build system

package languages

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"os"
	"os/exec"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/ops/test/cluster"
	"github.com/mortise-lock/mortise/ops/test/e2e"
	"github.com/mortise-lock/mortise/ops/test/history"
	"github.com/mortise-lock/mortise/ops/test/machine"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
)

const (
	// stepInterval is the time between the steps of a holder's work, and thus the resolution of the history.
	stepInterval = 10 * time.Millisecond
	// maxWait bounds each wait of a test.
	maxWait = time.Minute
)

// arena is a cluster, and the history of the clients that contend for its lock.
type arena struct {
	*cluster.Cluster
	began   time.Time
	log     history.Log
	clients int
}

func newArena(t *testing.T) *arena { return &arena{Cluster: cluster.Start(t, 3), began: time.Now()} }

// contender is a client that acquires the lock once, and works until stop is called or it loses the lock.
type contender struct {
	name string
	// process is nil for the SDK.
	process *cluster.Process
	stop    context.CancelFunc
	// idle keeps a program waiting for its next line.
	idle atomic.Bool
	// granted is closed after the first step of the work, which ended at grantedAt.
	granted   chan struct{}
	grantedAt time.Time
	// done is closed when the client has ended and its history is complete. err is then its failure.
	done chan struct{}
	err  error

	arena *arena
	base  history.Event
}

// newContender returns a contender, and the context that its stop function cancels.
func (a *arena) newContender(t *testing.T, kind string) (*contender, context.Context) {
	a.clients++
	name := fmt.Sprint(kind, "-", a.clients)
	c := &contender{name: name, granted: make(chan struct{}), done: make(chan struct{}), arena: a, base: history.Event{
		Client: a.clients, Node: -1, Call: uint64(a.clients), Session: name,
		Name: lockName, Mode: history.Exclusive, Permits: 1, WaitFor: -1, TTL: history.Time(lockv1.DefaultTTL),
	}}
	ctx, stop := context.WithCancel(t.Context())
	c.stop = stop
	c.record(history.SessionOpened, time.Now())
	c.record(history.Invoke, time.Now())
	return c, ctx
}

func (c *contender) record(kind history.Kind, at time.Time) {
	e := c.base
	e.Kind, e.At = kind, history.Time(at.Sub(c.arena.began))
	if kind == history.Invoke || kind == history.Return {
		e.Op = history.Acquire
	}
	if kind == history.Return {
		e.Outcome = history.OK
	}
	c.arena.log.Record(e)
}

func (c *contender) recordGrant(token uint64) {
	c.base.Token, c.grantedAt = token, time.Now()
	c.record(history.Return, c.grantedAt)
	close(c.granted)
}

// recordBelief takes the start of the last step that found the lock held. The client has certainly acted as holder from
// the end of its first step until then, however long it was paused within either step.
func (c *contender) recordBelief(lastStep time.Time) {
	if lastStep.After(c.grantedAt) {
		c.record(history.BeliefBegins, c.grantedAt)
		c.record(history.BeliefEnds, lastStep)
	}
}

// startSDK starts a contender that uses the Go SDK.
func (a *arena) startSDK(t *testing.T) *contender {
	c, ctx := a.newContender(t, "sdk")
	client := e2e.Open(t, c.name, 0, a.Endpoints()...)
	go func() {
		defer close(c.done)
		grant, err := client.Lock(ctx, lockName)
		if err != nil {
			c.err = err
			return
		}
		c.recordGrant(uint64(grant.Token()))
		var lastStep time.Time
		for ; ctx.Err() == nil && c.err == nil; time.Sleep(stepInterval) {
			step := time.Now()
			c.err = grant.Err()
			if c.err == nil {
				lastStep = step
			}
		}
		c.recordBelief(lastStep)
		if c.err == nil {
			c.err = grant.Release(t.Context())
		}
	}()
	return c
}

// startProgram starts a contender that runs a program. Each line of its input is the time at which the test wrote the
// line, so the program's output tells the start of each step that found the lock held.
func (a *arena) startProgram(t *testing.T, p program, gateways ...*cluster.Server) *contender {
	c, ctx := a.newContender(t, p.language)
	var urls []string
	for _, g := range gateways {
		urls = append(urls, a.URL(g.HTTP, ""))
	}
	cmd := exec.Command(p.argv[0], p.argv[1:]...)
	cmd.Env = append(os.Environ(), "MORTISE_HTTP_ENDPOINTS="+strings.Join(urls, ","))
	input := e2e.Must(cmd.StdinPipe())(t)
	output, stdout := io.Pipe()
	cmd.Stdout = stdout
	c.process = cluster.StartProcess(t, c.name, cmd)
	go c.feed(ctx, input)
	go func() {
		var reading sync.WaitGroup
		reading.Go(func() { c.follow(output) })
		<-c.process.Done
		stdout.Close()
		reading.Wait()
		if c.process.Err != nil {
			c.err = fmt.Errorf("%w: %s", c.process.Err, cluster.Tail(c.process.Log, 2000))
		}
		close(c.done)
	}()
	return c
}

// feed writes one line, and after the grant further ones until ctx ends or the program has exited.
func (c *contender) feed(ctx context.Context, input io.WriteCloser) {
	defer input.Close()
	for ; ctx.Err() == nil; time.Sleep(stepInterval) {
		if c.idle.Load() {
			continue
		}
		if _, err := fmt.Fprintln(input, int64(time.Since(c.arena.began))); err != nil {
			return
		}
		select {
		case <-c.granted:
		case <-ctx.Done():
		}
	}
}

// follow records the history that a program's output shows.
func (c *contender) follow(output io.Reader) {
	var lastStep time.Duration
	for lines := bufio.NewScanner(output); lines.Scan(); {
		var token uint64
		_, err := fmt.Sscanf(lines.Text(), "processed %d with token %d", &lastStep, &token)
		if err == nil && c.base.Token == 0 { // PHP may also print its errors here
			c.recordGrant(token)
		}
	}
	if c.base.Token != 0 {
		c.recordBelief(c.arena.began.Add(lastStep))
	}
}

func (c *contender) awaitGrant(t *testing.T) {
	t.Helper()
	select {
	case <-c.granted:
	case <-c.done:
		if c.grantedAt.IsZero() {
			machine.LostLeasef(t, "%s ended without the lock: %v", c.name, c.err)
			t.SkipNow() // the test has failed, unless it was starved
		}
	case <-time.After(maxWait):
		t.Fatalf("%s did not get the lock within %v", c.name, maxWait)
	}
}

// finish ends the work, and returns the client's failure.
func (c *contender) finish(t *testing.T) error {
	t.Helper()
	c.stop()
	select {
	case <-c.done:
	case <-time.After(maxWait):
		t.Fatalf("%s did not end within %v", c.name, maxWait)
	}
	return c.err
}
