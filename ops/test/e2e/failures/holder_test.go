//go:build system

package failures

import (
	"context"
	"fmt"
	"net/http"
	"syscall"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/ops/test/cluster"
	"github.com/mortise-lock/mortise/ops/test/e2e"
	mortise "github.com/mortise-lock/mortise/sdk"
)

// TestHolderKilled kills a process that holds locks. Waiters must be granted them no earlier than the holder's
// deadline. With -long that must be between the TTL minus one renewal interval and the TTL plus 0.5 s. The
// process's other holds must be free by then too.
func TestHolderKilled(t *testing.T) {
	c := cluster.StartDev(t, 3)
	names := c.NamePerShard("probe/")
	for _, ttl := range []time.Duration{e2e.Pick(e2e.ShortTTL, 2*time.Second), 10 * time.Second} {
		for round := range e2e.Pick(1, 5) {
			held := make([]string, 0, 2*len(names))
			for _, n := range names {
				held = append(held, n, fmt.Sprintf("%s/%v/%d", n, ttl, round))
			}
			h, tokens := e2e.StartHolder(t, e2e.HolderSpec{
				Endpoints: []string{c.GRPC}, Owner: "doomed", TTL: ttl, Names: held,
			})
			waiter := e2e.Open(t, "waiter", 10*time.Second, c.GRPC)
			type got struct {
				g   *mortise.Grant
				err error
				at  time.Time
			}
			won := make(chan got, len(names))
			ctx, cancel := context.WithTimeout(context.Background(), ttl+20*time.Second)
			defer cancel()
			for _, name := range names {
				go func() {
					g, err := waiter.Lock(ctx, name)
					won <- got{g, err, time.Now()}
				}()
			}
			for _, name := range names {
				e2e.AwaitWaiters(t, c.HTTP, name, 1)
			}
			// Vary the time of the kill relative to the last renewal.
			time.Sleep(time.Duration(round+1) * 130 * time.Millisecond)
			// A stall delays the last renewal, so only the holder knows how much of its lease is left.
			asked := time.Now()
			h.Signal(syscall.SIGUSR1)
			deadline := asked.Add(h.Next(t, "lease", 30*time.Second).Remaining)
			killed := time.Now()
			h.Kill()
			var times []time.Duration
			for range names {
				w := <-won
				if w.err != nil {
					t.Fatal(w.err)
				}
				took := w.at.Sub(killed)
				times = append(times, took)
				if w.at.Before(deadline) {
					t.Errorf("TTL %v: the waiter got %s %v before the holder's deadline",
						ttl, w.g.Name(), deadline.Sub(w.at))
				}
				if *e2e.Long && (took < ttl-ttl/3 || took > ttl+500*time.Millisecond) {
					t.Errorf("TTL %v: the waiter got %s %v after the kill, want %v to %v",
						ttl, w.g.Name(), took, ttl-ttl/3, ttl+500*time.Millisecond)
				}
				if uint64(w.g.Token()) <= tokens[w.g.Name()] {
					t.Errorf("%s: the waiter's token %d is not above the dead holder's %d",
						w.g.Name(), w.g.Token(), tokens[w.g.Name()])
				}
				e2e.Release(t, w.g)
			}
			for _, name := range held {
				if o := e2e.Describe(t, c.HTTP, name); o.Text(t, "holder") != "" {
					t.Errorf("%s is still held by %s", name, o.Text(t, "holder"))
				}
			}
			e2e.Figure(t, "TTL %v: holder killed to waiter granted: first %v, last %v over %d shards", ttl,
				e2e.Quantile(times, 0).Round(time.Millisecond), e2e.Quantile(times, 1).Round(time.Millisecond),
				len(times))
		}
	}
}

