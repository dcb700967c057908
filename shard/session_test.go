package shard

import (
	"reflect"
	"slices"
	"testing"
)

// bySession returns a command of one session that names the session instead of a registration.
func bySession(kind Kind, id AcquireID, name string) Command {
	c := Command{Kind: kind, Session: testSession, Client: "session", TTL: 1e10, Acquire: id, Name: name}
	if kind == KindAcquire {
		c.Mode = Exclusive
	}
	return c
}

var testSession = SessionID{7}

func numbered(seq uint64) AcquireID { return AcquireID{Seq: seq} }

func requestID(n uint64) AcquireID { return AcquireID{RequestID: [16]byte{1, byte(n)}} }

func pollOf(id AcquireID, name string) Command {
	c := bySession(KindAcquire, id, name)
	c.Poll, c.Wait = true, 1e9
	return c
}

// mustHold applies an acquire of testSession that must be granted.
func (r *rig) mustHold(id AcquireID, name string) Result {
	r.t.Helper()
	res := r.do(bySession(KindAcquire, id, name))
	if res.State != AcquireGranted {
		r.t.Fatalf("acquire of %s: got %+v, want a grant", name, res)
	}
	return res
}

// occupy makes another session hold a lock, and returns the release of that hold.
func (r *rig) occupy(name string) Command {
	r.t.Helper()
	c := Command{Kind: KindAcquire, Registration: r.register(1), Acquire: numbered(1), Name: name, Mode: Exclusive}
	return Command{Kind: KindRelease, Name: name, Token: r.do(c).Token}
}

// importPrefix freezes the names with a prefix and imports them, as span 1 of migration 1.
func (p pair) importPrefix(prefix string) {
	p.dst.step(KindBeginMigration, Migration{ID: 1, Peer: 1})
	p.src.step(KindFreeze, Migration{ID: 1, Span: 1, Peer: 2, Selector: Selector{Prefix: prefix, HashLast: maxHash}})
	if res := p.transfer(1, 1); res.Status != StatusOK {
		p.dst.t.Fatalf("%+v", res)
	}
}

// handOver completes the migration that importPrefix began.
func (p pair) handOver(leases ...SpanLease) {
	p.src.step(KindPurge, Migration{ID: 1, Span: 1, Peer: 2})
	p.dst.step(KindActivate, Migration{ID: 1, Span: 1, Peer: 1, Leases: leases})
}

func TestFirstAcquireRegisters(t *testing.T) {
	r := newRig(t)
	first := r.mustHold(numbered(1), "x")
	v, ok := r.m.Lookup(testSession)
	if !ok || v.Client != "session" || v.TTL != 1e10 || v.Holds != 1 || r.m.Applied() != 1 {
		t.Fatalf("got %+v after %d entries, want a registration with a hold after one", v, r.m.Applied())
	}
	if first.Registration != v.Registration || first.Epoch != v.Epoch || !first.Activated {
		t.Errorf("got %+v, want the tag of %+v and the start of its lease", first, v)
	}
	if ev := r.out.Events; len(ev) != 1 || ev[0].Kind != EventRegistered {
		t.Errorf("got the events %+v, want the registration", ev)
	}
	if next := r.mustHold(numbered(2), "y"); next.Registration != v.Registration || next.Activated {
		t.Errorf("second acquire: got %+v, want the same registration and lease", next)
	}
}

func TestRedirectedCommandDoesNotRegister(t *testing.T) {
	p := newPair(t, Limits{})
	check := func(r *rig, want Status) {
		t.Helper()
		for _, kind := range []Kind{KindAcquire, KindCancel, KindRelease} {
			if res := r.do(bySession(kind, numbered(1), "x")); res.Status != want || r.m.Stats().Registrations != 0 {
				t.Errorf("kind %d: got status %d and %+v, want status %d and no registration",
					kind, res.Status, r.m.Stats(), want)
			}
		}
	}
	check(p.dst, StatusNotOwner)
	p.importPrefix("x")
	check(p.src, StatusFrozen)
	check(p.dst, StatusFrozen)
	p.handOver()
	check(p.src, StatusMoved)
}

// The watermark passes an acquire once it is granted or queued, but its client may still repeat it.
func TestLiveAcquireIsFoundBelowWatermark(t *testing.T) {
	r := newRig(t)
	r.occupy("busy")
	token := r.mustHold(numbered(1), "x").Token
	hold := bySession(KindAcquire, numbered(1), "x")
	wait, unseen := pollOf(numbered(2), "busy"), pollOf(numbered(3), "y")
	r.do(wait)
	hold.FirstIncompleteSeq = 4
	if res := r.do(hold); res.State != AcquireGranted || res.Token != token {
		t.Errorf("hold: got %+v, want token %d", res, token)
	}
	if res := r.do(wait); res.State != AcquireWaiting {
		t.Errorf("wait: got %+v", res)
	}
	if res := r.do(unseen); res.Status != StatusStaleSeq {
		t.Errorf("unknown seq: got %+v, want it stale", res)
	}
	r.do(bySession(KindCancel, wait.Acquire, wait.Name))
	if res := r.do(wait); res.Status != StatusStaleSeq {
		t.Errorf("cancelled wait: got %+v, want it stale", res)
	}
}

