package inbox

import (
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/gateway/core"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"google.golang.org/protobuf/proto"
)

// frame returns an input whose Caller is the account of its calls.
func frame(account string, requests ...proto.Message) core.Input {
	in := core.Input{Kind: core.StreamFrame, Caller: account}
	for i, request := range requests {
		c := &core.Call{ID: uint64(i), Request: request}
		core.NewReader(nil, account, 0).Prepare(c)
		in.Calls = append(in.Calls, c)
	}
	return in
}

func read(bytes int) proto.Message { return &lockv1.DescribeRequest{Name: strings.Repeat("x", bytes)} }

func renewal(bytes int) proto.Message { return &lockv1.ExtendRequest{Name: strings.Repeat("x", bytes)} }

func hasCaller(batch []core.Input, account string) bool {
	return slices.ContainsFunc(batch, func(in core.Input) bool { return in.Caller == account })
}

func drain(b *Inbox, now core.Time) (inputs []core.Input) {
	for b.Len() > 0 {
		inputs = append(inputs, b.Take(nil, now)...)
	}
	return inputs
}

func TestAccountsTakeTurns(t *testing.T) {
	b := New()
	for range 1000 {
		b.Post(new(Sender), frame("greedy", read(10<<10)), 0)
	}
	for range 50 {
		b.Post(new(Sender), frame("modest", read(10)), 0)
		if batch := b.Take(nil, 0); !hasCaller(batch, "modest") || len(batch) > 5 {
			t.Fatalf("the batch has %d inputs; want a few, including that of the modest account", len(batch))
		}
	}
}

func TestRenewalWaitsForNoRoundOfTurns(t *testing.T) {
	b := New()
	for i := range 5000 {
		b.Post(new(Sender), frame(strconv.Itoa(i), read(10)), 0)
	}
	for range 20 {
		b.Post(new(Sender), frame("holder", read(10), renewal(10)), 0)
		if first := b.Take(nil, 0)[0]; len(first.Calls) != 1 || !first.Calls[0].IsRenewal() {
			t.Fatalf("the batch starts with %+v, want the renewal", first)
		}
	}
}

// Neither lane gains from large inputs.
func TestLanesShareBytes(t *testing.T) {
	const small, large, total = 100, 4 * batchBytes, 200 * batchBytes
	for _, sizes := range [][lanes]int{{small, small}, {small, large}, {large, small}} {
		b := New()
		for lane, request := range []proto.Message{renewal(sizes[renewals]), read(sizes[others])} {
			for range total / sizes[lane] {
				b.Post(new(Sender), frame("c", request), 0)
			}
		}
		var served [lanes]int
		for served[renewals]+served[others] < total {
			for _, in := range b.Take(nil, 0) {
				lane := others
				if in.Calls[0].IsRenewal() {
					lane = renewals
				}
				served[lane] += inputBytes + in.Calls[0].Bytes
			}
		}
		if share := 100 * served[renewals] / total; share < 70 || share > 80 {
			t.Errorf("inputs of %v bytes: renewals got %d%%, want three quarters", sizes, share)
		}
	}
}

func TestInputsReportTheirWait(t *testing.T) {
	b := New()
	b.Post(new(Sender), frame("c", read(10)), time.Second)
	b.Post(new(Sender), frame("c", read(10)), 2*time.Second)
	if got := drain(b, 5*time.Second); got[0].Waited != 4*time.Second || got[1].Waited != 3*time.Second {
		t.Errorf("got %+v, want waits of 4 s and 3 s", got)
	}
}

func TestOldInputsTakeTurns(t *testing.T) {
	b := New()
	for range 1000 {
		b.Post(new(Sender), frame("greedy", read(10)), 0)
	}
	const now, modestCalls = time.Minute, 3
	for range modestCalls {
		b.Post(new(Sender), frame("modest", read(10)), now)
	}
	served := slices.DeleteFunc(b.Take(nil, now), func(in core.Input) bool { return in.Caller != "modest" })
	if len(served) != modestCalls {
		t.Errorf("the first batch has %d of the other account's %d calls", len(served), modestCalls)
	}
}

// Without access control, a stream's account changes from its address to its client name.
func TestOrderSurvivesChangeOfAccount(t *testing.T) {
	b, from := New(), new(Sender)
	accounts := []string{"address", "address", "name"}
	for _, account := range accounts {
		b.Post(from, frame(account, read(batchBytes)), 0)
	}
	for i, in := range drain(b, 0) {
		if in.Caller != accounts[i] {
			t.Errorf("input %d is from %s, want %s", i, in.Caller, accounts[i])
		}
	}
	if used := b.bytes[others].Used(); used != 0 {
		t.Errorf("%d bytes remain charged", used)
	}
}

// fill posts calls until the sender's next call overflows.
func fill(b *Inbox, from *Sender) {
	for len(b.Post(from, frame("c", read(10<<10)), 0)) == 0 {
	}
}

func TestFullLaneBlocksNoRenewal(t *testing.T) {
	b, from := New(), new(Sender)
	fill(b, from)
	overflow := b.Post(from, frame("c", read(10), renewal(10<<10)), 0)
	if len(overflow) != 1 || overflow[0].IsRenewal() || from.Blocked() {
		t.Errorf("the overflow is %v, and blocked is %t; want only the read rejected", overflow, from.Blocked())
	}
	if inputs := drain(b, 0); !inputs[0].Calls[0].IsRenewal() || len(inputs) > maxBytes/(10<<10) {
		t.Errorf("got %d inputs, want the renewal and at most a lane of others", len(inputs))
	}
	if overflow := b.Post(from, frame("c", read(10)), 0); len(overflow) > 0 {
		t.Error("an empty lane rejects a call")
	}
}

func TestAbortsSurviveFullLaneAndAreBounded(t *testing.T) {
	b, from, posted := New(), new(Sender), 0
	fill(b, from)
	for ; !from.Blocked() && posted <= maxAbortBytes/inputBytes; posted++ {
		in := frame("c", read(10), nil)
		in.Calls[1].Abort = true
		if overflow := b.Post(from, in, 0); len(overflow) != 1 || overflow[0].Abort {
			t.Fatalf("the overflow is %v, want the read", overflow)
		}
	}
	if !from.Blocked() || posted < 256 {
		t.Errorf("after %d aborts, blocked is %t", posted, from.Blocked())
	}
	aborts := slices.DeleteFunc(drain(b, 0), func(in core.Input) bool { return !in.Calls[0].Abort })
	if len(aborts) != posted || from.Blocked() || from.abortBytes != 0 {
		t.Errorf("got %d of %d aborts, and the sender is %+v", len(aborts), posted, from)
	}
}

func TestEmptyEntriesAreCharged(t *testing.T) {
	const n = 1000
	for _, requests := range [][]proto.Message{
		make([]proto.Message, n),
		{&lockv1.KeepAliveRequest{Holds: make([]*lockv1.HoldRef, n)}},
		{&lockv1.CloseSessionRequest{Names: make([]string, n)}},
	} {
		b := New()
		b.Post(new(Sender), frame("c", requests...), 0)
		if size := b.bytes[renewals].Used() + b.bytes[others].Used(); size < n*messageBytes {
			t.Errorf("%T: the charge for %d entries is %d", requests[0], n, size)
		}
	}
}
