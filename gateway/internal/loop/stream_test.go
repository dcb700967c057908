package loop

import (
	"context"
	"errors"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/mortise-lock/mortise/gateway/api"
	"github.com/mortise-lock/mortise/gateway/core"
	"github.com/mortise-lock/mortise/gateway/internal/fakenode"
	"github.com/mortise-lock/mortise/gateway/sessiontoken"
	"github.com/mortise-lock/mortise/internal/network/clusterkey"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"github.com/mortise-lock/mortise/shard"
	"github.com/prometheus/client_golang/prometheus"
	"google.golang.org/protobuf/proto"
)

var (
	tokens  = sessiontoken.New(clusterkey.Fixed("0123456789abcdef"))
	session = tokens.Mint(core.Identity{
		Cluster: fakenode.ClusterID, Session: shard.NewSessionID(0, 1, 2), TTL: 10 * time.Second, Client: "c",
	})
)

// prepare returns calls with IDs from 0.
func prepare(caller string, requests ...proto.Message) (calls []*core.Call) {
	for i, req := range requests {
		calls = append(calls, &core.Call{ID: uint64(i), Request: req})
		core.NewReader(tokens, caller, 0).Prepare(calls[i])
	}
	return calls
}

// handler records the final replies to one call.
type handler struct {
	proceed   chan struct{}
	finished  atomic.Int32
	delivered atomic.Bool
}

func (h *handler) Serve() (proto.Message, *lockv1.Failure) {
	<-h.proceed
	return new(lockv1.ListResponse), nil
}

func (h *handler) Finish(_ *core.Reply, delivered bool) {
	h.finished.Add(1)
	h.delivered.Store(delivered)
}

// streamTest is a stream to a running Loop with a real core. Its writer blocks until the test reads from frames.
type streamTest struct {
	*Stream
	t          *testing.T
	node       *fakenode.Node
	disconnect context.CancelFunc
	proceed    chan struct{} // ends the blocking calls
	frames     chan api.Frame
	broken     chan struct{} // makes the writes fail
	ended      chan error
	calls      []*core.Call
}

var errBroken = errors.New("the connection has failed")

// withStream runs f with a fake clock. Once f has ended the stream, each call must have finished once and left nothing.
func withStream(t *testing.T, f func(*testing.T, *streamTest)) {
	synctest.Test(t, func(t *testing.T) {
		s := &streamTest{
			t: t, node: fakenode.New(fakenode.ClusterID, "node:1"), proceed: make(chan struct{}),
			frames: make(chan api.Frame), broken: make(chan struct{}), ended: make(chan error, 1),
		}
		c := core.New(core.Config{Tokens: tokens, Random: rand.Uint64, Limits: core.Limits{Calls: testMaxCalls}})
		start, stop := time.Now(), make(chan struct{})
		l := New(Config{
			Core: c, Clock: func() time.Duration { return time.Since(start) }, SendToNodes: s.node.Send,
			AfterBatch: func([]core.Input, *core.Output, core.Time) {}, BacklogBytes: 4 << 20,
			Registry: prometheus.NewRegistry(),
		})
		s.node.Connect(t, l.Post)
		go l.Run(stop)
		defer close(stop)
		go l.DisconnectSlowReaders(t.Context())
		var ctx context.Context
		ctx, s.disconnect = context.WithCancel(t.Context())
		s.Stream = l.Open(ctx, "c", sync.OnceFunc(func() { close(s.broken) }))
		go func() { s.ended <- s.Serve(s.send) }()
		f(t, s)
		close(s.proceed)
		synctest.Wait()
		for _, c := range s.calls {
			if n := c.State.(*handler).finished.Load(); n != 1 {
				t.Errorf("call %d, a %T, has finished %d times", c.ID, c.Request, n)
			}
		}
		if stats := c.Stats(); stats.Calls+stats.Streams+len(l.receivers.byID) > 0 ||
			l.inbox.Len() > 0 || l.backlogs.Used() != 0 {
			t.Errorf("%+v, %d receivers, %d inputs and %d bytes of replies remain",
				stats, len(l.receivers.byID), l.inbox.Len(), l.backlogs.Used())
		}
	})
}

const testMaxCalls = 1300

func (s *streamTest) send(f api.Frame) error {
	select {
	case s.frames <- f:
		return nil
	case <-s.broken:
		return errBroken
	}
}

