package shard

import (
	"reflect"
	"strings"
	"testing"
)

var onCall = OwnerOf("on-call")

func takeOverOf(token Token, key uint64, duration int64) Command {
	return Command{
		Kind: KindTakeOver, Name: "x", Token: token, Client: "alice", Owner: onCall, Actor: "op", Comment: "incident",
		Options: testOptions{key: key, minHold: duration, value: "frozen"}.encode(),
	}
}

// reloadingRig checks a snapshot round trip after each command.
type reloadingRig struct {
	*rig
	t   *testing.T
	seq uint64
	// keepsStart is copied to the acquires.
	keepsStart bool
}

func newReloadingRig(t *testing.T) *reloadingRig { return &reloadingRig{rig: newRig(t), t: t} }

func (r *reloadingRig) want(c Command, status Status) Result {
	r.t.Helper()
	res := r.rig.want(c, status)
	r.reload(r.t)
	return res
}

// acquire returns an acquire of x with a new seq.
func (r *reloadingRig) acquire(reg Registration, o testOptions) Command {
	r.seq++
	c := acquireWith(reg, r.seq, o)
	c.KeepsValue, c.KeepsStart = c.Options.ReservedValue() != "", r.keepsStart
	return c
}

func (r *reloadingRig) hold(reg Registration, o testOptions) Token {
	r.t.Helper()
	res := r.want(r.acquire(reg, o), StatusOK)
	if res.State != AcquireGranted {
		r.t.Fatalf("%+v: got %+v, want a grant", o, res)
	}
	return res.Token
}

func (r *reloadingRig) release(token Token) Token {
	r.t.Helper()
	r.want(Command{Kind: KindRelease, Name: "x", Token: token}, StatusOK)
	return token
}

func (r *reloadingRig) wait(reg Registration, mode Mode, o testOptions) {
	r.t.Helper()
	c := r.acquire(reg, o)
	c.Mode, c.Wait = mode, 3600e9
	if res := r.want(c, StatusOK); res.State != AcquireWaiting {
		r.t.Fatalf("got %+v, want a wait", res)
	}
}

// unchanged applies a command that must have no effect, not even on the token counter.
func (r *reloadingRig) unchanged(c Command, status Status) Result {
	r.t.Helper()
	r.apply() // advances the leader time
	view, next := r.m.Describe("x"), r.m.nextToken
	res := r.want(c, status)
	if got := r.m.Describe("x"); !reflect.DeepEqual(got, view) || r.m.nextToken != next || len(r.out.Events) > 0 {
		r.t.Fatalf("%+v changed %+v to %+v, or caused the events %+v", c, view, got, r.out.Events)
	}
	return res
}

func (r *reloadingRig) wantHolder(client string) {
	r.t.Helper()
	if hs := r.m.Describe("x").Holders; len(hs) != 1 || hs[0].Client != client {
		r.t.Fatalf("got holders %+v, want %s", hs, client)
	}
}

func (r *reloadingRig) registerOnCall() Registration {
	return r.registerSession(NewSessionID(onCall, 9, 9), "alice's shell")
}

var pipeline = testOptions{key: 7, minHold: 60e9, value: "release 4.2"}

