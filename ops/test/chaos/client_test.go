//go:build system

package chaos

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"github.com/mortise-lock/mortise/ops/test/history"
	mortise "github.com/mortise-lock/mortise/sdk"
	"golang.org/x/sys/unix"
	"google.golang.org/grpc"
)

// now reads the history's clock. CLOCK_MONOTONIC is shared by all processes on the machine.
func now() history.Time {
	var ts unix.Timespec
	if err := unix.ClockGettime(unix.CLOCK_MONOTONIC, &ts); err != nil {
		panic(err)
	}
	return history.Time(ts.Nano())
}

// clientSpec configures a client process. It is sent as one line of JSON on stdin.
type clientSpec struct {
	Index     int // history.Event.Client of the process
	Endpoints []string
	TLS       *mortise.TLSFiles // nil for plaintext
	TTL       time.Duration
	Sessions  int
	Names     []string
	Store     string // Unix socket of the fenced store
	// Canary replaces the random load with a single pass: acquire one lock in every shard, call Describe on
	// each lock in Names, and exit.
	Canary bool
	Shards int
}

// recorder writes events to stdout unbuffered, so that SIGKILL loses none.
type recorder struct {
	mu    sync.Mutex
	out   *json.Encoder
	index int
	call  atomic.Uint64
}

// report is one line of a client's output.
type report struct {
	history.Event
	// Deadline is the lease deadline of the grant of Event.Call. It accompanies BeliefBegins, and is repeated without a
	// Kind after each extension, because a client that is killed cannot report when its grants expired.
	Deadline history.Time
}

func (r *recorder) record(e history.Event) { r.write(report{Event: e}) }

func (r *recorder) write(e report) {
	e.Client, e.Node = r.index, -1
	r.mu.Lock()
	defer r.mu.Unlock()
	if e.At == 0 {
		e.At = now()
	}
	if err := r.out.Encode(e); err != nil {
		os.Exit(3) // the test process has exited
	}
}

// newCall returns a call ID that is unique across client processes.
func (r *recorder) newCall() uint64 { return uint64(r.index)<<32 | r.call.Add(1) }

// runClient is the main function of a client process. It stops when stdin is closed.
func runClient() int {
	in := bufio.NewReader(os.Stdin)
	line, err := in.ReadBytes('\n')
	if err != nil {
		return 2
	}
	var o clientSpec
	if err := json.Unmarshal(line, &o); err != nil {
		fmt.Fprintln(os.Stderr, "chaos client:", err)
		return 2
	}
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	go func() {
		_, _ = io.Copy(io.Discard, in)
		cancel()
	}()
	r := &recorder{out: json.NewEncoder(os.Stdout), index: o.Index}
	if o.Canary {
		return runCanary(ctx, &o, r)
	}
	var wg sync.WaitGroup
	for i := range o.Sessions {
		wg.Go(func() { runSession(ctx, &o, r, i) })
	}
	wg.Wait()
	return 0
}

func openClient(ctx context.Context, o *clientSpec, owner string, opts ...grpc.DialOption) *mortise.Client {
	i := rand.IntN(len(o.Endpoints))
	for {
		c, err := mortise.Open(ctx, mortise.Config{Endpoints: append(o.Endpoints[i:len(o.Endpoints):len(o.Endpoints)],
			o.Endpoints[:i]...), ClientName: owner, SessionTTL: o.TTL,
			TLSFiles: o.TLS, DialOptions: opts})
		if err == nil {
			return c
		}
		if ctx.Err() != nil {
			return nil
		}
		fmt.Fprintln(os.Stderr, "chaos client: open:", err)
		pause(ctx, 200*time.Millisecond)
	}
}

func pause(ctx context.Context, d time.Duration) {
	select {
	case <-ctx.Done():
	case <-time.After(d):
	}
}