// An expiry discards the cached results, so only acquires that the ended registration cannot have seen may follow it.
func TestAcquireAfterExpiry(t *testing.T) {
	r := newRig(t)
	r.mustHold(requestID(1), "r")
	old := r.mustHold(numbered(5), "x").Registration
	r.do(bySession(KindCancel, numbered(7), "x"))
	r.reload(t)
	r.expire(old)
	r.reload(t)
	for _, id := range []AcquireID{requestID(1), requestID(2)} {
		res := r.do(bySession(KindAcquire, id, "r"))
		if res.Status != StatusSessionEnded || res.Reason != ReasonExpired {
			t.Errorf("request ID: got %+v, want the session ended", res)
		}
	}
	for range 2 { // the second round follows the end of a registration that has seen only old seqs
		for _, seq := range []uint64{7, 6, 5} {
			if res := r.do(bySession(KindAcquire, numbered(seq), "x")); res.Status != StatusStaleSeq {
				t.Errorf("seq %d: got %+v, want it stale", seq, res)
			}
		}
		if v, ok := r.m.Lookup(testSession); ok {
			r.expire(v.Registration)
		}
	}
	next := r.mustHold(numbered(8), "x").Registration
	if next <= old {
		t.Errorf("got registration %d after %d", next, old)
	}
	r.do(Command{Kind: KindClose, Registration: next})
	if res := r.do(bySession(KindAcquire, numbered(9), "x")); res.Status != StatusSessionEnded {
		t.Errorf("after a close: got %+v, want the session ended", res)
	}
}

func TestExpiryRemembersImportedSeqs(t *testing.T) {
	p := newPair(t, Limits{})
	p.src.mustHold(numbered(5), "x")
	p.importPrefix("x")
	p.handOver()
	v, _ := p.dst.m.Lookup(testSession)
	p.dst.expire(v.Registration)
	if res := p.dst.do(bySession(KindAcquire, numbered(5), "x")); res.Status != StatusStaleSeq {
		t.Errorf("got %+v, want it stale", res)
	}
}

func TestReleaseWithoutRegistration(t *testing.T) {
	r := newRig(t)
	foreign := r.occupy("x").Token
	check := func(desc string, id AcquireID, token Token, want Status) {
		t.Helper()
		c := bySession(KindRelease, id, "x")
		c.Token, c.FirstIncompleteSeq = token, 3
		res := r.do(c)
		if _, registered := r.m.Lookup(testSession); res.Status != want || registered {
			t.Errorf("%s: got status %d, registered %v; want status %d", desc, res.Status, registered, want)
		}
		if !r.m.CheckToken("x", foreign) {
			t.Fatalf("%s: another session's hold has ended", desc)
		}
	}
	check("finished seq", numbered(2), foreign+1, StatusOK)
	check("unfinished seq", numbered(3), foreign+1, StatusTokenNotCurrent)
	check("request ID", requestID(1), foreign+1, StatusTokenNotCurrent)
	check("foreign token", AcquireID{}, foreign, StatusNotHolder)

	r.mustHold(numbered(2), "y")
	idle := r.do(bySession(KindRelease, numbered(2), "y")).Registration
	r.time += LeaderTime(defaultRetention.Idle)
	r.do(Command{Kind: KindDropIdle, Registration: idle})
	check("after an idle timeout", numbered(2), foreign+1, StatusOK)
	r.expire(r.mustHold(numbered(3), "y").Registration)
	check("after an expiry", numbered(2), foreign+1, StatusTokenNotCurrent)
	check("request ID after an expiry", requestID(1), foreign+1, StatusSessionEnded)
}

// A numbered poll must not keep its shard logging leader time as often as a timeout does.
func TestNumberedPollHasNoTimer(t *testing.T) {
	p := newPair(t, Limits{})
	release, poll := p.src.occupy("x"), pollOf(numbered(1), "x")
	check := func(desc string, r *rig) {
		t.Helper()
		r.time += LeaderTime(2 * MaxWait)
		due := slices.DeleteFunc(r.m.Due(r.time, 10), func(c Command) bool { return c.Kind == KindDropIdle })
		if len(due) > 0 || r.m.HasClientTimers() {
			t.Errorf("%s: %v is due, client timers: %v", desc, due, r.m.HasClientTimers())
		}
	}
	for range 2 {
		if res := p.src.do(poll); res.State != AcquireWaiting {
			t.Fatalf("got %+v, want a wait", res)
		}
		check("after a poll", p.src)
	}
	p.src.reload(t)
	check("after a restart", p.src)
	p.dst.time = 3 * p.src.time
	p.importPrefix("x")
	p.handOver()
	p.dst.reload(t)
	check("after a migration", p.dst)
	p.dst.do(release)
	check("after the grant", p.dst)
	if res := p.dst.do(poll); res.State != AcquireGranted {
		t.Errorf("got %+v, want the grant", res)
	}
}

