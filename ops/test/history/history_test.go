package history

import (
	"sync"
	"testing"
)

// TestLog checks that concurrently recorded events are sorted by time, with ties in recording order.
func TestLog(t *testing.T) {
	var l Log
	var wg sync.WaitGroup
	for client := range 4 {
		wg.Go(func() {
			for i := range 100 {
				l.Record(Event{At: Time(1000 - i/2), Client: client, Call: uint64(i)})
			}
		})
	}
	wg.Wait()
	events := l.Events()
	if len(events) != 400 {
		t.Fatalf("%d events, want 400", len(events))
	}
	last := map[int]Event{}
	for i, e := range events {
		if i > 0 && e.At < events[i-1].At {
			t.Fatalf("event %d at %d comes after one at %d", i, e.At, events[i-1].At)
		}
		if p, ok := last[e.Client]; ok && p.At == e.At && p.Call > e.Call {
			t.Fatalf("client %d: call %d comes after %d, recorded later", e.Client, e.Call, p.Call)
		}
		last[e.Client] = e
	}
}

// TestNames checks that every constant has a name and that an unknown value is formatted as a number.
func TestNames(t *testing.T) {
	for k := Invoke; k <= RolledBack; k++ {
		if k.String() == "" || len(kindNames) != int(RolledBack)+1 {
			t.Errorf("kind %d has no name", k)
		}
	}
	if len(opNames) != int(SetLimit)+1 || len(modeNames) != int(Counted)+1 || len(outcomeNames) != int(Unconfirmed)+1 {
		t.Error("an operation, mode or outcome has no name")
	}
	for _, p := range []struct{ got, want string }{
		{Forced.String(), "forced"}, {CloseSession.String(), "close"}, {Revoke.String(), "revoke"},
		{Counted.String(), "counted"}, {Lost.String(), "lost"}, {Kind(99).String(), "kind(99)"},
	} {
		if p.got != p.want {
			t.Errorf("name %q, want %q", p.got, p.want)
		}
	}
}
