package shard

import (
	"slices"
	"testing"
)

func TestLinks(t *testing.T) {
	r, session := newRig(t), SessionID{1}
	root := r.apply(Command{Kind: KindRegister, Session: session, Client: "c", TTL: MinTTL, Root: true})[0].Registration
	update := func(op LinkOp, version int64) (Link, Status) {
		c := Command{
			Kind: KindUpdateLinks, Session: session, Registration: root, Links: []LinkUpdate{{99, op, version}},
		}
		status := r.apply(c)[0].Status
		r.reload(t)
		return r.m.Links(session)[1], status
	}
	stale, _ := update(LinkActivate, 0)
	current, _ := update(LinkActivate, 0)
	for _, op := range []LinkOp{LinkDeactivate, LinkRemove} {
		if l, _ := update(op, stale.Version); l != current {
			t.Errorf("op %d with a stale version changed the link to %v", op, l)
		}
	}
	idle, _ := update(LinkDeactivate, current.Version)
	if idle.Active {
		t.Error("link is still active")
	}
	if due := r.m.Due(2*LeaderTime(defaultRetention.Idle), 10); slices.ContainsFunc(due, func(c Command) bool {
		return c.Kind == KindDropIdle
	}) {
		t.Error("an unused root registration is due to leave")
	}
	r.apply(Command{Kind: KindClose, Registration: root})
	if l, status := update(LinkActivate, 0); l != idle || status != StatusSessionEnded {
		t.Errorf("after the close: link %v, status %d", l, status)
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
		if r.reload(t); granted != pollFirst || (r.m.Stats().Holds == 1) != pollFirst || r.m.HasClientTimers() {
			t.Errorf("poll first %v: granted %v, %+v", pollFirst, granted, r.m.Stats())
		}
	}
}

func (r *rig) holdUnary(reg Registration, id byte) Token {
	return r.apply(Command{Kind: KindAcquire, Registration: reg, Name: "x", Mode: Exclusive,
		Acquire: AcquireID{RequestID: [16]byte{1, id}}})[0].Token
}

func TestEvictedLoss(t *testing.T) {
	for _, first := range []Kind{KindRelease, KindForceRelease} {
		r := newRig(t)
		reg := r.register(1)
		r.apply(Command{Kind: first, Name: "x", Token: r.holdUnary(reg, 0), Actor: "op", Comment: "test"})
		for i := range byte(200) {
			r.apply(Command{Kind: KindRelease, Name: "x", Token: r.holdUnary(reg, i+1)})
		}
		if r.reload(t); r.m.UnlistedLossEpoch(reg) == 0 {
			t.Errorf("kind %d: no unlisted loss", first)
		}
	}
}

// TestUnaryLossIsKept checks that a forced release restarts a unary registration's idle timeout, so that its
// client can still learn of the loss.
func TestUnaryLossIsKept(t *testing.T) {
	for _, c := range []Command{
		{Kind: KindForceRelease, Name: "x", Actor: "op", Comment: "test"},
		{Kind: KindAssign, Migration: &Migration{ID: 5, CompletedBelow: 5, Peer: 99}},
	} {
		r := newRig(t)
		reg := r.register(1)
		token := r.holdUnary(reg, 0)
		late := 2 * LeaderTime(defaultRetention.Idle)
		b := Batch{Time: late, Commands: []Command{c, {Kind: KindDropIdle, Registration: reg}}}
		if err := r.m.Apply(r.m.Applied()+1, 1, b.AppendTo(nil), &r.out); err != nil {
			t.Fatal(err)
		}
		r.reload(t)
		if _, events, _, _ := r.m.Events(reg, 0); len(events) == 0 || events[0].Token != token {
			t.Errorf("kind %d: events %v", c.Kind, events)
		}
	}
}

func TestRecoverRoot(t *testing.T) {
	r, session := newRig(t), SessionID{1}
	root := r.apply(Command{Kind: KindRegister, Session: session, Client: "c", TTL: MinTTL, Root: true})[0].Registration
	token := r.holdUnary(root, 0)
	r.m.Recover(1, 0, nil)
	r.m.RecoverLinks([]ID{99})
	r.reload(t)
	if links := r.m.Links(session); len(links) != 2 || !links[1].Active {
		t.Errorf("links: %v", links)
	}
	if held, epoch := r.m.Holds(root, "x", token), r.m.UnlistedLossEpoch(root); !held || epoch == 0 {
		t.Errorf("held %v, unlisted loss at epoch %d", held, epoch)
	}
}
