package shard

import (
	"slices"
	"strings"
	"testing"
)

// Invariant 15, for the commands that end one hold.
func TestLossRaisesEpoch(t *testing.T) {
	byID := func(kind Kind, id AcquireID) func(Token) Command {
		return func(Token) Command { return bySession(kind, id, "x") }
	}
	for name, tc := range map[string]struct {
		id     AcquireID
		end    func(Token) Command
		raises bool
	}{
		"own release":               {numbered(1), byID(KindRelease, numbered(1)), false},
		"own cancel":                {numbered(1), byID(KindCancel, numbered(1)), false},
		"own release by request ID": {requestID(1), byID(KindRelease, requestID(1)), false},
		"cancel by request ID":      {requestID(1), byID(KindCancel, requestID(1)), true},
		"own release by token": {numbered(1), func(token Token) Command {
			c := bySession(KindRelease, AcquireID{}, "x")
			c.Token = token
			return c
		}, true},
		"release by token": {numbered(1), func(token Token) Command {
			return Command{Kind: KindRelease, Name: "x", Token: token}
		}, true},
		"forced release": {numbered(1), func(Token) Command {
			return Command{Kind: KindForceRelease, Name: "x", Actor: "op", Comment: "test"}
		}, true},
	} {
		t.Run(name, func(t *testing.T) {
			r := newRig(t)
			tag := r.mustHold(tc.id, "x")
			r.do(tc.end(tag.Token))
			if epoch := r.epoch(tag.Registration); r.m.Stats().Holds != 0 || (epoch > tag.Epoch) != tc.raises {
				t.Errorf("got %+v and epoch %d after %d, want a rise: %v", r.m.Stats(), epoch, tag.Epoch, tc.raises)
			}
		})
	}
}

func TestUncollectedGrantRaisesEpoch(t *testing.T) {
	r := newRig(t)
	release := r.occupy("x")
	tag := r.do(pollOf(requestID(1), "x"))
	r.do(release)
	r.time += 60e9
	r.do(r.m.Due(r.time, 1)[0])
	if epoch := r.epoch(tag.Registration); r.m.Stats().Holds != 0 || epoch <= tag.Epoch {
		t.Errorf("got %+v and epoch %d after %d", r.m.Stats(), epoch, tag.Epoch)
	}
}

// requireAffected checks that a tag has changed, and that exactly the given seqs are affected.
func (r *rig) requireAffected(tag Result, want ...uint64) {
	r.t.Helper()
	got, ok := r.m.AffectedSince(tag.Registration, tag.Epoch, 100)
	if epoch := r.epoch(tag.Registration); epoch <= tag.Epoch || !ok || !slices.Equal(got, want) {
		r.t.Errorf("got epoch %d after %d, and the seqs %v, %v; want %v", epoch, tag.Epoch, got, ok, want)
	}
}

func TestPurgeRaisesEpoch(t *testing.T) {
	for _, c := range []Command{bySession(KindAcquire, numbered(2), "x/free"), pollOf(numbered(2), "x/busy")} {
		p := newPair(t, Limits{})
		p.src.occupy("x/busy")
		p.src.mustHold(numbered(1), "stays")
		tag := p.src.do(c)
		p.importPrefix("x/")
		if epoch := p.src.epoch(tag.Registration); epoch != tag.Epoch {
			t.Errorf("the freeze changed the epoch from %d to %d", tag.Epoch, epoch)
		}
		p.handOver()
		p.src.requireAffected(tag, 2)
	}
}

func TestAssignmentRaisesEpochs(t *testing.T) {
	for _, c := range []Command{bySession(KindAcquire, numbered(2), "free"), pollOf(numbered(2), "busy")} {
		r := newRig(t)
		r.occupy("busy")
		r.mustHold(numbered(1), "kept")
		tag := r.do(c)
		r.step(KindAssign, Migration{
			ID: 5, CompletedBelow: 5, Peer: 99, Owns: []Selector{{Prefix: "kept", HashLast: maxHash}},
		})
		r.requireAffected(tag, 2)
	}
}