// call returns a new call, which blocks if it is a List.
func (s *streamTest) call(req proto.Message) *core.Call {
	c := prepare("c", req)[0]
	_, c.Blocking = req.(*lockv1.ListRequest)
	c.ID, c.State = uint64(len(s.calls)), &handler{proceed: s.proceed}
	s.calls = append(s.calls, c)
	return c
}

func (s *streamTest) start(req proto.Message) *core.Call {
	c := s.call(req)
	s.Post([]*core.Call{c})
	synctest.Wait()
	return c
}

// readAll returns the final replies until the stream ends, and the cause of the end.
func (s *streamTest) readAll() (replies []core.Reply, _ error) {
	for {
		select {
		case f := <-s.frames:
			replies = append(replies, slices.DeleteFunc(f.Replies, func(r core.Reply) bool { return r.More })...)
		case err := <-s.ended:
			return replies, err
		}
	}
}

// acquire returns a request that gets a generated ID if seq is 0.
func acquire(name string, seq uint64) *lockv1.AcquireRequest {
	return &lockv1.AcquireRequest{
		SessionId: session, Name: name, Seq: seq, Poll: seq != 0, WaitMs: new(uint64(3_600_000)),
	}
}

// The stream ends while its writer is blocked, and has calls in every state.
func TestAbruptEnd(t *testing.T) {
	errClosed := errors.New("closed")
	for name, tc := range map[string]struct {
		end  func(*streamTest)
		want error
	}{
		"close":        {func(s *streamTest) { s.Close(errClosed) }, errClosed},
		"disconnect":   {func(s *streamTest) { s.disconnect() }, context.Canceled},
		"failed write": {func(s *streamTest) { s.abortSend() }, errBroken},
		"slow write":   {func(*streamTest) { time.Sleep(writeTimeout * 3 / 2) }, errSlowReader},
		"unread responses": {func(s *streamTest) {
			for range 40 {
				s.start(&lockv1.DescribeRequest{Name: fakenode.Large})
			}
		}, errSlowReader},
		"unread rejections": {func(s *streamTest) {
			for range 10_000 {
				s.Reject(s.call(nil), new(lockv1.Failure))
			}
		}, errSlowReader},
	} {
		t.Run(name, func(t *testing.T) {
			withStream(t, func(t *testing.T, s *streamTest) {
				for _, req := range []proto.Message{
					acquire("written", 0), acquire("generated", 0), acquire("chosen", 1), acquire(fakenode.Wait, 0),
					acquire(fakenode.Wait, 2), new(lockv1.ListRequest), new(lockv1.ExtendRequest),
				} {
					s.start(req)
				}
				tc.end(s)
				synctest.Wait()
				s.start(acquire("late", 3))
				s.start(&lockv1.ExtendRequest{Name: "late", Token: 1})
				s.Reject(s.call(nil), new(lockv1.Failure))
				// The client may have seen a grant whose write has begun, and can repeat an acquire with its own ID.
				held := map[string]bool{"written": true, "chosen": true, "generated": false, "late": false}
				for name, want := range held {
					if s.node.Held(name) != want {
						t.Errorf("the lock %q is held: %t", name, !want)
					}
				}
				if n := s.node.Waiting(); n != 1 {
					t.Errorf("%d acquires wait, want that with the client's ID", n)
				}
				if err := <-s.ended; !errors.Is(err, tc.want) { // a sweep ends the write
					t.Errorf("Serve returned %v, want %v", err, tc.want)
				}
				for _, c := range s.calls[1:] {
					if c.State.(*handler).delivered.Load() {
						t.Errorf("call %d counts as delivered", c.ID)
					}
				}
			})
		})
	}
}

// The writer can take a frame before the end of the stream has closed the outbox.
func TestGrantIsNotWrittenAfterClose(t *testing.T) {
	for range 20 {
		withStream(t, func(t *testing.T, s *streamTest) {
			s.start(new(lockv1.DescribeRequest))
			s.start(acquire("a", 0))
			s.Close(nil)
			replies, _ := s.readAll()
			synctest.Wait()
			if len(replies) != 1 || s.node.Held("a") {
				t.Fatalf("got %d replies, and the lock is held: %t", len(replies), s.node.Held("a"))
			}
		})
	}
}