// runSession runs random operations in one session until ctx ends, and then closes the session.
func runSession(ctx context.Context, o *clientSpec, r *recorder, i int) {
	owner := fmt.Sprintf("p%d.%d", o.Index, i)
	seqs := newSeqTracker()
	c := openClient(ctx, o, owner, seqs.option())
	if c == nil {
		return
	}
	var busy sync.Map // names in use; seqTracker requires at most one acquire per name
	r.record(history.Event{Kind: history.SessionOpened, Session: owner, TTL: history.Time(o.TTL)})
	var wg sync.WaitGroup
	for range 3 {
		wg.Go(func() {
			for ctx.Err() == nil {
				name := o.Names[rand.IntN(len(o.Names))]
				if rand.IntN(5) == 0 {
					describe(ctx, c, r, owner, name)
				} else if _, taken := busy.LoadOrStore(name, true); !taken {
					hold(ctx, c, r, o, owner, name, seqs)
					busy.Delete(name)
				}
				pause(ctx, rand.N(60*time.Millisecond))
			}
		})
	}
	wg.Wait()
	call := r.newCall()
	r.record(history.Event{Kind: history.Invoke, Op: history.CloseSession, Call: call, Session: owner})
	closeCtx, cancel := context.WithTimeout(context.Background(), 20*time.Second)
	defer cancel()
	e := history.Event{Kind: history.Return, Op: history.CloseSession, Call: call, Session: owner}
	if c.Close(closeCtx) == nil {
		e.Outcome = history.OK
	}
	r.record(e)
	r.record(history.Event{Kind: history.SessionOver, Session: owner})
}

// hold acquires a lock, acts as its holder for a random time, and releases it. The name's prefix selects the
// mode: x/ is exclusive, s/ shared or exclusive, and k/ a semaphore.
func hold(stop context.Context, c *mortise.Client, r *recorder, o *clientSpec, owner, name string, seqs *seqTracker) {
	ctx, cancel := context.WithTimeout(stop, time.Duration(200+rand.IntN(8000))*time.Millisecond)
	defer cancel()
	e := history.Event{
		Op: history.Acquire, Call: r.newCall(), Session: owner, Name: name, WaitFor: -1, Mode: history.Exclusive,
		Permits: 1,
	}
	invoke := e
	invoke.Kind = history.Invoke
	if name[0] == 'k' {
		invoke.Mode, invoke.Limit = history.Counted, 2
	}
	before := seqs.waiting(name)
	waits := mortise.WithOnQueued(func(mortise.Queued) {
		if seq := seqs.waiting(name); seq != before { // an unchanged seq belongs to the previous acquire
			w := e
			w.Kind, w.Op, w.Seq = history.Waiting, 0, seq
			r.record(w)
		}
	})
	var g *mortise.Grant
	var err error
	switch {
	case name[0] == 'k':
		r.record(invoke)
		g, err = c.Acquire(ctx, name, mortise.Permits{Take: 1, Of: 2}, waits)
	case name[0] == 's' && rand.IntN(3) > 0:
		invoke.Mode = history.Shared
		r.record(invoke)
		g, err = c.RLock(ctx, name, waits)
	case rand.IntN(6) == 0:
		invoke.WaitFor = 0
		r.record(invoke)
		g, err = c.TryLock(ctx, name)
	default:
		r.record(invoke)
		g, err = c.Lock(ctx, name, waits)
	}
	e.Mode, e.Limit, e.WaitFor = invoke.Mode, invoke.Limit, invoke.WaitFor
	ret := e
	ret.Kind = history.Return
	if err != nil {
		if errors.Is(err, mortise.ErrHeld) && invoke.WaitFor == 0 && ctx.Err() == nil {
			ret.Outcome = history.Busy
		} else if ctx.Err() != nil {
			ret.Outcome = history.Cancelled // the SDK cancels it in the background
		}
		r.record(ret)
		return
	}
	ret.Outcome, ret.Token, ret.Seq = history.OK, uint64(g.Token()), seqs.ofGrant(name, uint64(g.Token()))
	r.record(ret)
	belief := e
	belief.Token = uint64(g.Token())
	belief.Kind, belief.At = history.BeliefBegins, now()
	start, deadline := belief.At, grantDeadline(g)
	if g.Err() != nil {
		return // lost before it could be used
	}
	r.write(report{belief, max(start, deadline)})
	for end := time.Now().Add(rand.N(400 * time.Millisecond)); time.Now().Before(end) && g.Err() == nil &&
		stop.Err() == nil; {
		if d := grantDeadline(g); g.Err() == nil && d > deadline {
			deadline = d
			r.write(report{e, deadline})
		}
		if invoke.Mode == history.Exclusive && g.Err() == nil {
			write(o.Store, r.index, name, uint64(g.Token()))
		}
		pause(stop, rand.N(80*time.Millisecond))
	}
	at := now()
	if err := g.Err(); err != nil {
		belief.Kind, belief.At = history.BeliefEnds, max(start, lostAt(err, at, deadline))
		r.record(belief)
		if invoke.Mode == history.Exclusive {
			write(o.Store, r.index, name, uint64(g.Token())) // a stale write, to exercise fencing
		}
		return
	}
	belief.Kind, belief.At = history.BeliefEnds, at
	r.record(belief)
	deadline = grantDeadline(g)
	rel := history.Event{
		Kind: history.Invoke, Op: history.Release, Call: r.newCall(), Session: owner, Name: name,
		Token: uint64(g.Token()),
	}
	r.record(rel)
	// After one TTL the outcome is recorded as unknown anyway.
	callCtx, done := context.WithTimeout(context.Background(), o.TTL)
	defer done()
	err = g.Release(callCtx)
	rel.Kind, rel.At = history.Return, 0
	if err == nil && now() < deadline {
		rel.Outcome = history.OK // the lease was still valid, so the server confirmed the release
	}
	r.record(rel)
}

