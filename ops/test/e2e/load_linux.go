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

// Load is a set of clients, each with its own session, that acquire and release locks in a loop. It records a
// failure if a call fails, a hold is lost, a lock has two holders, or a fencing token does not increase.
type Load struct {
	t       *testing.T
	cancel  context.CancelFunc
	wg      sync.WaitGroup
	Clients []*mortise.Client
	Pairs   atomic.Int64
	mu      sync.Mutex
	names   map[string]*nameState
	errs    []string
	Worst   time.Duration // longest acquire
}

type nameState struct {
	holder string
	token  mortise.Token
}

// LoadSpec configures a load. A pair is one acquire and its release.
type LoadSpec struct {
	Clients   int
	TTL       time.Duration
	Think     time.Duration // mean pause after each pair
	Names     int           // private lock names per client
	Contested int           // lock names shared by all clients, used for every tenth pair
	Timeout   time.Duration // for each acquire and release
	Prefix    string        // of all lock names; default "load"
	TLS       *mortise.TLSFiles
	// Observe, if set, receives the latencies of each pair. It is called concurrently.
	Observe func(name string, acquire, release time.Duration)
}

// StartLoad starts the clients of a load, which run until Stop.
func StartLoad(t *testing.T, s LoadSpec, endpoints ...string) *Load {
	t.Helper()
	s.Prefix = cmp.Or(s.Prefix, "load")
	// With hundreds of clients in this process, each GC cycle starves the servers for about 300 ms. Collect
	// less often.
	old := debug.SetGCPercent(400)
	t.Cleanup(func() { debug.SetGCPercent(old) })
	ctx, cancel := context.WithCancel(context.Background())
	l := &Load{t: t, cancel: cancel, names: map[string]*nameState{}}
	t.Cleanup(func() {
		cancel()
		l.wg.Wait()
	})
	var opened sync.WaitGroup
	for i := range s.Clients {
		// Rotate the endpoints to spread the clients over the gateways.
		rotated := slices.Concat(endpoints[i%len(endpoints):], endpoints[:i%len(endpoints)])
		c := OpenWith(t, mortise.Config{
			Endpoints: rotated, ClientName: fmt.Sprintf("load-%d", i), SessionTTL: s.TTL, TLSFiles: s.TLS,
		})
		l.Clients = append(l.Clients, c)
		opened.Add(1)
		l.wg.Go(func() {
			first := sync.OnceFunc(opened.Done)
			defer first()
			for n := 0; ctx.Err() == nil; n++ {
				name := fmt.Sprintf("%s/%d/%d", s.Prefix, i, n%s.Names)
				if s.Contested > 0 && n%10 == 9 {
					name = fmt.Sprintf("%s/contested/%d", s.Prefix, rand.IntN(s.Contested))
				}
				if acquire, release, ok := l.Pair(ctx, c, fmt.Sprintf("load-%d", i), name, s.Timeout); ok &&
					s.Observe != nil {
					s.Observe(name, acquire, release)
				}
				first()
				Pause(ctx, time.Duration(float64(s.Think)*(0.5+rand.Float64())))
			}
		})
	}
	opened.Wait()
	return l
}

// Pair acquires and releases a lock once and returns both latencies. Cancellation of the context is not a
// failure.
func (l *Load) Pair(
	stop context.Context, c *mortise.Client, owner, name string, timeout time.Duration,
) (acquire, release time.Duration, ok bool) {
	ctx, cancel := context.WithTimeout(stop, timeout)
	defer cancel()
	started := time.Now()
	g, err := c.Lock(ctx, name)
	if err != nil {
		if stop.Err() == nil {
			l.Report("%s: lock %s after %v: %v", owner, name, time.Since(started).Round(time.Millisecond), err)
		}
		return 0, 0, false
	}
	acquire = time.Since(started)
	l.enter(owner, name, g.Token(), acquire)
	if err := g.Err(); err != nil {
		l.Report("%s: %s with token %d was lost: %v", owner, name, g.Token(), err)
	}
	l.leave(name)
	end, cancelEnd := context.WithTimeout(context.Background(), timeout)
	defer cancelEnd()
	started = time.Now()
	if err := g.Release(end); err != nil {
		l.Report("%s: release %s with token %d: %v", owner, name, g.Token(), err)
	}
	l.Pairs.Add(1)
	return acquire, time.Since(started), true
}

func (l *Load) enter(owner, name string, token mortise.Token, took time.Duration) {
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
	l.Worst = max(l.Worst, took)
}

func (l *Load) leave(name string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.names[name].holder = ""
}

// Report records a violation, with which Stop fails the test.
func (l *Load) Report(format string, args ...any) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.errs = append(l.errs, fmt.Sprintf(format, args...))
}

// Stop ends the load and reports the recorded failures.
func (l *Load) Stop() {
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
	l.t.Logf("load: %d pairs, the longest acquire took %v", l.Pairs.Load(), l.Worst.Round(time.Millisecond))
	if l.Pairs.Load() == 0 {
		l.t.Error("the load completed no pairs")
	}
}
