package shard

import (
	"fmt"
	"testing"
)

func acquireWith(reg Registration, seq uint64, o testOptions) Command {
	return Command{
		Kind: KindAcquire, Registration: reg, Acquire: AcquireID{Seq: seq}, Name: "x", Mode: Exclusive,
		Options: o.encode(),
	}
}

func TestInvalidReservations(t *testing.T) {
	r := newRig(t)
	reg := r.register(1)
	var invalid []Command
	for _, o := range []testOptions{
		{key: 1}, {claim: 1}, {key: 1, claim: 1, minHold: 1e9}, {key: MaxCounter, minHold: 1e9},
		{key: 1, claim: MaxCounter}, {key: 1, minHold: 1e9, lockDelay: 1e9}, {key: 1, claim: 1, lockDelay: 1e9},
	} {
		invalid = append(invalid, acquireWith(reg, 1, o))
	}
	for _, change := range []func(*Command){
		func(c *Command) { c.Wait = 1e9 }, func(c *Command) { c.Poll = true },
		func(c *Command) { c.Provisional = true }, func(c *Command) { c.Mode = Shared },
	} {
		c := acquireWith(reg, 1, testOptions{key: 1, claim: 1})
		change(&c)
		invalid = append(invalid, c)
	}
	for _, c := range invalid {
		if res := r.do(c); res.Status != StatusInvalid {
			t.Errorf("%+v: got %+v, want StatusInvalid", c, res)
		}
	}
}

// TestReservationMigrates moves a reservation of 60 s to a shard with another leader time, in each state of its claim.
func TestReservationMigrates(t *testing.T) {
	for _, tc := range []struct {
		claim string
		lease int64 // that remains at the source
	}{{"released", 0}, {"live", 0}, {"expired", 0}, {"expired while frozen", 0}, {"closed", 5e9}, {"closed", 10e9}} {
		t.Run(fmt.Sprint(tc), func(t *testing.T) {
			p, ann := newPair(t, Limits{}), OwnerOf("ann")
			p.dst.time += 1000e9
			web, worker := NewSessionID(ann, 1, 1), NewSessionID(ann, 2, 2)
			reg := p.src.registerSession(web, "web")
			token := p.src.do(acquireWith(reg, 1, testOptions{key: 7, minHold: 60e9})).Token
			p.src.do(Command{Kind: KindRelease, Name: "x", Token: token})
			p.src.time += 52e9
			handle, reg := testOptions{key: 7, claim: token}, p.src.registerSession(worker, "worker")
			release := Command{Kind: KindRelease, Name: "x", Token: p.src.do(acquireWith(reg, 1, handle)).Token}
			p.src.do(acquireWith(p.src.register(1), 1, handle)) // its rejection migrates too
			switch tc.claim {
			case "released":
				p.src.do(release)
			case "expired":
				p.src.expire(reg)
			case "closed": // only at the destination
				p.dst.do(Command{Kind: KindClose, Session: worker, Client: "worker", TTL: 10e9})
			}
			p.dst.step(KindBeginMigration, Migration{ID: 1, Peer: 1})
			p.src.step(KindFreeze, Migration{ID: 1, Span: 1, Peer: 2, Selector: everything()[0]})
			if tc.claim == "expired while frozen" {
				p.src.expire(reg)
			}
			p.src.reload(t)
			p.transfer(1, 1)
			p.dst.reload(t)
			p.dst.step(KindActivate, Migration{ID: 1, Span: 1, Peer: 1, Leases: []SpanLease{{worker, tc.lease}}})
			p.src.step(KindPurge, Migration{ID: 1, Span: 1, Peer: 2})
			if _, total := p.src.m.Reservations(""); total != 0 {
				t.Errorf("the source still counts %d reservations", total)
			}
			p.dst.do(release)
			p.dst.reload(t)
			want := ReservationView{token, 7, "web", 8e9, "", 0}
			if got := p.dst.m.Describe("x").Reservation; got != want {
				t.Fatalf("got %+v, want %+v", got, want)
			}

			reg = p.dst.registerSession(web, "web")
			if tc.lease > 0 {
				if res := p.dst.do(acquireWith(reg, 2, handle)); res.Reason != ReasonBusy {
					t.Fatalf("within the lease of the previous claim: got %+v, want busy", res)
				}
			}
			p.dst.time += LeaderTime(min(tc.lease, 8e9))
			res := p.dst.do(acquireWith(reg, 3, handle))
			if ended := tc.lease > 8e9; (res.Status == StatusReservationEnded) != ended ||
				(res.Token > release.Token) == ended {
				t.Errorf("got %+v, want ended=%t", res, ended)
			}
		})
	}
}

// A recovery withholds a claim like any other hold. The cancel that follows must leave the reservation.
func TestRecoveredClaim(t *testing.T) {
	r := newRig(t)
	reg := r.register(1)
	token := r.do(acquireWith(reg, 1, testOptions{key: 7, minHold: 60e9})).Token
	r.do(Command{Kind: KindRelease, Name: "x", Token: token})
	claim := acquireWith(reg, 2, testOptions{key: 7, claim: token})
	r.do(claim)
	r.m.SkipLostNumbers(1000)
	r.m.Recover(1000, 0, nil)
	if res := r.do(claim); res.Reason != ReasonRecovered {
		t.Fatalf("got %+v, want ReasonRecovered", res)
	}
	r.do(Command{Kind: KindCancel, Registration: reg, Acquire: claim.Acquire, Name: "x"})
	claim.Acquire.Seq++
	if res := r.do(claim); res.Token != 1000 {
		t.Errorf("got %+v, want token 1000", res)
	}
}

