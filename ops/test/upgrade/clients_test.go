//go:build system

package upgrade

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/ops/test/cluster"
	"github.com/mortise-lock/mortise/ops/test/e2e"
	"github.com/mortise-lock/mortise/ops/test/machine"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
)

const (
	defaultTTL = 10 * time.Second
	// holdsPerRegion is the number of locks that each client holds in each region, so that migrations move some.
	holdsPerRegion = 8
	contestedLock  = "sdks/contested"
)

// drivers has the directory and the command of each SDK's driver, relative to the output of drivers.sh.
var drivers = []struct {
	sdk, dir string
	command  []string
}{
	{"go", ".", []string{"./go"}},
	{"java", "java", []string{
		"java", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-Xmx64m", "-cp", ".", "conformance.Driver",
	}},
	{"python", "python", []string{"python3", "driver.py"}},
	{"typescript", "node", []string{"node", "driver.js"}},
}

// sdkClients has one client of each SDK. Each client holds locks in both regions, waits for a lock of the next client,
// and takes turns with the others on contestedLock.
type sdkClients struct {
	c       *testCluster
	clients []*sdkClient
	stop    func()

	mu        sync.Mutex
	holder    *sdkClient // of contestedLock
	lastToken uint64
}

// sdkClient is a driver process. ops/test/conformance/doc.go defines its protocol.
type sdkClient struct {
	*cluster.Process
	t     *testing.T
	in    io.Writer
	calls sync.Map // *sdkAcquire by ID
	ids   atomic.Uint64
	turns atomic.Int64

	held []*sdkAcquire
	wait *sdkAcquire
}

type sdkAcquire struct {
	client *sdkClient
	id     uint64
	name   string
	token  uint64
	events chan sdkEvent // has room for all events of an acquire other than "suspect"
}

type sdkEvent struct {
	ID, Token            uint64
	Event, Reason, Error string
	Lost                 bool
}

func startSDKClients(c *testCluster, stage string) *sdkClients {
	s := &sdkClients{c: c}
	for i, d := range drivers {
		cmd := exec.Command(d.command[0], slices.Concat(d.command[1:],
			[]string{d.sdk, fmt.Sprint(defaultTTL.Milliseconds())})...)
		var grpc, http []string
		for _, server := range slices.Concat(c.Servers[i:], c.Servers[:i]) {
			grpc, http = append(grpc, server.GRPC), append(http, c.URL(server.HTTP, ""))
		}
		cmd.Dir, cmd.Env = filepath.Join(stage, d.dir), append(os.Environ(), "MORTISE_CONFORMANCE_DRIVER=1",
			"MORTISE_ENDPOINTS="+strings.Join(grpc, ","), "MORTISE_HTTP_ENDPOINTS="+strings.Join(http, ","),
			"MORTISE_CA_FILE="+c.CAFile(), "MORTISE_AUTH_TOKEN="+sdkToken)
		client := startSDKClient(c.T, d.sdk, cmd)
		for n := range holdsPerRegion {
			for _, prefix := range []string{"sdks", snapshotEra + "/us"} {
				a := client.acquire(fmt.Sprintf("%s/%s/%d", prefix, d.sdk, n))
				c.must(a.awaitGrant())
				client.held = append(client.held, a)
			}
		}
		s.clients = append(s.clients, client)
	}
	ctx, cancel := context.WithCancel(c.T.Context())
	var running sync.WaitGroup
	s.stop = func() {
		cancel()
		running.Wait()
	}
	c.T.Cleanup(s.stop)
	for i, client := range s.clients {
		client.wait = client.acquire(s.clients[(i+1)%len(s.clients)].held[0].name)
		c.eventually(client.Name+" to queue", func() error { return s.checkQueued(client.wait) })
		running.Go(func() {
			for ; ctx.Err() == nil; e2e.Pause(ctx, 200*time.Millisecond) {
				if err := s.takeTurn(client); err != nil && c.T.Context().Err() == nil {
					c.T.Error(err)
					return
				}
			}
		})
	}
	return s
}

func startSDKClient(t *testing.T, name string, cmd *exec.Cmd) *sdkClient {
	in := e2e.Must(cmd.StdinPipe())(t)
	out := e2e.Must(cmd.StdoutPipe())(t)
	client := &sdkClient{Process: cluster.StartProcess(t, name, cmd), t: t, in: in}
	go func() {
		for d := json.NewDecoder(out); ; {
			var e sdkEvent
			if d.Decode(&e) != nil {
				return
			}
			if a, ok := client.calls.Load(e.ID); ok && e.Event != "suspect" {
				a.(*sdkAcquire).events <- e
			}
		}
	}()
	return client
}