func TestTakeOverKeepsQueue(t *testing.T) {
	for _, state := range []string{"unclaimed", "claimed", "held by the reserver"} {
		for _, end := range []string{"expiry", "claim", "forced release"} {
			t.Run(state+"/"+end, func(t *testing.T) {
				r := newReloadingRig(t)
				reg := r.register(1)
				old := r.hold(reg, pipeline)
				evicted := old
				if state != "held by the reserver" {
					r.release(old)
				}
				if state == "claimed" {
					evicted = r.hold(reg, testOptions{key: 7, claim: old})
				}
				r.wait(r.register(2), Exclusive, testOptions{})
				r.wait(r.register(3), Shared, testOptions{})
				queue, epoch := r.m.Describe("x").Queue, r.epoch(reg)

				res := r.want(takeOverOf(old, 8, 10e9), StatusOK) // shorter than the old reservation
				token := res.TakeOver.Reservation.Token
				want := TakeOverResult{
					ReservationView{token, 8, "alice", 10e9, "frozen", 0},
					ReservationView{old, 7, "client-1", 60e9, "release 4.2", 0},
				}
				if *res.TakeOver != want || token <= evicted || r.m.CheckToken("x", token) {
					t.Fatalf("got %+v after token %d, want %+v", res.TakeOver, evicted, want)
				}
				if v := r.m.Describe("x"); len(v.Holders) > 0 || !reflect.DeepEqual(v.Queue, queue) {
					t.Fatalf("got %+v, want no holder and the queue %+v", v, queue)
				}
				if state == "unclaimed" {
					if l := r.out.Losses; len(r.out.Events)+res.NumEnded > 0 || len(l) != 1 ||
						l[0].Kind != LossByTakeOver || l[0].Listed[0].Token != old || l[0].Client != "client-1" {
						t.Fatalf("got %+v, want no events, and the take-over of token %d", r.out, old)
					}
				} else if l, e := r.out.Losses, r.out.Events; len(l) != 1 || l[0].Reason != ReasonForced ||
					l[0].Actor != "op" || l[0].Comment != "incident" || len(e) != 1 || e[0].Kind != EventLost ||
					res.EndedHolds[0].Token != evicted || r.epoch(reg) <= epoch {
					t.Fatalf("got %+v, want the forced loss of token %d", r.out, evicted)
				}

				r.unchanged(r.acquire(reg, testOptions{key: 7, claim: old}), StatusReservationEnded)
				r.unchanged(r.acquire(reg, testOptions{key: 8, claim: token}), StatusNotHolder)
				r.unchanged(Command{Kind: KindRelease, Name: "x", Token: evicted}, StatusTokenNotCurrent)
				r.unchanged(Command{Kind: KindForceRelease, Name: "x", Token: old}, StatusTokenNotCurrent)
				for seq := range uint64(2) {
					c := Command{Kind: KindCancel, Name: "x", Registration: reg, Acquire: AcquireID{Seq: seq + 1}}
					if state == "claimed" || seq == 0 {
						r.unchanged(c, StatusOK)
					}
					c = Command{Kind: KindSetMinHold, Name: "x", Token: evicted, MinHoldLeft: int64(seq) * 99e9}
					c.MinHoldSeq = 1
					r.unchanged(c, StatusTokenNotCurrent)
				}

				switch end {
				case "expiry":
					r.time += 10e9 - 1
					r.unchanged(Command{Kind: KindEndLockDelay, Name: "x", Token: token}, StatusNoEffect)
					r.time++
					r.unchanged(Command{Kind: KindEndLockDelay, Name: "x", Token: evicted}, StatusNoEffect)
					r.want(Command{Kind: KindEndLockDelay, Name: "x", Token: token}, StatusOK)
				case "claim":
					claim := r.hold(r.registerOnCall(), testOptions{key: 8, claim: token})
					if claim <= token {
						t.Fatalf("the claim has token %d, and its reservation %d", claim, token)
					}
					r.want(Command{Kind: KindSetMinHold, Name: "x", Token: claim, MinHoldSeq: 1}, StatusOK)
					r.release(claim)
				default:
					r.want(Command{Kind: KindForceRelease, Name: "x", Token: token}, StatusOK)
				}
				r.wantHolder("client-2")
				r.release(r.m.Describe("x").Holders[0].Token)
				r.wantHolder("client-3")
			})
		}
	}
}