// The survivor may have missed the end of any hold, and clients may have tags with the epochs of the lost entries.
func TestRecoveryRaisesEpochs(t *testing.T) {
	r := newRig(t)
	for i, name := range []string{"x", "y"} {
		tag := r.mustHold(numbered(uint64(i+1)), name)
		r.m.SkipLostNumbers(1)
		r.m.Recover(1, 0, nil)
		if err := r.m.Check(); err != nil {
			t.Fatal(err)
		}
		for _, known := range []uint64{tag.Epoch, tag.Epoch + 1, tag.Epoch + 1_000_000} {
			seqs, ok := r.m.AffectedSince(tag.Registration, known, 100)
			if epoch := r.epoch(tag.Registration); epoch <= known || ok {
				t.Errorf("got epoch %d after %d and the seqs %v, %v; want all affected", epoch, known, seqs, ok)
			}
		}
		r.reload(t)
	}
}

// TestCheckDetectsKeptEpoch undoes the rise of an epoch, to show that the audit of invariant 15 is not vacuous.
func TestCheckDetectsKeptEpoch(t *testing.T) {
	for name, change := range map[string]func(r *rig){
		"lost hold": func(r *rig) { r.apply(Command{Kind: KindForceRelease, Name: "x", Actor: "a", Comment: "c"}) },
		"recovery":  func(r *rig) { r.m.Recover(1, 0, nil) },
		"moved wait": func(r *rig) {
			kept := Without(everything(), Selector{Prefix: "busy", HashLast: maxHash})
			r.apply(Command{Kind: KindAssign, Migration: &Migration{ID: 5, CompletedBelow: 5, Peer: 99, Owns: kept}})
		},
	} {
		r := newRig(t)
		r.occupy("busy")
		r.do(pollOf(numbered(1), "busy"))
		tag := r.mustHold(numbered(2), "x")
		change(r)
		r.m.regs.Mut(&r.m.cow, r.m.regByNumber[tag.Registration]).epoch = tag.Epoch
		if err := r.m.Check(); err == nil || !strings.Contains(err.Error(), "invariant 15") {
			t.Errorf("%s: got %v, want a violation of invariant 15", name, err)
		}
	}
}

func TestAffectedSince(t *testing.T) {
	r := newRig(t)
	lose := func(id AcquireID) Result {
		tag := r.mustHold(id, "x")
		r.do(Command{Kind: KindRelease, Name: "x", Token: tag.Token})
		return tag
	}
	requireAll := func(desc string, reg Registration, epoch uint64, limit int) {
		t.Helper()
		if seqs, ok := r.m.AffectedSince(reg, epoch, limit); ok {
			t.Errorf("%s: got only %v, want all affected", desc, seqs)
		}
	}
	unnumbered, first, second := lose(requestID(1)), lose(numbered(3)), lose(numbered(9))
	reg := first.Registration
	r.requireAffected(first, 3, 9)
	r.requireAffected(second, 9)
	if seqs, ok := r.m.AffectedSince(reg, r.epoch(reg), 0); !ok || len(seqs) > 0 {
		t.Errorf("current epoch: got %v, %v; want none affected", seqs, ok)
	}
	requireAll("a hold with a request ID", reg, unnumbered.Epoch, 100)
	requireAll("an epoch that is ahead", reg, r.epoch(reg)+1, 100)
	requireAll("more seqs than the limit", reg, first.Epoch, 1)
	requireAll("an unknown registration", reg+1, first.Epoch, 100)

	r.reload(t)
	third := lose(numbered(10))
	requireAll("a change before a restart", reg, second.Epoch, 100)
	r.time += LeaderTime(changeRetention)
	r.apply()
	r.requireAffected(third, 10)
	r.time += LeaderTime(changeRetention)
	r.apply()
	requireAll("an old change", reg, third.Epoch, 100)
}

func TestCauseOfLoss(t *testing.T) {
	r := newRig(t)
	check := func(name string, token Token, want Reason, wantActor string) {
		t.Helper()
		if got, actor, _ := r.m.CauseOfLoss(testSession, name, token); got != want || actor != wantActor {
			t.Errorf("%s: got reason %d by %q, want %d by %q", name, got, actor, want, wantActor)
		}
	}
	expired := r.mustHold(numbered(1), "x")
	check("x", expired.Token+1, ReasonNone, "")
	r.expire(expired.Registration)
	forced := r.mustHold(numbered(2), "x")
	r.do(Command{Kind: KindForceRelease, Name: "x", Actor: "op", Comment: "test"})
	check("x", forced.Token, ReasonForced, "op")
	check("x", expired.Token, ReasonExpired, "")
	r.time += LeaderTime(defaultRetention.Idle)
	r.do(Command{Kind: KindDropIdle, Registration: forced.Registration})
	check("x", forced.Token, ReasonNone, "")
}