// grantDeadline converts a grant's deadline to the history's clock.
func grantDeadline(g *mortise.Grant) history.Time {
	return now() + history.Time(time.Until(g.Deadline()))
}

// lostAt returns the earliest time at which Grant.Err would have reported the loss: when the SDK recorded it
// or, for an expired lease, the last deadline seen before the loss.
func lostAt(err error, at, deadline history.Time) history.Time {
	var lost *mortise.LostError
	if !errors.As(err, &lost) {
		return at
	}
	at = min(at, now()-history.Time(time.Since(lost.At)))
	if lost.Reason == mortise.LostDeadline {
		at = min(at, deadline)
	}
	return at
}

func describe(stop context.Context, c *mortise.Client, r *recorder, owner, name string) (shard int, ok bool) {
	ctx, cancel := context.WithTimeout(stop, 5*time.Second)
	defer cancel()
	e := history.Event{Kind: history.Invoke, Op: history.Describe, Call: r.newCall(), Session: owner, Name: name}
	r.record(e)
	info, err := c.Describe(ctx, name)
	e.Kind, e.At = history.Return, 0
	if err == nil {
		e.Outcome, e.Waiters, e.Limit = history.OK, info.Waiters, uint32(info.Limit)
		for _, h := range info.Holders {
			e.Holders = append(e.Holders, history.Holder{Session: h.ClientName, Client: h.ClientName,
				Token: uint64(h.Token),
				Mode:  history.Mode(h.Mode), Permits: uint32(h.Permits)})
		}
	}
	r.record(e)
	return info.Shard, err == nil
}

// runCanary records a Served event for each shard that grants a lock, and then describes all names of the
// load.
func runCanary(ctx context.Context, o *clientSpec, r *recorder) int {
	owner := fmt.Sprintf("p%d.probe", o.Index)
	c := openClient(ctx, o, owner)
	if c == nil {
		return 1
	}
	r.record(history.Event{Kind: history.SessionOpened, Session: owner, TTL: history.Time(o.TTL)})
	seen := map[int]bool{}
	for i := 0; len(seen) < o.Shards && ctx.Err() == nil; i++ {
		name := fmt.Sprintf("x/probe/%d", i)
		shard, ok := describe(ctx, c, r, owner, name)
		if !ok || seen[shard] {
			continue
		}
		callCtx, cancel := context.WithTimeout(ctx, 20*time.Second)
		g, err := c.Lock(callCtx, name)
		cancel()
		if err != nil {
			fmt.Fprintln(os.Stderr, "chaos client: canary:", err)
			continue
		}
		r.record(history.Event{Kind: history.Served, Shard: uint32(shard)})
		seen[shard] = true
		_ = g.Release(ctx) // on failure, Close releases it
	}
	for _, name := range o.Names {
		describe(ctx, c, r, owner, name)
	}
	closeCtx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
	defer cancel()
	_ = c.Close(closeCtx)
	r.record(history.Event{Kind: history.SessionOver, Session: owner})
	return 0
}
