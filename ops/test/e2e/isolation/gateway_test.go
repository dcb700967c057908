//go:build system

package isolation

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc/status"

	"github.com/mortise-lock/mortise/gateway/core"
	"github.com/mortise-lock/mortise/ops/test/cluster"
	"github.com/mortise-lock/mortise/ops/test/e2e"
	"github.com/mortise-lock/mortise/proto/fast"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/reason"
)

// inboxMiB is the size of the event loop's inbox, which any flood fills.
const inboxMiB = 4

// roomFor returns the setting of limits.calls that n small unary requests fill.
func roomFor(n int) int { return n * core.CostlyCallUnits }

// gatewayCases attack the resources that a request uses between the gateway's service and the nodes. Each pool of calls
// is filled once on a stream, and once by unary requests.
var gatewayCases = []isolationCase{
	{name: "sessions", quiet: true, config: "limits: {sessions: 200}", maxGrowthMiB: growthFor(0),
		attack: (*isolationCluster).leakSessions},
	{name: "streams", quiet: true, config: fmt.Sprintf("limits: {sessions: 50, calls: %d}", roomFor(20)),
		maxGrowthMiB: growthFor(0), attack: (*isolationCluster).leakStreams},
	{name: "calls", quiet: true, config: "limits: {calls: 2000}", maxGrowthMiB: growthFor(8),
		attack: (*isolationCluster).leakWaits},
	{name: "repeat_calls", quiet: true, config: "limits: {calls: 2000}", maxGrowthMiB: growthFor(inboxMiB + 8),
		attack: (*isolationCluster).floodRepeats},
	{name: "upkeep_calls", quiet: true, config: "limits: {calls: 500}", maxGrowthMiB: growthFor(inboxMiB + 2),
		attack: (*isolationCluster).floodCancels},
	{name: "renewal_calls", quiet: true, config: "limits: {calls: 500}", maxGrowthMiB: growthFor(inboxMiB + 2),
		attack: (*isolationCluster).floodStreamKeepAlives},
	{name: "unary_calls", quiet: true, config: fmt.Sprintf("limits: {calls: %d}", roomFor(100)),
		maxGrowthMiB: growthFor(0), attack: (*isolationCluster).leakCalls},
	{name: "unary_upkeep_calls", quiet: true, config: fmt.Sprintf("limits: {calls: %d}", roomFor(20)),
		maxGrowthMiB: growthFor(inboxMiB), attack: (*isolationCluster).floodCloses},
	{name: "unary_renewal_calls", quiet: true, config: fmt.Sprintf("limits: {calls: %d}", roomFor(20)),
		maxGrowthMiB: growthFor(inboxMiB), attack: (*isolationCluster).floodKeepAlives},
	{name: "listing_rows", quiet: true, config: smallBuffers, maxGrowthMiB: growthFor(bufferMiB),
		attack: (*isolationCluster).floodListings},
	// The worker is slowed down, or it could keep up with the gateway.
	{name: "fast_ops", limits: `{"Worker": {"StepRequests": 1}}`, maxGrowthMiB: growthFor(inboxMiB + 16),
		attack: (*isolationCluster).floodFastOps},
	{name: "inbox", quiet: true, maxGrowthMiB: growthFor(inboxMiB), attack: (*isolationCluster).floodInbox},
	// The cancels also fill a memtable of the log store. The rejections of cancels can accumulate up to the limit on
	// unread replies, which is therefore scaled down.
	{name: "node_outbox", config: fmt.Sprintf("limits: {calls: 8192, buffer_mib: %d}", bufferMiB),
		maxGrowthMiB: growthFor(inboxMiB + 64), attack: (*isolationCluster).floodNodeOutbox},
	{name: "unread_replies", config: smallBuffers, maxGrowthMiB: growthFor(inboxMiB + 3*bufferMiB),
		attack: (*isolationCluster).readNoReplies},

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

// awaitDenials waits until the node has denied the use of a resource that no rejection names.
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

// hostileStream is a stream that records its rejections.
type hostileStream struct {
	stream  *e2e.RawStream
	mu      sync.Mutex // serializes Send
	replies atomic.Int64
}

func (c *isolationCluster) openHostileStream(t *testing.T, r *rejections) *hostileStream {
	return watchHostileStream(c.stream(t), r)
}

func watchHostileStream(stream *e2e.RawStream, r *rejections) *hostileStream {
	s := &hostileStream{stream: stream}
	go func() {
		for f, err := s.stream.Recv(); err == nil; f, err = s.stream.Recv() {
			for _, reply := range f.Replies {
				r.add(reply.GetFailure())
			}
			s.replies.Add(int64(len(f.Replies)))
		}
	}()
	return s
}

// send sends a frame of n calls. It ignores errors, since the node may end the stream at any time.
func (s *hostileStream) send(n int, call func() *lockv1.Call) {
	calls := make([]*lockv1.Call, n)
	for i := range calls {
		calls[i] = call()
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	_ = s.stream.Send(calls...)
}

// sendAndWait is like send, and waits for a reply to each call.
func (s *hostileStream) sendAndWait(t *testing.T, n int, call func() *lockv1.Call) {
	t.Helper()
	want := s.replies.Load() + int64(n)
	s.send(n, call)
	for deadline := time.Now().Add(time.Minute); s.replies.Load() < want; time.Sleep(time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatal("some calls got no reply")
		}
	}
}

// always returns the argument of send for a frame that repeats one call.
func always(call *lockv1.Call) func() *lockv1.Call { return func() *lockv1.Call { return call } }

// keepCalling runs goroutines that call f at most once per period, until the test ends. They call at the same times:
// with a pause after each call, they would spread out to the server's pace, and stay below a limit on concurrency.
func keepCalling(t *testing.T, goroutines int, period time.Duration, f func()) {
	start := time.Now()
	for range goroutines {
		go func() {
			for ctx := t.Context(); ctx.Err() == nil; time.Sleep(period - time.Since(start)%period) {
				f()
			}
		}()
	}
}

// leakSessions opens sessions until one is rejected. Its existing ones can still use further streams, as they must
// after the failure of another gateway.
func (c *isolationCluster) leakSessions(t *testing.T) {
	existing := e2e.OpenUnarySession(t, c.hostile)
	renew := always(e2e.KeepAliveCall(new(lockv1.KeepAliveRequest)))
	for n := 0; ; n++ {
		s, err := e2e.OpenStream(t.Context(), c.hostile, "hostile")
		if reason.FromError(err) == reason.Overloaded {
			e2e.Figure(t, "rejected after %d sessions: %v", n, err)
			break
		} else if err != nil || n == 200 {
			t.Fatalf("after %d sessions: got %v, want a rejection before the limit", n, err)
		}
		watched := watchHostileStream(s, new(rejections))
		keepCalling(t, 1, 10*time.Second, func() { watched.send(1, renew) }) // an unused session stops counting
	}
	_, r, err := e2e.StartStream(t.Context(), c.hostile, existing, e2e.AcquireCall(1, "hostile/1"))
	if !r.GetAcquire().GetGranted() {
		t.Errorf("an acquire of an existing session: %v, %v", r, err)
	}
}

// leakStreams uses one session on all streams, so that the limit of sessions does not apply. Those beyond the
// limit still renew, and then end.
func (c *isolationCluster) leakStreams(t *testing.T) {
	var r rejections
	session, renew := e2e.OpenUnarySession(t, c.hostile), e2e.KeepAliveCall(new(lockv1.KeepAliveRequest))
	for range 120 {
		s, reply, err := e2e.StartStream(t.Context(), c.hostile, session, renew)
		if reply.GetKeepAlive() == nil {
			t.Fatalf("a renewal on a further stream: %v, %v", reply, err)
		}
		go func() {
			_, err := s.Recv()
			r.addError(err)
		}()
	}
	r.await(t, "streams")
}

// leakWaits starts acquires that wait forever, until one is rejected. It stays within the limits of a registration and
// the default rate of a lock.
func (c *isolationCluster) leakWaits(t *testing.T) {
	const locks, framesPerStream = 256, 8
	var r rejections
	holder := e2e.OpenUnarySession(t, c.hostile)
	for i := range locks {
		name := fmt.Sprint("hostile/", i)
		e2e.Must(c.hostile.Acquire(t.Context(), &lockv1.AcquireRequest{SessionId: holder, Name: name}))(t)
	}
	var s *hostileStream
	var seq uint64
	for frames := 0; !r.has("calls"); frames++ {
		if frames == 300 {
			t.Fatal("the gateway accepts any number of waits")
		} else if frames%framesPerStream == 0 {
			s = c.openHostileStream(t, &r)
		}
		s.sendAndWait(t, core.MaxFrameCalls, func() *lockv1.Call {
			seq++
			return e2e.WaitCall(seq, fmt.Sprint("hostile/", seq%locks))
		})
	}
	e2e.Figure(t, "rejected after about %d waits", seq)
	c.WantFull(t, c.node, "gateway_calls", "hostile")
}

// floodRepeats fills the limit with waits, and then sends new acquires that pretend to be repeats.
func (c *isolationCluster) floodRepeats(t *testing.T) {
	s := c.openHostileStream(t, new(rejections)) // the full gateway would reject OpenSession
	c.leakWaits(t)
	var seq uint64
	keepCalling(t, 1, 50*time.Millisecond, func() {
		s.send(core.MaxFrameCalls, func() *lockv1.Call {
			seq++
			call := e2e.WaitCall(seq, "hostile/1")
			call.GetAcquire().FirstAttempt = false
			return call
		})
	})
	c.awaitDenials(t, "gateway_repeat_calls")
}

func (c *isolationCluster) floodCancels(t *testing.T) {
	var r rejections
	s := c.openHostileStream(t, &r)
	keepCalling(t, 1, 50*time.Millisecond, func() {
		s.send(core.MaxFrameCalls, always(e2e.CancelCall(1, "hostile/1")))
	})
	r.await(t, "upkeep_calls")
}

// leakCalls fills the limit with waiting acquires and blocking Describes. The attacker's own renewals keep working.
func (c *isolationCluster) leakCalls(t *testing.T) {
	var r rejections
	session := e2e.OpenUnarySession(t, c.hostile)
	e2e.Must(c.hostile.Acquire(t.Context(), &lockv1.AcquireRequest{SessionId: session, Name: "hostile/1"}))(t)
	version := e2e.Must(c.hostile.Describe(t.Context(), &lockv1.DescribeRequest{Name: "hostile/2"}))(t).Version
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
	e2e.Must(c.hostile.KeepAlive(t.Context(), &lockv1.KeepAliveRequest{SessionId: session}))(t)
}

// longNames is the number of names of 500 bytes with which a unary request is charged almost as much as four small
// requests. Four such requests then fill an account's share of roomFor(20).
const longNames = 37

func (c *isolationCluster) floodKeepAlives(t *testing.T) {
	var r rejections
	hold := &lockv1.HoldRef{Name: "hostile/" + strings.Repeat("x", 500), Token: 1}
	req := &lockv1.KeepAliveRequest{
		SessionId: e2e.OpenUnarySession(t, c.hostile), Holds: slices.Repeat([]*lockv1.HoldRef{hold}, longNames),
	}
	keepCalling(t, 16, 20*time.Millisecond, func() {
		_, err := c.hostile.KeepAlive(t.Context(), req)
		r.addError(err)
	})
	r.await(t, "renewal_calls")
}

func (c *isolationCluster) floodStreamKeepAlives(t *testing.T) {
	var r rejections
	s := c.openHostileStream(t, &r)
	renew := e2e.KeepAliveCall(&lockv1.KeepAliveRequest{Holds: []*lockv1.HoldRef{{Name: "hostile/1", Token: 1}}})
	keepCalling(t, 1, 200*time.Millisecond, func() { s.send(core.MaxFrameCalls, always(renew)) })
	r.await(t, "renewal_calls")
}

func (c *isolationCluster) floodCloses(t *testing.T) {
	var r rejections
	req := &lockv1.CloseSessionRequest{
		SessionId: e2e.OpenUnarySession(t, c.hostile),
		Names:     slices.Repeat([]string{"hostile/" + strings.Repeat("x", 500)}, longNames),
	}
	keepCalling(t, 16, 20*time.Millisecond, func() {
		_, err := c.hostile.CloseSession(t.Context(), req)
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
		e2e.Must(c.victim.List(ctx, &lockv1.ListRequest{Prefix: "victim/"}))(t)
	}
}

func (c *isolationCluster) floodFastOps(t *testing.T) {
	var r rejections
	describe := e2e.FastCall(fast.Op{Verb: fast.Describe, Name: "hostile/1"})
	var streams []*hostileStream
	for range 16 {
		streams = append(streams, c.openHostileStream(t, &r))
	}
	keepCalling(t, 1, 500*time.Millisecond, func() {
		for _, s := range streams {
			s.send(core.MaxFrameCalls, always(describe))
		}
	})
	r.await(t, "fast_ops")
	victim := e2e.Must(e2e.OpenStream(t.Context(), c.victim, "victim"))(t)
	for i := range 20 {
		op := fast.Op{Verb: fast.Acquire, Name: fmt.Sprint("victim/fast/", i), Token: 1}
		reply := victim.Do(t, e2e.FastCall(op))
		if !reply.GetAcquire().GetGranted() {
			t.Fatalf("the victim's fast acquire: %v", reply)
		}
		time.Sleep(50 * time.Millisecond)
	}
}

// floodInbox sends closes with empty names, which have the highest charge for their length. The charge of each exceeds
// the whole inbox, so that it is denied even if the event loop keeps up.
func (c *isolationCluster) floodInbox(t *testing.T) {
	const bytesPerName = 64
	end := &lockv1.CloseSessionRequest{Names: make([]string, inboxMiB<<20/bytesPerName+1)}
	call := always(lockv1.NewCall(end))
	s := c.openHostileStream(t, new(rejections))
	keepCalling(t, 1, 100*time.Millisecond, func() { s.send(1, call) })
	c.awaitDenials(t, "gateway_inbox")
}

// floodNodeOutbox keeps sending cancels, which are never shed, faster than the node takes them. They wait in the
// gateway until they reach its limit, which is two windows.
func (c *isolationCluster) floodNodeOutbox(t *testing.T) {
	var r rejections
	cancel := e2e.CancelCall(1, "hostile/1")
	frame := slices.Repeat([]*lockv1.Call{cancel}, core.MaxFrameCalls)
	for range 4 {
		session := e2e.OpenUnarySession(t, c.hostile) // a congested gateway may reject a new session
		// The gateway ends a stream whose replies accumulate, so streams are reopened.
		keepCalling(t, 1, time.Millisecond, func() {
			s, _, _ := e2e.StartStream(t.Context(), c.hostile, session, cancel) // the cancel may be rejected
			if s == nil {
				return
			}
			watchHostileStream(s, &r)
			for s.Send(frame...) == nil {
				time.Sleep(time.Millisecond)
			}
		})
	}
	r.await(t, "upkeep_calls")
}

// readNoReplies sends invalid acquires, whose rejections are much larger, on streams that it does not read.
func (c *isolationCluster) readNoReplies(t *testing.T) {
	frame := slices.Repeat([]*lockv1.Call{e2e.WaitCall(0, "hostile/1")}, core.MaxFrameCalls) // a poll needs a seq
	// Unread requests can fill the listener's buffers first, which closes the connection, so streams are reopened.
	keepCalling(t, 12, time.Second, func() {
		s, err := e2e.OpenStream(t.Context(), c.hostile, "hostile")
		for ; err == nil; err = s.Send(frame...) { // the flow control window that absorbs the first replies varies
			time.Sleep(50 * time.Millisecond)
		}
	})
	c.awaitDenials(t, "gateway_unread_replies")
}
