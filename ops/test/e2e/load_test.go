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

// load is a set of clients, each with its own session, that acquire and release locks in a loop. It records a
// failure if a call fails, a hold is lost, a lock has two holders, or a fencing token does not increase.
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

// loadSpec configures a load. A pair is one acquire and its release.
type loadSpec struct {
	clients   int
	ttl       time.Duration
	think     time.Duration // mean pause after each pair
	names     int           // private lock names per client
	contested int           // lock names shared by all clients, used for every tenth pair
	timeout   time.Duration // for each acquire and release
	prefix    string        // of all lock names; default "load"
	tls       *mortise.TLSFiles
	// observe, if set, receives the latencies of each pair. It is called concurrently.
	observe func(name string, acquire, release time.Duration)
}

func startLoad(t *testing.T, s loadSpec, endpoints ...string) *load {
	t.Helper()
	s.prefix = cmp.Or(s.prefix, "load")
	// With hundreds of clients in this process, each GC cycle starves the servers for about 300 ms. Collect
	// less often.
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
		// Rotate the endpoints to spread the clients over the gateways.
		rotated := slices.Concat(endpoints[i%len(endpoints):], endpoints[:i%len(endpoints)])
		c := openWith(t, mortise.Config{
			Endpoints: rotated, ClientName: fmt.Sprintf("load-%d", i), SessionTTL: s.ttl, TLSFiles: s.tls,
		})
		l.clients = append(l.clients, c)
		opened.Add(1)
		l.wg.Go(func() {
			first := sync.OnceFunc(opened.Done)
			defer first()
			for n := 0; ctx.Err() == nil; n++ {
				name := fmt.Sprintf("%s/%d/%d", s.prefix, i, n%s.names)
				if s.contested > 0 && n%10 == 9 {
					name = fmt.Sprintf("%s/contested/%d", s.prefix, rand.IntN(s.contested))
				}
				if acquire, release, ok := l.pair(ctx, c, fmt.Sprintf("load-%d", i), name, s.timeout); ok &&
					s.observe != nil {
					s.observe(name, acquire, release)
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

// pair acquires and releases a lock once and returns both latencies. Cancellation of the context is not a
// failure.
func (l *load) pair(
	stop context.Context, c *mortise.Client, owner, name string, timeout time.Duration,
) (acquire, release time.Duration, ok bool) {
	ctx, cancel := context.WithTimeout(stop, timeout)
	defer cancel()
	started := time.Now()
	g, err := c.Lock(ctx, name)
	if err != nil {
		if stop.Err() == nil {
			l.report("%s: lock %s after %v: %v", owner, name, time.Since(started).Round(time.Millisecond), err)
		}
		return 0, 0, false
	}
	acquire = time.Since(started)
	l.enter(owner, name, g.Token(), acquire)
	if err := g.Err(); err != nil {
		l.report("%s: %s with token %d was lost: %v", owner, name, g.Token(), err)
	}
	l.leave(name)
	end, cancelEnd := context.WithTimeout(context.Background(), timeout)
	defer cancelEnd()
	started = time.Now()
	if err := g.Release(end); err != nil {
		l.report("%s: release %s with token %d: %v", owner, name, g.Token(), err)
	}
	l.pairs.Add(1)
	return acquire, time.Since(started), true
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
		l.errs = append(l.errs, fmt.Sprintf("%s was granted to %s with token %d while %s held it with token %d",
			name, owner, token, st.holder, st.token))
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

// stop ends the load and reports the recorded failures.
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
		l.t.Error("the load completed no pairs")
	}
}

// latencies collects the samples of one test phase. It is safe for concurrent use.
type latencies struct {
	mu  sync.Mutex
	all []time.Duration
}

func (l *latencies) add(took time.Duration) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.all = append(l.all, took)
}

// during returns the samples that were added while f ran.
func (l *latencies) during(f func()) []time.Duration {
	l.mu.Lock()
	l.all = nil
	l.mu.Unlock()
	f()
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.all
}

// p99Ratio alternates between a disturbed phase (with) and a baseline phase (without). It returns the median,
// over the rounds, of the ratio of their p99 latencies.
func (l *latencies) p99Ratio(t *testing.T, rounds int, with, without func()) float64 {
	t.Helper()
	var ratios []float64
	for round := range rounds {
		a, b := l.during(with), l.during(without)
		if len(a) == 0 || len(b) == 0 {
			t.Fatalf("round %d: nothing was measured: %d and %d acquires", round, len(a), len(b))
		}
		p99, baseline := quantile(a, 0.99), quantile(b, 0.99)
		ratios = append(ratios, float64(p99)/float64(baseline))
		t.Logf("round %d: p50 %v and p99 %v of %d acquires, baseline %v and %v of %d: ratio %.2f",
			round, quantile(a, 0.5).Round(10*time.Microsecond),
			p99.Round(10*time.Microsecond), len(a), quantile(b, 0.5).Round(10*time.Microsecond),
			baseline.Round(10*time.Microsecond), len(b), ratios[round])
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