func TestTakeOverNeedsRunningReservation(t *testing.T) {
	holdAs := func(o testOptions, change func(*Command)) func(*reloadingRig, Registration) Token {
		return func(r *reloadingRig, reg Registration) Token {
			c := r.acquire(reg, o)
			change(&c)
			return r.want(c, StatusOK).Token
		}
	}
	for name, prepare := range map[string]func(*reloadingRig, Registration) Token{
		"free":        func(*reloadingRig, Registration) Token { return 1 },
		"exclusive":   holdAs(testOptions{}, func(*Command) {}),
		"shared":      holdAs(testOptions{}, func(c *Command) { c.Mode = Shared }),
		"counted":     holdAs(testOptions{}, func(c *Command) { c.Mode, c.Permits, c.Limit = Counted, 1, 2 }),
		"provisional": holdAs(pipeline, func(c *Command) { c.Provisional = true }),
		"minimum hold": func(r *reloadingRig, reg Registration) Token {
			return r.release(r.hold(reg, testOptions{minHold: 60e9}))
		},
		"lock-delay": func(r *reloadingRig, reg Registration) Token {
			defer r.expire(reg)
			return r.hold(reg, testOptions{lockDelay: 60e9})
		},
		"expired": func(r *reloadingRig, reg Registration) Token {
			defer func() { r.time += 60e9 }()
			return r.release(r.hold(reg, pipeline))
		},
		"outlasted by its claim": func(r *reloadingRig, reg Registration) Token {
			token := r.release(r.hold(reg, pipeline))
			r.hold(reg, testOptions{key: 7, claim: token})
			r.time += 60e9
			return token
		},
		"token of the claim": func(r *reloadingRig, reg Registration) Token {
			return r.hold(reg, testOptions{key: 7, claim: r.release(r.hold(reg, pipeline))})
		},
	} {
		t.Run(name, func(t *testing.T) {
			r := newReloadingRig(t)
			r.unchanged(takeOverOf(prepare(r, r.register(1)), 8, 10e9), StatusReservationEnded)
		})
	}
}

func TestTakeOverRepeats(t *testing.T) {
	r := newReloadingRig(t)
	reg := r.register(1)
	first := takeOverOf(r.release(r.hold(reg, pipeline)), 8, 10e9)
	want := TakeOverResult{Reservation: r.want(first, StatusOK).TakeOver.Reservation}
	token := want.Reservation.Token
	r.hold(r.registerOnCall(), testOptions{key: 8, claim: token})
	r.time += 4e9
	want.Reservation.Remaining = 6e9
	if got := r.unchanged(first, StatusOK).TakeOver; *got != want {
		t.Errorf("got %+v, want %+v", got, want)
	}
	rival, stranger := takeOverOf(first.Token, 9, 10e9), first
	stranger.Owner = OwnerOf("bob")
	r.unchanged(rival, StatusReservationEnded)
	r.unchanged(stranger, StatusReservationEnded)

	second := takeOverOf(token, 9, 10e9)
	r.want(second, StatusOK)
	r.unchanged(first, StatusReservationEnded)
	r.time += 10e9
	r.unchanged(second, StatusReservationEnded)
	r.release(r.hold(reg, pipeline))
	r.unchanged(first, StatusReservationEnded)
	r.unchanged(second, StatusReservationEnded)
}

func TestInvalidTakeOvers(t *testing.T) {
	r := newReloadingRig(t)
	token := r.release(r.hold(r.register(1), pipeline))
	options := func(o testOptions) func(*Command) { return func(c *Command) { c.Options = o.encode() } }
	for _, change := range []func(*Command){
		func(c *Command) { c.Name = "" }, func(c *Command) { c.Token = 0 }, func(c *Command) { c.Client = "" },
		func(c *Command) { c.Comment = strings.Repeat("c", MaxText+1) },
		options(testOptions{}), options(testOptions{key: 8}), options(testOptions{minHold: 1e9}),
		options(testOptions{key: 7, claim: token}), options(testOptions{key: MaxCounter, minHold: 1e9}),
		options(testOptions{key: 8, minHold: MaxMinHold + 1e9}),
		options(testOptions{key: 8, minHold: 1e9, lockDelay: 1e9}),
		options(testOptions{key: 8, minHold: 1e9, value: strings.Repeat("v", MaxOptions)}),
	} {
		c := takeOverOf(token, 8, 10e9)
		change(&c)
		r.unchanged(c, StatusInvalid)
	}
}

