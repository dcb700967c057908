package core

import (
	"fmt"
	"maps"
	"slices"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/gateway/core/internal/route"
	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	"github.com/mortise-lock/mortise/internal/tenancy/share"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/reason"
)

// arrivals opens sessions at a gateway that has enough of them to limit new ones.
type arrivals struct {
	t       *testing.T
	w       *sim
	holders []*streamClient
	last    uint64 // of the stream and call IDs
}

func newArrivals(t *testing.T) *arrivals { return newArrivalsIn(t, newSim(1, 1, 1)) }

func newArrivalsIn(t *testing.T, w *sim) *arrivals {
	a := &arrivals{t: t, w: w, last: route.MinInFlight}
	a.w.boot()
	for id := range StreamID(a.last) {
		a.holders = append(a.holders, a.w.openAs(id+1, fmt.Sprint("holder-", id)))
		if a.holders[id].openFailure() != nil {
			t.Fatalf("session %d was rejected", id+1)
		}
	}
	return a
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
	if reason.Of(f) != reason.Overloaded || d == 0 || d > maxRetrySpread+2*admissionRound {
		a.t.Fatalf("got %v, want an overload with a retry delay", f)
	}
	return d
}

// useSessions keeps the sessions of all open streams counted, with calls that reach no node.
func (a *arrivals) useSessions() {
	for _, id := range slices.Sorted(maps.Keys(a.w.core.streams)) {
		a.w.streams[id].start(&lockv1.CancelRequest{})
	}
}

// congest makes the commands of the only node slow for the next second.
func (a *arrivals) congest() {
	w, n := a.w, a.w.nodes[0]
	a.holders[0].hold(a.t, "first")
	for i := range 2 * route.MinInFlight {
		a.holders[0].acquire(fmt.Sprint("queued/", i), 0)
	}
	w.now += time.Second
	for _, request := range n.in[:2] {
		w.now += route.TargetLatency
		w.serve(n, request)
		w.step(Input{Kind: NodeFrame, Node: n.id, Response: n.out[len(n.out)-1]})
	}
	n.in, n.out = nil, nil
}

// Without congestion, only the growth of the sessions with a stream is limited.
func TestAdmissionWithoutCongestion(t *testing.T) {
	a := newArrivals(t)
	for i := range 1000 {
		if a.openUnary("job") != 0 || a.open() != 0 {
			t.Fatalf("short-lived session %d was rejected", i)
		}
		a.w.streams[StreamID(a.last)].disconnect()
	}
	for range 1000 {
		a.open()
	}
	if n := a.w.core.Stats().Streams; n != route.MinInFlight*9/8 {
		t.Errorf("the streams grew from %d to %d in one round", route.MinInFlight, n)
	}
}

// Clients that start during congestion are admitted within a few retries after it.
func TestAdmissionConverges(t *testing.T) {
	const clients, step = 3000, 100 * time.Millisecond
	a := newArrivals(t)
	a.congest()
	retries, waiting, attempts := map[int]int{0: clients}, clients, 0
	for i := 0; waiting > 0; i++ {
		if time.Duration(i)*step > 45*time.Second {
			t.Fatalf("%d clients are still waiting", waiting)
		}
		for range retries[i] {
			attempts++
			if attempts > 6*clients {
				t.Fatalf("%d clients are waiting after %d attempts", waiting, attempts)
			} else if d := a.open(); d == 0 {
				waiting--
			} else {
				retries[i+1+int(d/step)]++
			}
		}
		if i == 0 && clients-waiting != minAdmissions {
			t.Errorf("%d sessions were admitted during the congestion", clients-waiting)
		}
		if i%30 == 0 {
			a.useSessions()
		}
		a.w.now += step
	}
}

