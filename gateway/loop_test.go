package gateway

import (
	"slices"
	"strconv"
	"testing"
	"testing/synctest"

	"github.com/mortise-lock/mortise/gateway/core"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
)

func TestAccountsTakeTurnsInInbox(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const streams, frameBytes, greedy, modest = 100, 100 << 10, 1, 2
		l := newLoop(nil)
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
		l, from := newLoop(nil), new(sender)
		go func() {
			for i, account := range []string{"address", "address", "name", "name"} {
				l.postFor(from, account, core.Input{Call: core.CallID(i)}, batchBytes)
			}
		}()
		for want := range core.CallID(4) {
			synctest.Wait()
			if batch := l.take(nil); len(batch) != 1 || batch[0].Call != want {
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
	for _, calls := range [][]*lockv1.Call{
		slices.Repeat([]*lockv1.Call{{}}, n),
		{{Request: &lockv1.Call_KeepAlive{KeepAlive: &lockv1.KeepAliveRequest{Holds: make([]*lockv1.HoldRef, n)}}}},
		{{Request: &lockv1.Call_Close{Close: &lockv1.CloseSessionRequest{Names: make([]string, n)}}}},
	} {
		if size := frameSize(&lockv1.SessionRequest{Calls: calls}); size < n*messageBytes {
			t.Errorf("%T: the charge for %d entries is %d", calls[0].Request, n, size)
		}
	}
}

// A starved loop runs seldom. If a batch left modest accounts behind, their renewals would queue without a bound.
func TestBatchDrainsModestAccounts(t *testing.T) {
	const accounts, frames, greedy, modest = 400, 8, 1, 2
	l := newLoop(nil)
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

func TestUnaryRenewalsOvertakeTheirCallersBacklog(t *testing.T) {
	l := newLoop(nil)
	post := func(request any) {
		in := core.Input{Caller: "busy", Request: request}
		l.postFor(new(sender), inboxAccount(in), in, 100)
	}
	for range 4000 {
		post(&lockv1.AcquireRequest{})
	}
	for _, renewal := range []any{&lockv1.KeepAliveRequest{}, &lockv1.ExtendRequest{}} {
		post(renewal)
		if !slices.ContainsFunc(l.take(nil), func(in core.Input) bool { return in.Request == renewal }) {
			t.Errorf("the next batch lacks the %T", renewal)
		}
	}
}
