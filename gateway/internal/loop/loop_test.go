package loop

import (
	"context"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/mortise-lock/mortise/gateway/core"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"github.com/prometheus/client_golang/prometheus"
	"google.golang.org/grpc/codes"
	"google.golang.org/protobuf/proto"
)

// newIdleLoop returns a Loop whose inputs the test takes.
func newIdleLoop() *Loop {
	return New(Config{
		Clock: func() time.Duration { return 0 }, BacklogBytes: testBacklogBytes, Registry: prometheus.NewRegistry(),
	})
}

// A stream's reader waits once its account has used its share of the lane, and continues after the input's turn.
func TestFullLaneOfRenewalsBlocksTheReader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newIdleLoop()
		defer l.close()
		s, posted := l.Open(t.Context(), "c", nil), 0
		go func() {
			for ; posted < 10; posted++ {
				s.Post(prepare("c", &lockv1.ExtendRequest{Name: strings.Repeat("x", 1<<20)}))
			}
		}()
		synctest.Wait()
		if posted > 4 {
			t.Errorf("the reader has posted %d MiB", posted)
		}
		for len(l.take(nil)) > 0 {
			synctest.Wait()
		}
		if posted != 10 {
			t.Errorf("the reader has stopped after %d frames", posted)
		}
	})
}

// Nothing that a client has sent keeps its next renewal from being read. A blocked Post would deadlock the test.
func TestFullLaneRejectsCallsAndReadsOn(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newIdleLoop()
		defer l.close()
		s := l.Open(t.Context(), "c", nil)
		s.Post(prepare("c", &lockv1.DescribeRequest{Name: strings.Repeat("x", 4<<20)}))
		calls := prepare("c",
			&lockv1.AcquireRequest{Seq: 1, FirstAttempt: true}, &lockv1.AcquireRequest{Seq: 1},
			&lockv1.ReleaseRequest{}, &lockv1.KeepAliveRequest{})
		abort := &core.Call{ID: 9, Abort: true}
		s.Post(append(slices.Clone(calls), abort))
		later := prepare("c", &lockv1.ExtendRequest{})[0]
		s.Post([]*core.Call{later})

		frame, _, _ := s.out.take()
		var got []codes.Code
		for _, r := range frame.Replies {
			got = append(got, codes.Code(r.Failure.GetCode()))
			if reason.Of(r.Failure) != reason.Overloaded || r.Failure.Detail.RetryAfterMs == 0 {
				t.Errorf("got %v, want an overload with a delay", r.Failure)
			}
		}
		want := []codes.Code{codes.ResourceExhausted, codes.Unavailable, codes.Unavailable}
		if !slices.Equal(got, want) {
			t.Errorf("got the rejections %v, want %v (G4)", got, want)
		}
		batch := l.take(nil)
		if !carries(batch, calls[3]) || !carries(batch, later) {
			t.Error("the next batch lacks a renewal")
		}
		if !carries(append(batch, l.take(nil)...), abort) {
			t.Error("the abort was dropped")
		}
	})
}

func carries(batch []core.Input, c *core.Call) bool {
	return slices.ContainsFunc(batch, func(in core.Input) bool { return slices.Contains(in.Calls, c) })
}

func TestRenewalsOvertakeTheirCallersBacklog(t *testing.T) {
	for _, unary := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			l := newIdleLoop()
			defer l.close()
			s := l.Open(t.Context(), "busy", nil)
			post := func(req proto.Message) *core.Call {
				c := prepare("busy", req)[0]
				if unary {
					go l.Call(t.Context(), c)
				} else {
					s.Post([]*core.Call{c})
				}
				return c
			}
			for range 4000 {
				post(&lockv1.AcquireRequest{})
			}
			for _, req := range []proto.Message{&lockv1.KeepAliveRequest{}, &lockv1.ExtendRequest{}} {
				synctest.Wait()
				renewal := post(req)
				synctest.Wait()
				if !carries(l.take(nil), renewal) {
					t.Errorf("unary %t: the next batch lacks the %T", unary, req)
				}
			}
		})
	}
}

// The core would end the stream without the calls that the last frame has overtaken.
func TestLastFrameFollowsBothLanes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newIdleLoop()
		s := l.Open(t.Context(), "c", nil)
		for range 3 {
			s.Post(prepare("c", &lockv1.ExtendRequest{Name: strings.Repeat("x", 1<<20)}, &lockv1.ReleaseRequest{}))
		}
		go s.CloseSend()
		for calls, last := 0, false; !last; {
			synctest.Wait()
			for _, in := range l.take(nil) {
				calls, last = calls+len(in.Calls), in.Last
				if last && calls != 6 {
					t.Fatalf("the last frame follows %d of 6 calls", calls)
				}
			}
		}
	})
}

// The caller disconnects while its grant is queued in the inbox, so the core sees the grant before the disconnect. The
// test takes the place of the loop to force that order.
func TestGrantRacingWithDisconnectIsReturned(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l, c, replies := newIdleLoop(), prepare("c", &lockv1.AcquireRequest{})[0], make(chan core.Reply)
		ctx, disconnect := context.WithCancel(t.Context())
		go func() { replies <- l.Call(ctx, c) }()
		synctest.Wait()
		disconnect()
		synctest.Wait()
		batch, grant := l.take(nil), &lockv1.AcquireResponse{Granted: true}
		if len(batch) != 2 || !batch[1].Calls[0].Abort {
			t.Fatalf("got %+v, want the call and its abort", batch)
		}
		l.dispatch(&core.Output{Streams: []core.StreamSend{
			{Stream: batch[0].Stream, Replies: []core.Reply{{Call: c, Response: grant}}},
		}})
		if r := <-replies; r.Response != grant {
			t.Errorf("got %+v, want the grant, which only the caller can undo", r)
		}
	})
}
