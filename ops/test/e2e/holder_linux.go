package e2e

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"os/signal"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/ops/test/cluster"
	mortise "github.com/mortise-lock/mortise/sdk"
)

// helperEnv makes the test binary run as a client process, which a test can kill or pause. Its value is a
// HolderSpec in JSON.
const helperEnv = "MORTISE_E2E_HELPER"

// HolderSpec configures a client process.
type HolderSpec struct {
	Endpoints []string
	Owner     string
	TTL       time.Duration
	Names     []string
	// Contenders, if positive, makes the process run that many sessions that contend for Names[0] instead of
	// holding Names.
	Contenders int
}

// holderEvent is one line of a holder's output.
type holderEvent struct {
	// Event is "holding" once all locks are held, and "woke" after each process pause of over 500 ms. It is
	// "lease" after each SIGUSR1. With contenders it is "ready" once, and "stopped" after each period of load.
	Event string
	// Tokens has the fencing token of each lock in a "holding" event.
	Tokens map[string]uint64
	// Remaining is the time until the earliest deadline of the grants in a "lease" event.
	Remaining time.Duration
	// AfterMS is the length of the process pause.
	AfterMS int64
	// Immediately after the pause, Lost counts the grants with a non-nil Err, Ended those with a cancelled
	// context, and Causes those whose context has a *LostError as its cause.
	Lost, Ended, Causes int
	// Grants is the number of grants in the period that a "stopped" event ends.
	Grants int64
}

func runHelper(spec string) int {
	var s HolderSpec
	if err := json.Unmarshal([]byte(spec), &s); err != nil {
		fmt.Fprintln(os.Stderr, err)
		return 2
	}
	do := holdLocks
	if s.Contenders > 0 {
		do = contend
	}
	if err := do(s); err != nil {
		fmt.Fprintln(os.Stderr, err)
		return 1
	}
	return 0
}

func holdLocks(s HolderSpec) error {
	ctx := context.Background()
	client, err := mortise.Open(ctx, mortise.Config{Endpoints: s.Endpoints, ClientName: s.Owner, SessionTTL: s.TTL})
	if err != nil {
		return err
	}
	type result struct {
		g   *mortise.Grant
		err error
	}
	results := make(chan result)
	for _, name := range s.Names {
		go func() {
			g, err := client.Lock(ctx, name)
			results <- result{g, err}
		}()
	}
	var grants []*mortise.Grant
	tokens := map[string]uint64{}
	for range s.Names {
		r := <-results
		if r.err != nil {
			return r.err
		}
		grants = append(grants, r.g)
		tokens[r.g.Name()] = uint64(r.g.Token())
	}
	out := json.NewEncoder(os.Stdout)
	asked := make(chan os.Signal, 1)
	signal.Notify(asked, syscall.SIGUSR1)
	last := time.Now() // read first: the test may pause this process as soon as it sees the event
	if err := out.Encode(holderEvent{Event: "holding", Tokens: tokens}); err != nil {
		return err
	}
	for {
		select {
		case <-asked:
			e := holderEvent{Event: "lease", Remaining: s.TTL}
			for _, g := range grants {
				e.Remaining = min(e.Remaining, time.Until(g.Deadline()))
			}
			if err := out.Encode(e); err != nil {
				return err
			}
		case <-time.After(time.Millisecond):
		}
		now := time.Now()
		if gap := now.Sub(last); gap > 500*time.Millisecond {
			e := holderEvent{Event: "woke", AfterMS: gap.Milliseconds()}
			for _, g := range grants {
				// Call Err first: it must detect the loss from the clock, before any timer fires.
				if g.Err() != nil {
					e.Lost++
				}
				if g.Context().Err() != nil {
					e.Ended++
				}
				var lost *mortise.LostError
				if errors.As(context.Cause(g.Context()), &lost) {
					e.Causes++
				}
			}
			if err := out.Encode(e); err != nil {
				return err
			}
		}
		last = now
	}
}

// Holder is a running client process.
type Holder struct {
	*cluster.Process
	events chan holderEvent
}

// StartHolder starts a client process, waits until it holds all its locks, and returns their fencing tokens.
func StartHolder(t *testing.T, s HolderSpec) (*Holder, map[string]uint64) {
	t.Helper()
	h := StartHelper(t, s, nil)
	return h, h.Next(t, "holding", 30*time.Second).Tokens
}

// StartHelper runs the test binary again as a client process that follows s. It does not wait for any event.
func StartHelper(t *testing.T, s HolderSpec, input *os.File) *Holder {
	t.Helper()
	spec, err := json.Marshal(s)
	if err != nil {
		t.Fatal(err)
	}
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	cmd := exec.Command(self)
	cmd.Env = append(os.Environ(), helperEnv+"="+string(spec))
	r, w := io.Pipe()
	cmd.Stdout = w
	if input != nil {
		cmd.Stdin = input
	}
	h := &Holder{cluster.StartProcess(t, "holder "+s.Owner, cmd), make(chan holderEvent, 16)}
	go func() {
		<-h.Done
		w.Close()
	}()
	go func() {
		defer close(h.events)
		for lines := bufio.NewScanner(r); lines.Scan(); {
			var e holderEvent
			if strings.HasPrefix(lines.Text(), "{") && json.Unmarshal(lines.Bytes(), &e) == nil {
				h.events <- e
			}
		}
	}()
	return h
}

// Next waits for the holder's next event of that kind.
func (h *Holder) Next(t *testing.T, event string, within time.Duration) holderEvent {
	t.Helper()
	for timeout := time.After(within); ; {
		select {
		case e, ok := <-h.events:
			if !ok {
				t.Fatalf("%s exited; log tail:\n%s", h.Name, cluster.Tail(h.Log, 4000))
			}
			if e.Event == event {
				return e
			}
		case <-timeout:
			t.Fatalf("no %q from %s within %v", event, h.Name, within)
		}
	}
}

// contend runs clients that acquire and release one lock in a tight loop. Each line on stdin toggles the load
// on or off.
func contend(s HolderSpec) error {
	contenders := make([]*mortise.Client, s.Contenders)
	for i := range contenders {
		var err error
		contenders[i], err = mortise.Open(context.Background(), mortise.Config{Endpoints: s.Endpoints,
			ClientName: fmt.Sprint(s.Owner, i), SessionTTL: s.TTL})
		if err != nil {
			return err
		}
	}
	out := json.NewEncoder(os.Stdout)
	if err := out.Encode(holderEvent{Event: "ready"}); err != nil {
		return err
	}
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		ctx, cancel := context.WithCancel(context.Background())
		var grants atomic.Int64
		var wg sync.WaitGroup
		for _, c := range contenders {
			wg.Go(func() {
				for ctx.Err() == nil {
					if g, err := c.Lock(ctx, s.Names[0]); err == nil {
						grants.Add(1)
						_ = g.Release(context.Background()) // on failure the hold ends with the session
					}
				}
			})
		}
		lines.Scan()
		cancel()
		wg.Wait()
		if err := out.Encode(holderEvent{Event: "stopped", Grants: grants.Load()}); err != nil {
			return err
		}
	}
	return nil
}