// Slow renewals stop new sessions and their first acquires, but not existing sessions or further acquires.
func TestNoAdmissionWhileRenewalsAreSlow(t *testing.T) {
	a := newArrivals(t)
	w := a.w
	idle, late := a.openStream(), a.openStream()
	for _, c := range a.holders {
		c.hold(t, fmt.Sprint("lock/", c.id))
	}
	for _, c := range a.holders {
		c.start(c.byTag())
	}
	w.now += time.Second
	w.settleFor(time.Millisecond)
	if a.open() == 0 || a.openUnary("new") == 0 {
		t.Error("a session was admitted while renewals were slow")
	}
	for range 2 {
		a.delay(idle.rejection(idle.nextAcquire("early", 0)))
	}
	a.delay(a.attach(idle).rejection(idle.nextAcquire("early", 0)))
	a.holders[1].hold(t, "further")
	other := w.newGateway()
	other.boot()
	a.attach(other.open(1)).hold(t, "attached")
	for range 2 {
		w.now += 5 * time.Second
		a.useSessions()
	}
	if a.open() != 0 || a.openUnary("new") != 0 {
		t.Error("a session was rejected after the renewals had recovered")
	}
	late.hold(t, "late")
}

// A nearby leader that waits for voters in other regions is not overloaded.
func TestAdmissionWithDistantQuorum(t *testing.T) {
	const rtt = 400 * time.Millisecond
	w := newSim(1, 1, 2)
	w.m.Shards[1].SurvivesRegion = true
	a := newArrivalsIn(t, w)
	w.step(Input{Kind: NodeFrame, Node: 2, Response: &nodev1.ExchangeResponse{}, RTT: rtt})
	for _, c := range a.holders {
		c.hold(t, fmt.Sprint("lock/", c.id))
	}
	for _, c := range a.holders {
		c.start(c.byTag())
	}
	w.now += 2 * rtt
	w.settleFor(time.Millisecond)
	if a.open() != 0 {
		t.Error("a session was rejected")
	}
}

// Limits.Sessions applies however fast renewals are. It is divided among accounts, and spares existing sessions.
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
	if w.core.admission.congested || w.core.admission.backlogEnd > w.now {
		t.Error("the rejections of one account delay the others")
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

func TestPauseGrowsWithBacklog(t *testing.T) {
	var a admission
	for age := Time(0); age <= 2*time.Minute; age += 100 * time.Millisecond {
		now := time.Hour + age
		a.advance(now, 1000, true)
		a.pause(now)
		a.retryDelay(now, 0)
		if want := min(max(age/3, admissionRound), maxRetrySpread); a.pausedUntil-now != want {
			t.Fatalf("after %v: got a pause of %v, want %v", age, a.pausedUntil-now, want)
		}
	}
}

func TestAdmissionLeavesRoomForOtherAccounts(t *testing.T) {
	a := newArrivals(t)
	a.congest()
	for range 1000 {
		a.openUnary("greedy")
	}
	if a.openUnary("greedy") == 0 || a.openUnary("modest") != 0 {
		t.Error("want only the greedy account's session to be rejected")
	}
}

// Under congestion the window stays small, and the retries of a backlog cost far less than its renewals would.
func TestAdmissionUnderCongestion(t *testing.T) {
	const backlog, rounds = 3000, 120
	var a admission
	retries, admitted, late := map[Time]int{0: backlog}, 0, 0
	for now := Time(0); now < rounds*admissionRound; now += time.Millisecond {
		for i := range retries[now] {
			a.advance(now, 1000, true)
			if a.window.Take(fmt.Sprint(now, i), 1) {
				admitted++
				continue
			}
			retries[now+a.retryDelay(now, uint64(now+Time(i))*0x9e3779b97f4a7c15>>8).Truncate(time.Millisecond)]++
			if now >= rounds/2*admissionRound {
				late++
			}
		}
	}
	if admitted > rounds*minAdmissions || admitted < rounds*minAdmissions*9/10 {
		t.Errorf("admitted %d sessions in %d rounds, want about %d per round", admitted, rounds, minAdmissions)
	}
	if perRound := late / (rounds / 2); perRound > backlog/25 {
		t.Errorf("%d rejections per round", perRound)
	}
}
