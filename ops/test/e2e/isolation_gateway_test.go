package e2e

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/gateway/core"
	"github.com/mortise-lock/mortise/ops/test/cluster"
	"github.com/mortise-lock/mortise/proto/fast"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"google.golang.org/grpc/status"
)

// inboxMiB is the size of the event loop's inbox, which any flood fills.
const inboxMiB = 4

// gatewayCases attack the resources that a request uses between the gateway's service and the nodes.
var gatewayCases = []isolationCase{
	{name: "streams", quiet: true, config: "limits: {streams: 50}", maxGrowthMiB: growthFor(0),
		attack: (*isolationCluster).leakStreams},
	{name: "ops", quiet: true, config: "limits: {ops: 2000}", maxGrowthMiB: growthFor(8),
		attack: (*isolationCluster).leakWaits},
	{name: "upkeep_ops", quiet: true, config: "limits: {ops: 500}", maxGrowthMiB: growthFor(inboxMiB + 2),
		attack: (*isolationCluster).floodCancels},
	{name: "calls", quiet: true, config: "limits: {calls: 100}", maxGrowthMiB: growthFor(0),
		attack: (*isolationCluster).leakCalls},
	{name: "upkeep_calls", quiet: true, config: "limits: {calls: 20}", maxGrowthMiB: growthFor(inboxMiB),
		attack: (*isolationCluster).floodKeepAlives},
	{name: "listing_rows", quiet: true, config: smallBuffers, maxGrowthMiB: growthFor(bufferMiB),
		attack: (*isolationCluster).floodListings},
	// The worker is slowed down, or it could keep up with the gateway.
	{name: "fast_ops", limits: `{"Worker": {"StepRequests": 1}}`, maxGrowthMiB: growthFor(inboxMiB + 16),
		attack: (*isolationCluster).floodFastOps},
	{name: "inbox", quiet: true, maxGrowthMiB: growthFor(inboxMiB), attack: (*isolationCluster).floodInbox},
	// The cancels also fill a memtable of the log store.
	{name: "node_outbox", config: "limits: {ops: 8192}", maxGrowthMiB: growthFor(inboxMiB + 64),
		attack: (*isolationCluster).floodNodeOutbox},
	{name: "unread_events", config: smallBuffers, maxGrowthMiB: growthFor(inboxMiB + 3*bufferMiB),
		attack: (*isolationCluster).readNoEvents},

	{name: "full_leaked_waits", long: true, maxGrowthMiB: 1024, attack: (*isolationCluster).leakWaits},
}

// rejections records the limits that have rejected an attacker. It is safe for concurrent use.
type rejections struct{ limits sync.Map }

func (r *rejections) add(f *lockv1.Failure) {
	if name := f.GetDetail().GetLimitName(); name != "" {
		r.limits.Store(name, true)
	}
}

func (r *rejections) addError(err error) {
	for _, d := range status.Convert(err).Details() {
		if d, ok := d.(*lockv1.ErrorDetail); ok {
			r.add(&lockv1.Failure{Detail: d})
		}
	}
}

func (r *rejections) has(limit string) bool {
	_, ok := r.limits.Load(limit)
	return ok
}

// await waits for a rejection by any of the limits.
func (r *rejections) await(t *testing.T, limits ...string) {
	t.Helper()
	cluster.Eventually(t, time.Minute, fmt.Sprint("a rejection by ", limits), func() error {
		if slices.ContainsFunc(limits, r.has) {
			return nil
		}
		var others []any
		r.limits.Range(func(name, _ any) bool { others = append(others, name); return true })
		return fmt.Errorf("got only %v", others)
	})
}

// awaitDenials waits until the node has denied the use of a resource for which it sends no rejection.
func (c *isolationCluster) awaitDenials(t *testing.T, resource string) {
	t.Helper()
	series := fmt.Sprintf("\nmortise_resource_denials_total{resource=%q} ", resource)
	cluster.Eventually(t, time.Minute, "an increase of"+series, func() error {
		_, body, err := c.Get(c.HTTP, "/metrics")
		if _, value, ok := strings.Cut(body, series); err == nil && (!ok || value[0] == '0') {
			err = fmt.Errorf("got %.1q", value)
		}
		return err
	})
}

// hostileStream is a session stream that records its rejections and stays open until the test ends.
type hostileStream struct {
	stream lockv1.LockService_SessionClient
	mu     sync.Mutex // serializes Send
	echo   atomic.Uint64
	events atomic.Int64
}

func (c *isolationCluster) openHostileStream(t *testing.T, r *rejections) *hostileStream {
	return c.watchHostileStream(t, must(openStream(t.Context(), c.hostile, "hostile"))(t), r)
}