func TestRepeatedWait(t *testing.T) {
	p := newPair(t, Limits{})
	r := p.src
	r.occupy("x")
	reg := r.mustHold(numbered(1), "y").Registration
	acquire := func(id AcquireID, name string, poll bool) Command {
		return Command{
			Kind: KindAcquire, Registration: reg, Acquire: id, Name: name, Mode: Exclusive, Wait: 1e9, Poll: poll,
		}
	}
	waits := []Command{
		acquire(numbered(2), "x", true), acquire(numbered(3), "x", false), acquire(requestID(1), "x", false),
	}
	for _, c := range waits {
		if _, ok := r.m.RepeatedWait(&c); ok {
			t.Errorf("%+v is a repeat before it was applied", c)
		}
		want := r.do(c)
		if got, ok := r.m.RepeatedWait(&c); !ok || !reflect.DeepEqual(got, want) {
			t.Errorf("got %+v, %v; want %+v", got, ok, want)
		}
	}
	extending, shared := acquire(requestID(2), "x", true), waits[1]
	shared.Mode = Shared
	r.do(extending)
	for _, c := range []Command{extending, shared, acquire(numbered(1), "y", false)} {
		if _, ok := r.m.RepeatedWait(&c); ok {
			t.Errorf("%+v needs an entry, but was served as a read", c)
		}
	}
	p.importPrefix("x")
	if _, ok := r.m.RepeatedWait(&waits[0]); ok {
		t.Error("a frozen wait was served as a read")
	}
}

// A close can miss the source of a migration, which then renews the hold until the purge.
func TestHoldOfSessionClosedAtDestination(t *testing.T) {
	const left = 4e9
	for _, closeFirst := range []bool{true, false} {
		p := newPair(t, Limits{})
		p.src.mustHold(numbered(1), "x")
		if !closeFirst {
			p.importPrefix("x")
		}
		p.dst.do(bySession(KindClose, AcquireID{}, ""))
		if closeFirst {
			p.importPrefix("x")
		}
		p.dst.time += 60e9
		p.handOver(SpanLease{testSession, left})
		p.dst.reload(t)
		p.dst.time += left - 1
		if token := p.dst.occupy("x").Token; token != 0 {
			t.Errorf("close first %v: the lock was granted within the source's lease", closeFirst)
		}
		p.dst.time++
		next := Command{
			Kind: KindAcquire, Registration: p.dst.register(1), Acquire: numbered(2), Name: "x", Mode: Exclusive,
		}
		if res := p.dst.do(next); res.State != AcquireGranted {
			t.Errorf("close first %v: got %+v after the source's lease, want a grant", closeFirst, res)
		}
	}
}

// TestCollectionRacesWithTimeout checks that log order decides between a poll and the timeout of its
// uncollected grant.
func TestCollectionRacesWithTimeout(t *testing.T) {
	for _, pollFirst := range []bool{true, false} {
		r := newRig(t)
		reg := r.register(1)
		first := Command{Kind: KindAcquire, Registration: reg, Name: "x", Mode: Exclusive, Acquire: AcquireID{Seq: 1}}
		poll := first
		poll.Acquire, poll.Poll = AcquireID{RequestID: [16]byte{1}}, true
		r.apply(first, poll, Command{Kind: KindCancel, Registration: reg, Name: "x", Acquire: first.Acquire})
		r.reload(t)
		late := r.m.Time() + LeaderTime(MaxTTL)
		b := Batch{Time: late, Commands: append(r.m.Due(late, 10), poll)}
		if len(b.Commands) != 2 {
			t.Fatalf("commands: %v", b.Commands)
		}
		if pollFirst {
			slices.Reverse(b.Commands)
		}
		if err := r.m.Apply(r.m.Applied()+1, 1, b.AppendTo(nil), &r.out); err != nil {
			t.Fatal(err)
		}
		granted := slices.ContainsFunc(r.out.Results, func(res Result) bool { return res.State == AcquireGranted })
		r.reload(t)
		if granted != pollFirst || (r.m.Stats().Holds == 1) != pollFirst || r.m.HasClientTimers() {
			t.Errorf("poll first %v: granted %v, %+v", pollFirst, granted, r.m.Stats())
		}
	}
}
