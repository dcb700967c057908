package e2e

import (
	"cmp"
	"context"
	"fmt"
	"math/rand/v2"
	"runtime/debug"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	mortise "github.com/mortise-lock/mortise/sdk"
)

// load is a number of clients that acquire and release, each with a session of
// its own, and check while they do it: no error reaches them, no lock that
// they hold is lost, no name has two holders, and its tokens rise.
type load struct {
	t       *testing.T
	cancel  context.CancelFunc
	wg      sync.WaitGroup
	clients []*mortise.Client
	pairs   atomic.Int64
	mu      sync.Mutex
	names   map[string]*nameState
	errs    []string
	worst   time.Duration // longest acquire
}

type nameState struct {
	holder string
	token  mortise.Token
}

// loadSpec says how much.
type loadSpec struct {
	clients   int
	ttl       time.Duration
	think     time.Duration // mean pause after each pair
	names     int           // names per client of its own
	contested int           // names that all clients share, used one time in ten
	patience  time.Duration // deadline of each acquire
	under     string        // prefix of all names; empty: load
	// took hears how long each pair's acquire and release took; nil: nobody does.
	// It is called by many goroutines.
	took func(name string, acquire, release time.Duration)
}

func startLoad(t *testing.T, s loadSpec, endpoints ...string) *load {
	t.Helper()
	s.under = cmp.Or(s.under, "load")
	// Hundreds of clients share this process, and its collections of garbage, each of
	// which would take the machine from the servers for a third of a second.
	old := debug.SetGCPercent(400)
	t.Cleanup(func() { debug.SetGCPercent(old) })
	ctx, cancel := context.WithCancel(context.Background())
	l := &load{t: t, cancel: cancel, names: map[string]*nameState{}}
	t.Cleanup(func() {
		cancel()
		l.wg.Wait()
	})
	var opened sync.WaitGroup
	for i := range s.clients {
		// Each client prefers another gateway, where there are several.
		turned := slices.Concat(endpoints[i%len(endpoints):], endpoints[:i%len(endpoints)])
		c := open(t, fmt.Sprintf("load-%d", i), s.ttl, turned...)
		l.clients = append(l.clients, c)
		opened.Add(1)
		l.wg.Go(func() {
			first := sync.OnceFunc(opened.Done)
			defer first()
			for n := 0; ctx.Err() == nil; n++ {
				name := fmt.Sprintf("%s/%d/%d", s.under, i, n%s.names)
				if s.contested > 0 && n%10 == 9 {
					name = fmt.Sprintf("%s/contested/%d", s.under, rand.IntN(s.contested))
				}
				if acquire, release, ok := l.pair(ctx, c, fmt.Sprintf("load-%d", i), name, s.patience); ok && s.took != nil {
					s.took(name, acquire, release)
				}
				first()
				pause(ctx, time.Duration(float64(s.think)*(0.5+rand.Float64())))
			}
		})
	}
	opened.Wait()
	return l
}

func pause(ctx context.Context, d time.Duration) {
	select {
	case <-ctx.Done():
	case <-time.After(d):
	}
}

// pair acquires and releases once, and returns how long each took. A stop in the
// middle is not an error.
func (l *load) pair(stop context.Context, c *mortise.Client, owner, name string, patience time.Duration) (acquire, release time.Duration, ok bool) {
	ctx, cancel := context.WithTimeout(stop, patience)
	defer cancel()
	begun := time.Now()
	g, err := c.Lock(ctx, name)
	if err != nil {
		if stop.Err() == nil {
			l.report("%s: lock %s after %v: %v", owner, name, time.Since(begun).Round(time.Millisecond), err)
		}
		return 0, 0, false
	}
	acquire = time.Since(begun)
	l.enter(owner, name, g.Token(), acquire)
	if err := g.Err(); err != nil {
		l.report("%s: %s with token %d was lost: %v", owner, name, g.Token(), err)
	}
	l.leave(name)
	end, cancelEnd := context.WithTimeout(context.Background(), patience)
	defer cancelEnd()
	begun = time.Now()
	if err := g.Release(end); err != nil {
		l.report("%s: release %s with token %d: %v", owner, name, g.Token(), err)
	}
	l.pairs.Add(1)
	return acquire, time.Since(begun), true
}

func (l *load) enter(owner, name string, token mortise.Token, took time.Duration) {
	l.mu.Lock()
	defer l.mu.Unlock()
	st := l.names[name]
	if st == nil {
		st = &nameState{}
		l.names[name] = st
	}
	if st.holder != "" {
		l.errs = append(l.errs, fmt.Sprintf("%s was granted to %s with token %d while %s held it with token %d", name, owner, token, st.holder, st.token))
	}
	if token <= st.token {
		l.errs = append(l.errs, fmt.Sprintf("%s: token %d after token %d", name, token, st.token))
	}
	st.holder, st.token = owner, token
	l.worst = max(l.worst, took)
}

func (l *load) leave(name string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.names[name].holder = ""
}

func (l *load) report(format string, args ...any) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.errs = append(l.errs, fmt.Sprintf(format, args...))
}

// stop ends the load and fails the test if a client saw anything wrong.
func (l *load) stop() {
	l.t.Helper()
	l.cancel()
	l.wg.Wait()
	l.mu.Lock()
	defer l.mu.Unlock()
	for i, e := range l.errs {
		if i == 10 {
			l.t.Errorf("… and %d more", len(l.errs)-i)
			break
		}
		l.t.Error(e)
	}
	l.t.Logf("load: %d pairs, the longest acquire took %v", l.pairs.Load(), l.worst.Round(time.Millisecond))
	if l.pairs.Load() == 0 {
		l.t.Error("the load did not get a single lock")
	}
}

// latencies are those of one phase of a test. Any goroutine may add to them.
type latencies struct {
	mu  sync.Mutex
	all []time.Duration
}

func (l *latencies) add(took time.Duration) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.all = append(l.all, took)
}

// during returns those that were added while f ran.
func (l *latencies) during(f func()) []time.Duration {
	l.mu.Lock()
	l.all = nil
	l.mu.Unlock()
	f()
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.all
}

// alternate measures with and without something, in turns, and returns the median of
// the rounds' ratios of the 99th percentiles. It logs each round.
func (l *latencies) alternate(t *testing.T, rounds int, with, without func()) float64 {
	t.Helper()
	var ratios []float64
	for round := range rounds {
		a, b := l.during(with), l.during(without)
		if len(a) == 0 || len(b) == 0 {
			t.Fatalf("round %d: nothing was measured: %d and %d acquires", round, len(a), len(b))
		}
		p99, rest := quantile(a, 0.99), quantile(b, 0.99)
		ratios = append(ratios, float64(p99)/float64(rest))
		t.Logf("round %d: p50 %v and p99 %v of %d acquires, without it %v and %v of %d: ratio %.2f", round, quantile(a, 0.5).Round(10*time.Microsecond),
			p99.Round(10*time.Microsecond), len(a), quantile(b, 0.5).Round(10*time.Microsecond), rest.Round(10*time.Microsecond), len(b), ratios[round])
	}
	slices.Sort(ratios)
	return ratios[len(ratios)/2]
}

// quantile returns the q-quantile of durations, which it sorts.
func quantile(ds []time.Duration, q float64) time.Duration {
	if len(ds) == 0 {
		return 0
	}
	slices.Sort(ds)
	return ds[min(len(ds)-1, int(q*float64(len(ds))))]
}