func TestOrderlyEnd(t *testing.T) {
	for name, tc := range map[string]struct {
		end func(*streamTest)
		// want has the reasons in the replies to a waiting acquire and a slow release, and then that of the end.
		want []string
	}{
		"last frame": {func(s *streamTest) { s.CloseSend() }, []string{"", "", ""}},
		"shutdown": {func(s *streamTest) { s.loop.Shutdown() },
			[]string{reason.ShuttingDown, "", reason.ShuttingDown}},
		"abort and idleness": {func(s *streamTest) { s.Post([]*core.Call{{ID: 0, Abort: true}}) },
			[]string{reason.Cancelled, "", reason.StreamIdleTimeout}},
		"reused ID": {func(s *streamTest) {
			c := s.call(new(lockv1.DescribeRequest))
			c.ID = 0
			s.Post([]*core.Call{c})
		}, []string{reason.Protocol}},
	} {
		t.Run(name, func(t *testing.T) {
			withStream(t, func(t *testing.T, s *streamTest) {
				s.start(acquire(fakenode.Wait, 0))
				s.start(&lockv1.ReleaseRequest{Name: fakenode.Wait, Token: 1})
				tc.end(s)
				synctest.Wait()
				s.node.Proceed()
				replies, err := s.readAll()
				var got []string
				for _, r := range replies {
					got = append(got, reason.Of(r.Failure))
				}
				if got = append(got, reason.FromError(err)); !slices.Equal(got, tc.want) {
					t.Errorf("got %q, want %q", got, tc.want)
				}
			})
		})
	}
}

func TestWaitIsNotIdle(t *testing.T) {
	withStream(t, func(t *testing.T, s *streamTest) {
		const wait = core.StreamIdleTimeout * 3 / 2
		start := time.Now()
		s.start(acquire(fakenode.Wait, 0))
		time.AfterFunc(wait, s.node.Proceed)
		replies, err := s.readAll()
		if len(replies) != 1 || replies[0].Failure != nil || time.Since(start) != wait+core.StreamIdleTimeout {
			t.Errorf("got %+v, and %v after %v", replies, err, time.Since(start))
		}
	})
}

// An abort must not free the place of a call whose goroutine remains.
func TestBlockingCallsAreBounded(t *testing.T) {
	withStream(t, func(t *testing.T, s *streamTest) {
		const n, most = 200, testMaxCalls / core.CostlyCallUnits
		for range n {
			s.Post([]*core.Call{{ID: s.start(new(lockv1.ListRequest)).ID, Abort: true}})
		}
		s.loop.Shutdown()
		time.AfterFunc(time.Second, func() { s.Close(nil) })
		replies, _ := s.readAll()
		if running := n - len(replies); running < most/2 || running > most {
			t.Errorf("%d calls have a goroutine, want at most %d", running, most)
		}
	})
}

func TestShutdownAwaitsEarlierStreams(t *testing.T) {
	withStream(t, func(t *testing.T, s *streamTest) {
		replies := make(chan core.Reply)
		go func() {
			replies <- s.loop.Call(t.Context(), prepare("c", &lockv1.ReleaseRequest{Name: fakenode.Wait, Token: 1})[0])
		}()
		synctest.Wait()
		drained := s.loop.Shutdown()
		later := s.loop.Open(t.Context(), "c", nil)
		synctest.Wait()
		if drained() {
			t.Error("the loop is drained during a unary call")
		}
		s.node.Proceed()
		if r := <-replies; r.Failure != nil || !drained() {
			t.Errorf("the call got %v, and drained is %t", r.Failure, drained())
		}
		if err := later.Serve(nil); reason.FromError(err) != reason.ShuttingDown {
			t.Errorf("a later stream ended with %v", err)
		}
	})
}

func TestUnaryCallKeepsItsDeadline(t *testing.T) {
	withStream(t, func(t *testing.T, s *streamTest) {
		defer s.Close(nil)
		ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
		defer cancel()
		r := s.loop.Call(ctx, prepare("c", acquire(fakenode.Wait, 0))[0])
		if r.Failure != nil || ctx.Err() != nil || s.node.Waiting() > 0 {
			t.Errorf("got %v with %d waits, want a result before the deadline", r.Failure, s.node.Waiting())
		}
	})
}