// migrate moves all locks to a new shard with another leader time, which then replaces the rig's shard. It calls frozen
// between the freeze and the import.
func (r *reloadingRig) migrate(leases []SpanLease, frozen func(pair)) (source *rig) {
	r.t.Helper()
	p := pair{r.rig, &rig{t: r.t, m: New(Config{ID: 2}), time: 1000e9}}
	p.dst.step(KindBeginMigration, Migration{ID: 1, Peer: 1})
	p.src.step(KindFreeze, Migration{ID: 1, Span: 1, Peer: 2, Selector: everything()[0]})
	if frozen != nil {
		frozen(p)
	}
	p.transfer(1, 1)
	p.dst.reload(r.t)
	p.dst.step(KindActivate, Migration{ID: 1, Span: 1, Peer: 1, Leases: leases})
	p.src.step(KindPurge, Migration{ID: 1, Span: 1, Peer: 2})
	if n := p.src.m.ReservedValueBytes(); n != 0 {
		r.t.Errorf("the source still counts %d bytes of values", n)
	}
	r.rig = p.dst
	r.reload(r.t)
	return p.src
}

func TestTakeOverMigrates(t *testing.T) {
	r := newReloadingRig(t)
	c := takeOverOf(r.release(r.hold(r.register(1), pipeline)), 8, 10e9)
	want := TakeOverResult{Reservation: r.want(c, StatusOK).TakeOver.Reservation}
	r.migrate(nil, func(p pair) { p.src.want(c, StatusFrozen) }).want(c, StatusMoved)
	if got := r.unchanged(c, StatusOK).TakeOver; *got != want {
		t.Errorf("got %+v, want %+v", got, want)
	}
}

// The evicted claim's client may rely on a lease from the source, of which the destination cannot notify it.
func TestTakeOverKeepsMigratedLease(t *testing.T) {
	for _, duration := range []int64{2e9, 20e9} {
		r, worker := newReloadingRig(t), SessionID{5}
		reg := r.registerSession(worker, "worker")
		old := r.release(r.hold(reg, pipeline))
		r.hold(reg, testOptions{key: 7, claim: old})
		r.migrate([]SpanLease{{worker, 5e9}}, func(p pair) {
			p.dst.do(Command{Kind: KindClose, Session: worker, Client: "worker", TTL: 10e9})
		})
		got := r.want(takeOverOf(old, 8, duration), StatusOK).TakeOver.Reservation
		if delayed := r.m.Describe("x").Delayed; got.Remaining != duration || delayed != max(duration, 5e9) {
			t.Errorf("duration %d: got %+v and a delay of %d", duration, got, delayed)
		}
		reg, handle := r.registerOnCall(), testOptions{key: 8, claim: got.Token}
		if res := r.want(r.acquire(reg, handle), StatusOK); res.Reason != ReasonBusy {
			t.Errorf("within the lease: got %+v, want busy", res)
		}
		r.time += 5e9
		if duration > 5e9 {
			r.hold(reg, handle)
		}
	}
}

