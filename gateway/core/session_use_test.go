package core

import (
	"fmt"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/internal/tenancy/share"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/reason"
)

// arrivals opens sessions at a gateway.
type arrivals struct {
	t    *testing.T
	w    *sim
	last uint64 // of the stream and call IDs
}

// open returns 0 if a session is admitted on a stream, and otherwise its retry delay.
func (a *arrivals) open() time.Duration {
	if c := a.openStream(); c.openFailure() != nil {
		c.disconnect()
		return a.delay(c.openFailure())
	}
	return 0
}

func (a *arrivals) openStream() *streamClient {
	a.last++
	return a.w.openAs(StreamID(a.last), fmt.Sprint("client-", a.last))
}

func (a *arrivals) attach(c *streamClient) *streamClient {
	a.last++
	return a.w.attach(StreamID(a.last), c)
}

func (a *arrivals) openUnary(client string) time.Duration {
	a.last++
	a.w.begin(unaryID(a.last), Call{Request: &lockv1.OpenSessionRequest{Client: client}})
	if a.w.results[unaryID(a.last)][0].Failure == nil {
		return 0
	}
	return a.delay(a.w.results[unaryID(a.last)][0].Failure)
}

func (a *arrivals) delay(f *lockv1.Failure) time.Duration {
	d := fromMillis(f.GetDetail().GetRetryAfterMs())
	if reason.Of(f) != reason.Overloaded || d == 0 || d > maxRetrySpread+time.Millisecond {
		a.t.Fatalf("got %v, want an overload with a retry delay", f)
	}
	return d
}

// Limits.Sessions is divided among accounts, and spares existing sessions.
func TestSessionsLimit(t *testing.T) {
	const limit = 100
	a := &arrivals{t: t, w: newSim(1, 1, 1)}
	w := a.w
	w.core = New(Config{Tokens: plainSessions{}, Random: w.rng.Uint64, Limits: Limits{Sessions: limit}})
	w.boot()
	for range limit {
		a.last++
		if c := w.openAs(StreamID(a.last), "greedy"); c.openFailure() != nil {
			c.disconnect()
		}
	}
	if n, want := w.core.Stats().Streams, limit*share.Ratio/(share.Ratio+1); n != want {
		t.Errorf("got %d sessions after those of one account, want %d", n, want)
	}
	silent := w.connectAs(0, "silent", 0) // a stream without a session takes no room
	for range limit {
		a.open()
	}
	silent.disconnect()
	if n := w.core.Stats().Streams; n != limit || a.openUnary("unary") == 0 {
		t.Errorf("got %d sessions after those of many accounts, want %d and no unary one", n, limit)
	}

	other := w.newGateway() // whose sessions continue here
	other.boot()
	var attached []*streamClient
	for id := range StreamID(limit) {
		attached = append(attached, a.attach(other.open(id)))
		attached[id].hold(t, fmt.Sprint(id))
		attached[id].mustRenew(t)
	}
	for _, c := range attached {
		c.disconnect()
	}
	w.streams[1].start(&lockv1.CloseSessionRequest{})
	if a.open() != 0 || a.open() == 0 {
		t.Error("want one session to be admitted after one has left")
	}
}

// Sessions that use unary calls count for Limits.Sessions, but no flood of one account's calls can reach it (G15).
func TestSessionsLimitCountsUnaryCalls(t *testing.T) {
	const limit = 100
	for _, flood := range []string{"opens", "renewals"} {
		a := &arrivals{t: t, w: newSim(1, 1, 1)}
		w := a.w
		w.core = New(Config{Tokens: plainSessions{}, Random: w.rng.Uint64, Limits: Limits{Sessions: limit}})
		w.boot()
		other := w.newGateway()
		other.boot()
		for range 2 * limit {
			if flood == "opens" {
				a.openUnary("c")
			} else {
				w.start(other.openUnary(t).search())
			}
		}
		if a.openUnary("c") == 0 {
			t.Errorf("%s: the account got a session beyond its share", flood)
		}
		admitted := 0
		for range limit {
			if a.open() == 0 {
				admitted++
			}
		}
		if want := limit / (share.Ratio + 1); admitted != want {
			t.Errorf("%s: %d sessions of other accounts were admitted, want %d", flood, admitted, want)
		}
	}
}

// A session counts once, from any call of the strict tier until a TTL after its latest, or until it is closed.
func TestSessionsCountByLastUse(t *testing.T) {
	for ttl, lasts := range map[Time]Time{5 * time.Second: 5 * time.Second, lockv1.MaxTTL: maxSessionUse} {
		w, _ := newCluster(1)
		expect := func(when string, want int) {
			t.Helper()
			if n, _ := w.core.Sessions(); n != want {
				t.Errorf("TTL %v, %s: got %d sessions, want %d", ttl, when, n, want)
			}
		}
		c := w.connect(1)
		c.start(&lockv1.OpenSessionRequest{Client: "c", TtlMs: new(millis(ttl))})
		expect("after the opening", 1)
		w.run(lasts - time.Second)
		c.hold(t, "x")
		w.attach(2, c).mustRenew(t)
		c.disconnect()
		w.run(lasts - time.Second)
		expect("after calls on two streams", 1)
		w.run(2 * time.Second)
		expect("without calls, although a stream is open", 0)
		w.do(t, &lockv1.CancelRequest{SessionId: c.token, Name: "y", Seq: 2})
		expect("after a unary call", 1)
		w.do(t, &lockv1.CloseSessionRequest{SessionId: c.token})
		expect("after the close", 0)
		w.streams[2].disconnect()
		w.checkNoLeaks(t)
	}
}
