package shard

import (
	"fmt"
	"testing"
)

// TestRecover checks that recovery preserves holds and advances the counters.
func TestRecover(t *testing.T) {
	r := newRig(t)
	a := r.register(1)
	r.apply(
		Command{Kind: KindAcquire, Registration: a, Acquire: AcquireID{Seq: 1}, Name: "x", Mode: Exclusive},
		Command{Kind: KindAcquire, Registration: a, Acquire: AcquireID{Seq: 2}, Name: "y", Mode: Exclusive},
		Command{Kind: KindForceRelease, Name: "y", Actor: "ops", Comment: "test"},
	)
	for _, floor := range []uint64{1, 1 << 51} {
		token, reg := r.m.nextToken, r.m.nextReg
		r.m.SkipLostNumbers(floor)
		r.m.Recover(floor, 0, nil)
		if err := r.m.Check(); err != nil {
			t.Fatal(err)
		}
		if r.m.nextToken < max(token+RecoveryJump, floor) || r.m.nextReg < max(reg+RecoveryJump, floor) {
			t.Errorf("with floor %d: next token %d after %d, next registration %d after %d",
				floor, r.m.nextToken, token, r.m.nextReg, reg)
		}
	}
	if !r.m.CheckToken("x", 1) {
		t.Error("recovery lost a hold")
	}
	r.reload(t)
	if n := r.register(2); uint64(n) < 1<<51 {
		t.Errorf("registration %d", n)
	}
}

// TestRecoverOwnership checks that recovery takes ownership from the placement map, except for migrating
// names.
func TestRecoverOwnership(t *testing.T) {
	quarter := func(i uint64) Selector { return Selector{HashFirst: i << 62, HashLast: i<<62 + 1<<62 - 1} }
	const here, gone, frozen, moving = 0, 1, 2, 3 // each names a quarter of the hash range
	p := newPair(t, Limits{})
	r := p.src
	reg, other := r.register(1), r.register(2)
	names := map[string]uint64{}
	for i := range 40 {
		name := fmt.Sprintf("lock/%d", i)
		names[name] = HashName(name) >> 62
		id := AcquireID{Seq: uint64(i + 1)}
		r.apply(Command{Kind: KindAcquire, Registration: reg, Acquire: id, Name: name, Mode: Exclusive},
			Command{Kind: KindAcquire, Registration: other, Acquire: id, Name: name, Mode: Exclusive, Wait: 60e9})
	}
	r.step(KindFreeze, Migration{ID: 1, Span: 1, Peer: 2, Selector: quarter(frozen)})
	r.step(KindFreeze, Migration{ID: 1, Span: 2, Peer: 2, Selector: quarter(here)})
	r.apply(Command{Kind: KindClose, Registration: reg}) // grants the waiters, except in frozen spans

	before := r.m.nextToken
	r.m.SkipLostNumbers(1)
	r.m.Recover(1, 2, []Ownership{{1, []Selector{quarter(here)}}, {3, []Selector{quarter(gone), quarter(frozen)}}})
	if err := r.m.Check(); err != nil {
		t.Fatal(err)
	}
	if len(r.m.FrozenSpans()) != 0 {
		t.Error("a span of a completed migration is still frozen")
	}
	late := Migration{ID: 1, Span: 3, Peer: 2, Selector: quarter(here), Generation: r.m.Generation()}
	if res := r.apply(Command{Kind: KindFreeze, Migration: &late}); res[0].Status != StatusNoMigration {
		t.Errorf("a Freeze of a completed migration has status %d", res[0].Status)
	}
	for name, q := range names {
		kept := q == here || q == moving
		if r.m.Owns(name) != kept || len(r.m.Describe(name).Holders) > 0 != kept {
			t.Errorf("%s of quarter %d: owned %v, %+v", name, q, r.m.Owns(name), r.m.Describe(name))
		}
		if where, to := r.m.Locate(name); !kept && (where != LocationMoved || to != 3) {
			t.Errorf("%s of quarter %d is not redirected to its owner", name, q)
		}
		if q == here && uint64(r.m.Describe(name).Holders[0].Token) < before+RecoveryJump {
			t.Errorf("%s was granted a token that a lost entry may have issued", name)
		}
	}
	// The replica gains the names whose import it missed, but not those still migrating.
	r.m.Recover(1, 2, []Ownership{{1, Without(everything(), quarter(gone))}})
	if err := r.m.Check(); err != nil {
		t.Fatal(err)
	}
	for name, q := range names {
		if r.m.Owns(name) != (q != gone) {
			t.Errorf("%s of quarter %d: owned %v", name, q, r.m.Owns(name))
		}
	}
	r.reload(t)
}

// TestRecoveredHoldIsNotReturned repeats each kind of acquire after a recovery, a snapshot and a migration. The hold
// must remain, because its client may have received the grant (invariant 16).
func TestRecoveredHoldIsNotReturned(t *testing.T) {
	seq, requestID := AcquireID{Seq: 1}, AcquireID{RequestID: [16]byte{1}}
	for kind, c := range map[string]Command{
		"seq":               {Acquire: seq, Mode: Exclusive},
		"shared":            {Acquire: seq, Mode: Shared},
		"request ID":        {Acquire: requestID, Mode: Exclusive},
		"polled seq":        {Acquire: seq, Mode: Exclusive, Poll: true, Wait: 60e9},
		"polled request ID": {Acquire: requestID, Mode: Exclusive, Poll: true, Wait: 60e9},
		"confirmation":      {Acquire: seq, Mode: Exclusive, Provisional: true},
	} {
		t.Run(kind, func(t *testing.T) {
			p := newPair(t, Limits{})
			atSource, atDestination := p.src.register(1), p.dst.register(1)
			c.Kind, c.Name, c.Registration = KindAcquire, "x", atSource
			token := p.src.do(c).Token
			if c.Provisional {
				c = Command{Kind: KindConfirm, Acquire: seq, Name: "x", Token: token}
			}
			repeat := func(after string, r *rig, reg Registration) {
				c.Registration = reg
				if res := r.do(c); res.State != AcquireEnded || res.Reason != ReasonRecovered {
					t.Errorf("after %s: got %+v", after, res)
				}
				if !r.m.Holds(reg, "x", token) {
					t.Errorf("after %s: the hold has ended", after)
				}
			}
			p.src.m.SkipLostNumbers(1)
			p.src.m.Recover(1, 0, nil)
			repeat("the recovery", p.src, atSource)
			p.src.reload(t)
			repeat("a snapshot", p.src, atSource)

			p.dst.step(KindBeginMigration, Migration{ID: 1, Peer: 1})
			p.src.step(KindFreeze, Migration{ID: 1, Span: 1, Peer: 2, Selector: everything()[0]})
			p.transfer(1, 1)
			p.activate(1, 1)
			repeat("a migration", p.dst, atDestination)
		})
	}
}