func (c *isolationCluster) watchHostileStream(
	t *testing.T, stream lockv1.LockService_SessionClient, r *rejections,
) *hostileStream {
	s := &hostileStream{stream: stream}
	go func() {
		for f, err := s.stream.Recv(); err == nil; f, err = s.stream.Recv() {
			for _, e := range f.Events {
				r.add(e.GetEnded().GetFailure())
				r.add(e.GetCancelled().GetFailure())
				r.add(e.GetFast().GetFailure())
			}
			s.echo.Store(f.ServerTimeMs)
			s.events.Add(int64(len(f.Events)))
		}
	}()
	keepCalling(t, 1, 5*time.Second, func() { s.send(0, nil) })
	return s
}

// send sends a frame of n operations. It ignores errors, since the node may end the stream at any time.
func (s *hostileStream) send(n int, op func() *lockv1.SessionOp) {
	f := &lockv1.SessionRequest{EchoMs: s.echo.Load()}
	for range n {
		f.Ops = append(f.Ops, op())
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	_ = s.stream.Send(f)
}

// keepCalling runs goroutines that call f, with a pause after each call, until the test ends.
func keepCalling(t *testing.T, goroutines int, pause time.Duration, f func()) {
	for range goroutines {
		go func() {
			for ctx := t.Context(); ctx.Err() == nil; time.Sleep(pause) {
				f()
			}
		}()
	}
}

func (c *isolationCluster) leakStreams(t *testing.T) {
	var r rejections
	for range 60 {
		if s, err := openStream(t.Context(), c.hostile, "hostile"); err != nil && s != nil {
			_, err = s.Recv()
			r.addError(err)
		}
	}
	r.await(t, "streams")
	for want, client := range map[string]lockv1.LockServiceClient{"false": c.hostile, "true": c.victim} {
		header := must(must(client.Session(t.Context()))(t).Header())(t)
		if got := header.Get(lockv1.ReadyHeader); !slices.Equal(got, []string{want}) {
			t.Errorf("the ready header is %q, want %q", got, want)
		}
	}
}

// leakWaits starts acquires that wait forever, until one is rejected. It stays within the limits of a registration and
// the default rate of a lock.
func (c *isolationCluster) leakWaits(t *testing.T) {
	const locks, framesPerStream = 256, 8
	var r rejections
	holder := openUnarySession(t, c.hostile)
	for i := range locks {
		name := fmt.Sprint("hostile/", i)
		must(c.hostile.Acquire(t.Context(), &lockv1.AcquireRequest{SessionId: holder, Name: name}))(t)
	}
	var s *hostileStream
	var seq uint64
	for frames := 0; !r.has("ops"); frames++ {
		if frames == 300 {
			t.Fatal("the gateway accepts any number of waits")
		} else if frames%framesPerStream == 0 {
			s = c.openHostileStream(t, &r)
		}
		want := s.events.Load() + core.MaxFrameOps
		s.send(core.MaxFrameOps, func() *lockv1.SessionOp {
			seq++
			op := acquireOp(seq, fmt.Sprint("hostile/", seq%locks))
			op.GetAcquire().WaitMs = new(uint64(lockv1.MaxWait.Milliseconds()))
			return op
		})
		for deadline := time.Now().Add(time.Minute); s.events.Load() < want; time.Sleep(10 * time.Millisecond) {
			if time.Now().After(deadline) {
				t.Fatal("some acquires got no response")
			}
		}
	}
	figure(t, "rejected after about %d waits", seq)
	c.wantFull(t, c.node, "gateway_ops", "hostile")
}

func cancelOp(name string) func() *lockv1.SessionOp {
	op := &lockv1.SessionOp{Op: &lockv1.SessionOp_Cancel{Cancel: &lockv1.CancelOp{Seq: 1, Name: name}}}
	return func() *lockv1.SessionOp { return op }
}

func (c *isolationCluster) floodCancels(t *testing.T) {
	var r rejections
	s := c.openHostileStream(t, &r)
	keepCalling(t, 1, 50*time.Millisecond, func() { s.send(core.MaxFrameOps, cancelOp("hostile/1")) })
	r.await(t, "upkeep_ops")
}

// leakCalls fills the limit with waiting acquires and blocking Describes. The attacker's own renewals keep working.
func (c *isolationCluster) leakCalls(t *testing.T) {
	var r rejections
	session := openUnarySession(t, c.hostile)
	must(c.hostile.Acquire(t.Context(), &lockv1.AcquireRequest{SessionId: session, Name: "hostile/1"}))(t)
	version := must(c.hostile.Describe(t.Context(), &lockv1.DescribeRequest{Name: "hostile/2"}))(t).Version
	wait := new(uint64(30_000))
	keepCalling(t, 60, time.Second, func() {
		_, err := c.hostile.Acquire(t.Context(),
			&lockv1.AcquireRequest{SessionId: session, Name: "hostile/1", WaitMs: wait})
		r.addError(err)
	})
	keepCalling(t, 60, time.Second, func() {
		_, err := c.hostile.Describe(t.Context(),
			&lockv1.DescribeRequest{Name: "hostile/2", Version: version, WaitMs: wait})
		r.addError(err)
	})
	r.await(t, "calls")
	must(c.hostile.KeepAlive(t.Context(), &lockv1.KeepAliveRequest{SessionId: session}))(t)
}

func (c *isolationCluster) floodKeepAlives(t *testing.T) {
	var r rejections
	hold := &lockv1.HoldRef{Name: "hostile/" + strings.Repeat("x", 500), Token: 1}
	req := &lockv1.KeepAliveRequest{
		SessionId: openUnarySession(t, c.hostile), Holds: slices.Repeat([]*lockv1.HoldRef{hold}, 100),
	}
	keepCalling(t, 16, 20*time.Millisecond, func() {
		_, err := c.hostile.KeepAlive(t.Context(), req)
		r.addError(err)
	})
	r.await(t, "upkeep_calls")
}

func (c *isolationCluster) floodListings(t *testing.T) {
	var r rejections
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	req := &lockv1.ListRequest{Prefix: "victim/", PageSize: new(uint32(core.MaxPageSize))}
	keepCalling(t, 400, 100*time.Millisecond, func() {
		_, err := c.hostile.List(ctx, req)
		r.addError(err)
	})
	r.await(t, "listing_rows")
	for range 10 {
		must(c.victim.List(ctx, &lockv1.ListRequest{Prefix: "victim/"}))(t)
	}
}

func (c *isolationCluster) floodFastOps(t *testing.T) {
	var r rejections
	op := &lockv1.SessionOp{Op: &lockv1.SessionOp_Fast{Fast: &lockv1.FastOp{Verb: fast.Describe, Name: "hostile/1"}}}
	var streams []*hostileStream
	for range 16 {
		streams = append(streams, c.openHostileStream(t, &r))
	}
	keepCalling(t, 1, 500*time.Millisecond, func() {
		for _, s := range streams {
			s.send(core.MaxFrameOps, func() *lockv1.SessionOp { return op })
		}
	})
	r.await(t, "fast_ops")
	for i := range 20 {
		victim := rawStream{must(openStream(t.Context(), c.victim, "victim"))(t), t} // a raw one goes stale in 30 s
		e := victim.do(&lockv1.SessionOp{Op: &lockv1.SessionOp_Fast{
			Fast: &lockv1.FastOp{Verb: fast.Acquire, Name: fmt.Sprint("victim/fast/", i), Token: 1},
		}})
		if !e.GetFast().GetOk() {
			t.Fatalf("the victim's fast acquire: %v", e)
		}
		time.Sleep(50 * time.Millisecond)
	}
}

// floodInbox requests inventories of all shards, which have the highest charge for their length.
func (c *isolationCluster) floodInbox(t *testing.T) {
	op := &lockv1.SessionOp{Op: &lockv1.SessionOp_Inventory{Inventory: &lockv1.InventoryOp{}}}
	s := c.openHostileStream(t, new(rejections))
	keepCalling(t, 1, 50*time.Millisecond, func() {
		for range 16 {
			s.send(100, func() *lockv1.SessionOp { return op })
		}
	})
	c.awaitDenials(t, "gateway_inbox")
}

// floodNodeOutbox keeps sending cancels, which are never shed, faster than the node takes them. They wait in the
// gateway until they reach its limit, which is two windows.
func (c *isolationCluster) floodNodeOutbox(t *testing.T) {
	var r rejections
	for range 4 {
		s := c.openHostileStream(t, &r)
		keepCalling(t, 1, time.Millisecond, func() { s.send(core.MaxFrameOps, cancelOp("hostile/1")) })
	}
	r.await(t, "upkeep_ops")
}

// readNoEvents sends invalid acquires, whose rejections are much larger, on streams that it does not read.
func (c *isolationCluster) readNoEvents(t *testing.T) {
	invalid := []*lockv1.SessionOp{acquireOp(0, "hostile/1")}
	frame := &lockv1.SessionRequest{Ops: slices.Repeat(invalid, core.MaxFrameOps)}
	for range 12 {
		s := must(openStream(t.Context(), c.hostile, "hostile"))(t)
		go func() {
			for s.Send(frame) == nil { // the flow control window that absorbs the first events varies
				time.Sleep(50 * time.Millisecond)
			}
		}()
	}
	c.awaitDenials(t, "gateway_unread_events")
}