func TestReservationKeepsValueAndStart(t *testing.T) {
	claim := func(r *reloadingRig, reg Registration) Token {
		token := r.release(r.hold(reg, pipeline))
		r.wallMS++
		return r.hold(reg, testOptions{key: 7, claim: token, value: "the claim's"})
	}
	for name, prepare := range map[string]func(*reloadingRig, Registration){
		"waiting": func(r *reloadingRig, reg Registration) {
			r.hold(r.register(2), testOptions{})
			r.wait(reg, Exclusive, pipeline)
		},
		"held":           func(r *reloadingRig, reg Registration) { r.hold(reg, pipeline) },
		"unclaimed":      func(r *reloadingRig, reg Registration) { r.release(r.hold(reg, pipeline)) },
		"claimed":        func(r *reloadingRig, reg Registration) { claim(r, reg) },
		"claim released": func(r *reloadingRig, reg Registration) { r.release(claim(r, reg)) },
		"claim expired":  func(r *reloadingRig, reg Registration) { claim(r, reg); r.expire(reg) },
		"claim collected": func(r *reloadingRig, reg Registration) {
			claim(r, reg)
			r.expire(reg)
			r.m.Trim(100)
		},
		"extended": func(r *reloadingRig, reg Registration) {
			c := Command{Kind: KindSetMinHold, Name: "x", Token: claim(r, reg), MinHoldLeft: 99e9, MinHoldSeq: 1}
			r.want(c, StatusOK)
			r.release(c.Token)
		},
	} {
		for _, migrates := range []bool{false, true} {
			r := newReloadingRig(t)
			start := int64(1000)
			r.keepsStart, r.wallMS = true, start
			prepare(r, r.register(1))
			if migrates {
				r.migrate(nil, nil)
			}
			if name == "waiting" {
				start, r.wallMS = 2000, 2000
				r.release(r.m.Describe("x").Holders[0].Token)
			}
			if got := r.m.Reservation("x").StartMS; got != start {
				t.Errorf("%s, migrated %t: got the start %d, want %d", name, migrates, got, start)
			}
			if got := r.m.Describe("x").Reservation.Value; got != pipeline.value ||
				r.m.ReservedValueBytes() != len(got) {
				t.Errorf("%s, migrated %t: got %q, counted as %d bytes", name, migrates, got, r.m.ReservedValueBytes())
			}
			x := NewListing("", "", 1)
			r.m.ScanListing(x, 100)
			if locks, _, _ := r.m.ListingPage(x); locks[0].Reservation.Value != pipeline.value {
				t.Errorf("%s: listed %+v, want a reservation with its value", name, locks[0].Reservation)
			}
		}
	}
}

// The entries of cluster version 1 must keep their effect, and their state its encoding.
func TestValueNeedsClusterVersion2(t *testing.T) {
	r := newReloadingRig(t)
	reg := r.register(1)
	c, takeOver := r.acquire(reg, pipeline), takeOverOf(1, 8, 1e9)
	takeOver.Restrict(1)
	if c.ClusterVersion() != 2 || takeOver.ClusterVersion() != 2 {
		t.Errorf("got cluster versions %d and %d, want 2", c.ClusterVersion(), takeOver.ClusterVersion())
	}
	retry := c
	c.Restrict(1)
	if c.ClusterVersion() != 1 {
		t.Errorf("got cluster version %d after Restrict, want 1", c.ClusterVersion())
	}
	token := r.want(c, StatusOK).Token
	if res := r.unchanged(retry, StatusOK); res.Token != token {
		t.Errorf("a retry after the finalization: got %+v, want token %d", res, token)
	}
	r.release(token)
	if snapshot := string(encodeSnapshot(t, r.m)); strings.Contains(snapshot, pipeline.value) {
		t.Errorf("the snapshot has the value: %q", snapshot)
	}
	claim := r.acquire(reg, testOptions{key: 7, claim: token, value: "the claim's"})
	claim.KeepsValue = true
	r.want(claim, StatusOK)
	if got := r.m.Reservation("x"); got.Token != token || got.Value != "" {
		t.Errorf("got %+v, want no value", got)
	}
}

func TestMalformedValueFlags(t *testing.T) {
	const flagsAt, valued = 4, 4 // after the name "x", the mode and the limit
	for name, d := range map[string]delay{
		"no reservation": {until: 9, token: 1},
		"empty value":    {until: 9, token: 1, reservation: &reservation{token: 1, key: 7, client: "c", end: 9}},
	} {
		var w coder
		w.lock(&lockRecord{name: "x", mode: Exclusive, delay: d})
		for _, flag := range []byte{0, valued} {
			w.out[flagsAt] |= flag
			c := coder{in: string(w.out) + "\x00", reading: true}
			c.lock(new(lockRecord))
			if (c.err != nil) != (flag != 0) {
				t.Errorf("%s, flag %d: got %v", name, flag, c.err)
			}
		}
	}
	o := newAcquireOptions(testOptions{minHold: 1e9}.encode())
	o.reservedValue = "v"
	if o.valid(recHold, Exclusive, 0) {
		t.Error("a hold without a reservation key can have a reserved value")
	}
}