func TestListReservedBy(t *testing.T) {
	r, ann, bob := newRig(t), OwnerOf("ann"), OwnerOf("bob")
	regs := map[Owner]Registration{
		ann: r.registerSession(NewSessionID(ann, 1, 1), "web"), bob: r.registerSession(NewSessionID(bob, 2, 2), "web"),
	}
	seq := uint64(0)
	take := func(owner Owner, name string, o testOptions, release bool) Token {
		seq++
		c := acquireWith(regs[owner], seq, o)
		c.Name = name
		token := r.do(c).Token
		if release {
			r.do(Command{Kind: KindRelease, Name: name, Token: token})
		}
		return token
	}
	reserve, minHold := testOptions{key: 7, minHold: 60e9}, testOptions{minHold: 60e9}
	take(ann, "claimed", testOptions{key: 7, claim: take(ann, "claimed", reserve, true)}, false)
	take(ann, "held", minHold, false)
	take(ann, "released", minHold, true)
	take(ann, "reserved", reserve, true)
	taken := take(ann, "taken over", reserve, true)
	take(ann, "plain", testOptions{}, false)
	take(ann, "elapsed", testOptions{minHold: 1e9}, false)
	take(bob, "other held", minHold, false)
	take(bob, "other released", minHold, true)
	r.time += 2e9
	take(bob, "other reserved", reserve, true)

	x := NewListing("", "", 100)
	x.ReservedBy = ann
	r.m.ScanListing(x, 100)
	r.do(Command{Kind: KindForceRelease, Name: "taken over", Token: taken})
	take(bob, "taken over", reserve, true)
	var got []string
	locks, _, _ := r.m.ListingPage(x)
	for _, l := range locks {
		got = append(got, l.Name)
	}
	if want := "[claimed held released reserved]"; fmt.Sprint(got) != want {
		t.Errorf("got %v, want %s", got, want)
	}
}

func TestReservationOutlastsStartOfAccessControl(t *testing.T) {
	for owner, want := range map[string]Status{"": StatusOK, "bob": StatusNotHolder} {
		r := newRig(t)
		web := r.registerSession(NewSessionID(OwnerOf(owner), 1, 1), "web")
		token := r.do(acquireWith(web, 1, testOptions{key: 7, minHold: 60e9})).Token
		r.do(Command{Kind: KindRelease, Name: "x", Token: token})
		worker := r.registerSession(NewSessionID(OwnerOf("ann"), 2, 2), "worker")
		claim := acquireWith(worker, 1, testOptions{key: 7, claim: token})
		r.want(claim, StatusNotHolder) // as in the entries of cluster version 1
		claim.Acquire.Seq, claim.ClaimsUnowned = 2, true
		r.want(claim, want)
	}
}

func TestClaimForAnotherOwner(t *testing.T) {
	for owner, want := range map[string]Status{"": StatusNotHolder, "cy": StatusNotHolder, "bob": StatusOK} {
		r := newRig(t)
		web := r.registerSession(NewSessionID(OwnerOf("bob"), 1, 1), "web")
		token := r.do(acquireWith(web, 1, testOptions{key: 7, minHold: 60e9})).Token
		held := r.m.OwnerOfToken("x", token)
		r.do(Command{Kind: KindRelease, Name: "x", Token: token})
		if held != OwnerOf("bob") || r.m.OwnerOfToken("x", token) != held || r.m.OwnerOfToken("x", token+1) != 0 {
			t.Errorf("the token's owner is %x, and then %x", held, r.m.OwnerOfToken("x", token))
		}
		worker := r.registerSession(NewSessionID(OwnerOf("ann"), 2, 2), "worker")
		claim := acquireWith(worker, 1, testOptions{key: 7, claim: token})
		claim.Owner = OwnerOf(owner)
		if gated := claim.ClusterVersion() == 3; gated != (owner != "") {
			t.Errorf("%q: the claim needs version %d", owner, claim.ClusterVersion())
		}
		r.want(claim, want)
	}
}

// A read that freed the hold of an ended registration would make the leader differ from its followers.
func TestOwnerOfTokenChangesNothing(t *testing.T) {
	r := newRig(t)
	web := r.registerSession(NewSessionID(OwnerOf("bob"), 1, 1), "web")
	token := r.do(acquireWith(web, 1, testOptions{key: 7, minHold: 60e9})).Token
	for seq := range uint64(2000) {
		r.do(Command{Kind: KindAcquire, Registration: web, Acquire: AcquireID{Seq: seq + 2}, Name: fmt.Sprint(seq),
			Mode: Exclusive})
	}
	r.do(Command{Kind: KindClose, Registration: web, Reason: ReasonClosed})
	before := r.m.Stats()
	if owner := r.m.OwnerOfToken("x", token); owner != OwnerOf("bob") {
		t.Errorf("the reservation of a closed session has the owner %x", owner)
	}
	for seq := range 2000 {
		r.m.OwnerOfToken(fmt.Sprint(seq), token+1+Token(seq))
	}
	if after := r.m.Stats(); after != before {
		t.Errorf("the state has changed from %+v to %+v", before, after)
	}
}
