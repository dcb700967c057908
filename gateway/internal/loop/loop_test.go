package loop

import (
	"context"
	"slices"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/mortise-lock/mortise/gateway/core"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/prometheus/client_golang/prometheus"
	"google.golang.org/protobuf/proto"
)

// newIdleLoop returns a Loop whose inputs the test takes.
func newIdleLoop() *Loop {
	return New(Config{
		Clock: func() time.Duration { return 0 }, BacklogBytes: testBacklogBytes, Registry: prometheus.NewRegistry(),
	})
}

func TestAccountsTakeTurnsInInbox(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const streams, frameBytes, greedy, modest = 100, 100 << 10, 1, 2
		l := newIdleLoop()
		for range streams {
			go func() {
				for from := new(sender); t.Context().Err() == nil; {
					l.postFor(from, "greedy", core.Input{Stream: greedy}, frameBytes)
				}
			}()
		}
		t.Cleanup(l.close)
		for range 50 {
			synctest.Wait()
			if n, most := l.clients.Len(), maxInboxBytes/frameBytes+streams; n > most {
				t.Fatalf("%d frames are queued, want at most %d", n, most)
			}
			l.postFor(new(sender), "modest", core.Input{Stream: modest}, 100)
			batch := l.take(nil)
			if !slices.ContainsFunc(batch, func(in core.Input) bool { return in.Stream == modest }) ||
				len(batch) > batchBytes/frameBytes+2 {
				t.Fatalf("the batch has %d inputs; want a few, including that of the modest account", len(batch))
			}
		}
	})
}

// Without access control, a stream's account changes from its address to its client name.
func TestInboxKeepsOrderWhenAccountChanges(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l, from := newIdleLoop(), new(sender)
		go func() {
			for i, account := range []string{"address", "address", "name", "name"} {
				l.postFor(from, account, core.Input{Stream: core.StreamID(i)}, batchBytes)
			}
		}()
		for want := range core.StreamID(4) {
			synctest.Wait()
			if batch := l.take(nil); len(batch) != 1 || batch[0].Stream != want {
				t.Fatalf("got %v, want input %d", batch, want)
			}
		}
		if from.account != "name" || l.bytes.Used() != 0 {
			t.Errorf("the account is %q, and %d bytes remain charged", from.account, l.bytes.Used())
		}
	})
}

func TestFrameIsChargedForEmptyEntries(t *testing.T) {
	const n = 1000
	for _, requests := range [][]proto.Message{
		make([]proto.Message, n),
		{&lockv1.KeepAliveRequest{Holds: make([]*lockv1.HoldRef, n)}},
		{&lockv1.CloseSessionRequest{Names: make([]string, n)}},
	} {
		l := newIdleLoop()
		l.Open(t.Context(), "c", nil).Post(prepare("c", requests...))
		if size := l.bytes.Used(); size < n*messageBytes {
			t.Errorf("%T: the charge for %d entries is %d", requests[0], n, size)
		}
	}
}

// A starved loop runs seldom. If a batch left modest accounts behind, their renewals would queue without a bound.
func TestBatchDrainsModestAccounts(t *testing.T) {
	const accounts, frames, greedy, modest = 400, 8, 1, 2
	l := newIdleLoop()
	for range 4 {
		l.postFor(new(sender), "greedy", core.Input{Stream: greedy}, batchBytes)
	}
	for i := range accounts * frames {
		l.postFor(new(sender), strconv.Itoa(i%accounts), core.Input{Stream: modest}, 200)
	}
	counts := map[core.StreamID]int{}
	for _, in := range l.take(nil) {
		counts[in.Stream]++
	}
	if counts[modest] != accounts*frames || counts[greedy] != 1 {
		t.Errorf("the batch has %d of %d modest inputs and %d greedy ones, want all and one",
			counts[modest], accounts*frames, counts[greedy])
	}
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
			s.Post(prepare("c", &lockv1.ExtendRequest{Name: strings.Repeat("x", batchBytes)}, &lockv1.ReleaseRequest{}))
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
