//go:build system

package crash

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"time"

	mortise "github.com/mortise-lock/mortise/sdk"
)

type state uint8

// States of an attempt, in order.
const (
	requested state = iota + 1
	queued          // the wait was acknowledged
	granted         // the client received its fencing token
	ending          // a release, cancel or session close was requested
	ended           // the release or session close was acknowledged
)

// attempt is a client's view of one acquire. Its fields are protected by record.mu.
type attempt struct {
	client, name string
	state        state
	token        mortise.Token
	// Logical times (record.clock) of the request and of the wait's acknowledgement.
	requestedAt, queuedAt int
}

// record tracks the attempts of all clients.
type record struct {
	mu       sync.Mutex
	attempts []*attempt
	clock    int
	grants   int
}

func (r *record) begin(client, name string) *attempt {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.clock++
	a := &attempt{client: client, name: name, state: requested, requestedAt: r.clock}
	r.attempts = append(r.attempts, a)
	return a
}

func (r *record) markQueued(a *attempt) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if a.state == requested {
		r.clock++
		a.state, a.queuedAt = queued, r.clock
	}
}

func (r *record) markGranted(a *attempt, token mortise.Token) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.clock++
	a.state, a.token = max(a.state, granted), token
	r.grants++
}

// advance moves attempts forward to the given state.
func (r *record) advance(to state, attempts ...*attempt) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, a := range attempts {
		a.state = max(a.state, to)
	}
}

// copy returns the current state of all attempts.
func (r *record) copy() map[*attempt]attempt {
	r.mu.Lock()
	defer r.mu.Unlock()
	out := make(map[*attempt]attempt, len(r.attempts))
	for _, a := range r.attempts {
		out[a] = *a
	}
	return out
}

// timeout is generous because the test checks durability, not latency. On a busy machine, process pauses
// cause elections, and closing a session has taken 15 s.
const timeout = time.Minute

// progress waits for the given number of additional grants. If a warm-up is requested, it also waits for at
// least 500 grants in total.
func (r *record) progress(ctx context.Context, warm bool, more int) error {
	r.mu.Lock()
	want := r.grants + more
	r.mu.Unlock()
	if warm {
		want = max(want, 500)
	}
	for end := time.Now().Add(timeout); ; {
		r.mu.Lock()
		done := r.grants >= want
		r.mu.Unlock()
		if done || ctx.Err() != nil {
			return ctx.Err()
		}
		if time.Now().After(end) {
			return fmt.Errorf("load stalled: fewer than %d grants within %v", want, timeout)
		}
		wait(time.Millisecond)
	}
}

// prune drops the attempts that had already ended in the given copy.
func (r *record) prune(before map[*attempt]attempt) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.attempts = slices.DeleteFunc(r.attempts, func(a *attempt) bool { return before[a].state == ended })
}

// load runs clients until ctx ends. Each holds private locks, queues for contended ones, and periodically
// replaces its session.
func load(ctx context.Context, t *testing.T, c *cluster, r *record, clients int) *sync.WaitGroup {
	var wg sync.WaitGroup
	for i := range clients {
		wg.Go(func() {
			for life := 0; ctx.Err() == nil; life++ {
				if err := runSession(ctx, c, r, fmt.Sprintf("c%d.%d", i, life)); err != nil && ctx.Err() == nil {
					t.Errorf("client %d: %v", i, err)
					return
				}
			}
		})
	}
	return &wg
}

// runSession runs one session for 0.5 to 3.5 s and closes it.
func runSession(ctx context.Context, c *cluster, r *record, owner string) error {
	client, err := mortise.Open(ctx, mortise.Config{
		Endpoints: []string{c.endpoint}, ClientName: owner, SessionTTL: 2 * time.Minute,
	})
	if err != nil {
		return err
	}
	var mu sync.Mutex
	var all []*attempt
	closing := false
	life, end := context.WithCancel(ctx)
	defer end()
	errs := make(chan error, 8)
	var wg sync.WaitGroup
	for w := range 6 {
		wg.Go(func() {
			var held []*mortise.Grant
			var of []*attempt
			for n := 0; life.Err() == nil; n++ {
				name := fmt.Sprintf("own/%s/%d/%d", owner, w, n%20)
				if w < 3 {
					name = fmt.Sprintf("common/%d", rand.IntN(10))
				}
				mu.Lock()
				if closing {
					mu.Unlock()
					return
				}
				a := r.begin(owner, name)
				all = append(all, a)
				mu.Unlock()
				g, err := client.Lock(life, name, mortise.WithOnQueued(func(mortise.Queued) { r.markQueued(a) }))
				if err != nil {
					r.advance(ending, a) // the outcome of the cancellation is unknown
					if life.Err() == nil {
						errs <- fmt.Errorf("lock %s: %w", name, err)
						return
					}
					continue
				}
				r.markGranted(a, g.Token())
				held, of = append(held, g), append(of, a)
				keep := 0
				if w >= 3 {
					keep = rand.IntN(15)
				}
				for len(held) > keep {
					r.advance(ending, of[0])
					if err := held[0].Release(life); err == nil {
						r.advance(ended, of[0])
					} else if life.Err() == nil {
						errs <- fmt.Errorf("release %s: %w", held[0].Name(), err)
						return
					}
					held, of = held[1:], of[1:]
				}
			}
		})
	}
	select {
	case <-ctx.Done():
	case <-time.After(time.Duration(500+rand.IntN(3000)) * time.Millisecond):
	case err = <-errs:
	}
	// Mark all attempts first: from here on, any of them may end at the server.
	mu.Lock()
	closing = true
	r.advance(ending, all...)
	mu.Unlock()
	end()
	wg.Wait()
	closeCtx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	mu.Lock()
	defer mu.Unlock()
	if e := client.Close(closeCtx); e != nil && err == nil && ctx.Err() == nil {
		err = fmt.Errorf("close: %w", e)
	} else if e == nil {
		r.advance(ended, all...)
	}
	return err
}