func (client *sdkClient) acquire(name string) *sdkAcquire {
	a := &sdkAcquire{client: client, id: client.ids.Add(1), name: name, events: make(chan sdkEvent, 3)}
	client.calls.Store(a.id, a)
	// If the process has exited, the wait for its event fails.
	json.NewEncoder(client.in).Encode(map[string]any{
		"id": a.id, "op": "acquire", "name": name, "mode": "exclusive", "timeout_ms": time.Hour.Milliseconds(),
		"try": false, "signal": true,
	})
	return a
}

// await requires the acquire's next event to be of the given kind, and to report no loss.
func (a *sdkAcquire) await(kind string) (sdkEvent, error) {
	select {
	case e := <-a.events:
		if e.Lost {
			a.reportLoss(e)
		}
		if e.Event != kind || e.Error != "" {
			return e, fmt.Errorf("%s: %s: got %+v, want %s", a.client.Name, a.name, e, kind)
		}
		return e, nil
	case <-a.client.t.Context().Done():
	case <-time.After(patience):
	}
	return sdkEvent{}, fmt.Errorf("%s: %s was not %s", a.client.Name, a.name, kind)
}

func (a *sdkAcquire) reportLoss(e sdkEvent) {
	machine.LostLeasef(a.client.t, "%s lost %s: %+v", a.client.Name, a.name, e)
}

func (a *sdkAcquire) awaitGrant() error {
	e, err := a.await("granted")
	a.token = e.Token
	return err
}

func (a *sdkAcquire) release() error {
	json.NewEncoder(a.client.in).Encode(map[string]any{"id": a.id, "op": "release"})
	_, err := a.await("ended")
	if err == nil {
		_, err = a.await("released")
	}
	return err
}

// takeTurn acquires and releases contestedLock, and checks mutual exclusion and the order of the fencing tokens.
func (s *sdkClients) takeTurn(client *sdkClient) error {
	a := client.acquire(contestedLock)
	if err := a.awaitGrant(); err != nil {
		return err
	}
	s.mu.Lock()
	other, last := s.holder, s.lastToken
	s.holder, s.lastToken = client, a.token
	s.mu.Unlock()
	if other != nil || a.token <= last {
		return fmt.Errorf("%s got %s with token %d after token %d; the lock had a holder: %v",
			client.Name, a.name, a.token, last, other != nil)
	}
	e2e.Pause(client.t.Context(), 20*time.Millisecond)
	s.mu.Lock()
	s.holder = nil
	s.mu.Unlock()
	client.turns.Add(1)
	return a.release()
}

func (s *sdkClients) describe(name string) *lockv1.DescribeResponse {
	l, err := call(s.c, s.c.locksAt(s.c.GRPC).Describe, sdkToken, &lockv1.DescribeRequest{Name: name})
	s.c.must(err)
	return l
}

func (s *sdkClients) checkQueued(a *sdkAcquire) error {
	if l := s.describe(a.name); len(l.Queue) != 1 || l.Queue[0].Client != a.client.Name {
		return fmt.Errorf("%s is not queued: %v", a.client.Name, l)
	}
	return nil
}

// check requires that every client still gets turns, and that both the client and the cluster know all of its holds.
func (s *sdkClients) check() {
	t := s.c.T
	t.Helper()
	for _, client := range s.clients {
		turns := client.turns.Load()
		cluster.Eventually(t, patience, "a turn of "+client.Name, func() error {
			if t.Failed() {
				t.FailNow()
			}
			if client.turns.Load() == turns {
				return fmt.Errorf("it has had %d", turns)
			}
			return nil
		})
		for _, a := range client.held {
			if len(a.events) > 0 {
				a.reportLoss(<-a.events)
				s.abort()
			}
			if l := s.describe(a.name); len(l.Holders) != 1 || l.Holders[0].Token != a.token {
				machine.LostLeasef(t, "%s had the token %d, but the lock is now: %v", client.Name, a.token, l)
				s.abort()
			}
		}
		s.c.must(s.checkQueued(client.wait))
	}
}

// abort ends the test after a loss. Package machine has failed the test, unless the machine was starved.
func (s *sdkClients) abort() { s.c.T.SkipNow() }

// finish releases all holds, and requires that each waiter then gets its lock.
func (s *sdkClients) finish() {
	s.c.T.Helper()
	s.check()
	s.stop()
	for _, client := range s.clients {
		for _, a := range client.held {
			s.c.must(a.release())
		}
	}
	for _, client := range s.clients {
		s.c.must(client.wait.awaitGrant())
		s.c.must(client.wait.release())
		s.c.T.Logf("%s kept %d locks, and had %d turns", client.Name, len(client.held), client.turns.Load())
	}
}