// TestFrozenHolder pauses a process that holds 1,000 locks until another client has acquired them. When it
// resumes, every grant must report its loss immediately, from the clock alone.
func TestFrozenHolder(t *testing.T) {
	c := cluster.StartDev(t, 3)
	ttl, freeze := e2e.Pick(2*time.Second, 10*time.Second), e2e.Pick(5*time.Second, 25*time.Second)
	var names []string
	for i := range 1000 {
		names = append(names, fmt.Sprintf("frozen/%d", i))
	}
	h, tokens := e2e.StartHolder(t, e2e.HolderSpec{
		Endpoints: []string{c.GRPC}, Owner: "frozen", TTL: ttl, Names: names,
	})
	h.Signal(syscall.SIGSTOP)
	frozen := time.Now()
	other := e2e.Open(t, "other", 10*time.Second, c.GRPC)
	for _, name := range names {
		g := e2e.Lock(t, other, name, ttl+10*time.Second)
		if uint64(g.Token()) <= tokens[name] {
			t.Errorf("%s: token %d of the second holder is not above %d of the first", name, g.Token(), tokens[name])
		}
	}
	if first := time.Since(frozen); first < ttl-ttl/3 {
		t.Errorf("locks granted again %v after the pause began, before the lease of %v could expire", first, ttl)
	}
	time.Sleep(max(0, freeze-time.Since(frozen)))
	h.Signal(syscall.SIGCONT)
	e := h.Next(t, "woke", 10*time.Second)
	for e.AfterMS < ttl.Milliseconds() { // the host stalled before the freeze
		e = h.Next(t, "woke", 10*time.Second)
	}
	if e.Lost != len(names) || e.Ended != len(names) || e.Causes != len(names) {
		t.Errorf("of %d grants, %d reported the loss by Err, %d contexts had ended, %d with a LostError as the cause",
			len(names), e.Lost, e.Ended, e.Causes)
	}
	e2e.Figure(t, "%d of %d grants of a holder frozen for %d ms (TTL %v) reported their loss at once",
		e.Lost, len(names), e.AfterMS, ttl)
	// The server must treat the first holder's fencing token as stale.
	code, o := e2e.Call(t, c.HTTP, "CheckToken", e2e.Object{"name": names[0], "token": tokens[names[0]]})
	if code != http.StatusOK || o["current"] != false {
		t.Errorf("CheckToken of the frozen holder's token: %d %v", code, o)
	}
	if code, o := e2e.Call(t, c.HTTP, "Release", e2e.Object{"name": names[0],
		"token": tokens[names[0]]}); code != http.StatusBadRequest {
		t.Errorf("release with the frozen holder's token: %d %v, want FAILED_PRECONDITION", code, o)
	}
}

// TestIdleSessionsSurviveLeaderKill kills the node that leads the most shards while many idle sessions hold
// locks. No session may expire.
func TestIdleSessionsSurviveLeaderKill(t *testing.T) {
	c := cluster.StartDev(t, 3)
	ttl := e2e.Pick(e2e.ShortTTL, 10*time.Second)
	shards := c.NamePerShard("probe/")
	sessions := e2e.Pick(200, 1200)
	grants := make(chan *mortise.Grant, 2*sessions)
	errs := make(chan error, 2*sessions)
	limit := make(chan struct{}, 32)
	for i := range sessions {
		client := e2e.Open(t, fmt.Sprintf("idle-%d", i), ttl, c.GRPC)
		go func() {
			limit <- struct{}{}
			defer func() { <-limit }()
			for _, name := range []string{fmt.Sprintf("idle/%d/a", i), fmt.Sprintf("idle/%d/b", i)} {
				ctx, cancel := context.WithTimeout(context.Background(), 2*time.Minute) // admission is gradual
				g, err := client.Lock(ctx, name)
				cancel()
				if err != nil {
					errs <- err
					return
				}
				grants <- g
			}
		}()
	}
	var all []*mortise.Grant
	for len(all) < 2*sessions {
		select {
		case g := <-grants:
			all = append(all, g)
		case err := <-errs:
			t.Fatal(err)
		}
	}
	for range e2e.Pick(1, 3) {
		dead, led := c.Busiest()
		c.Kill(dead)
		time.Sleep(ttl + ttl/2)
		lost := 0
		for _, g := range all {
			if err := g.Err(); err != nil {
				lost++
				if lost <= 5 {
					t.Errorf("%s: %v", g.Name(), err)
				}
			}
		}
		if lost > 0 {
			t.Fatalf("%d of %d holds of idle sessions were lost when the leader of %d of %d shards was killed",
				lost, len(all), len(led), len(shards))
		}
		e2e.Figure(t, "%d sessions with %d holds survived the kill of the leader of %d of %d shards (TTL %v)",
			sessions, len(all), len(led), len(shards), ttl)
		c.Restart(dead)
		c.WaitCaughtUp(30 * time.Second)
	}
	// Spot-check the server's view.
	for _, g := range all[:20] {
		if got := e2e.Describe(t, c.HTTP, g.Name()).Number(t, "token"); got != uint64(g.Token()) {
			t.Errorf("%s: the server has token %d, the holder %d", g.Name(), got, g.Token())
		}
	}
}
