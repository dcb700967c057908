package shard

import (
	"bytes"
	"slices"
	"testing"
)

func (r *rig) reload(t *testing.T) {
	t.Helper()
	var b bytes.Buffer
	s := r.m.Snapshot()
	defer s.Close()
	if _, err := s.WriteTo(&b); err != nil {
		t.Fatal(err)
	}
	m, err := Restore(&b)
	if err != nil || m.Hash() != r.m.Hash() {
		t.Fatalf("restore failed or changed the state: %v", err)
	}
	r.m = m
}

func TestLinks(t *testing.T) {
	r, session := newRig(t), SessionID{1}
	home := r.apply(Command{Kind: KindRegister, Session: session, Client: "c", TTL: MinTTL, Home: true})[0].Registration
	update := func(op LinkOp, version int64) (Link, Status) {
		c := Command{Kind: KindUpdateLinks, Session: session, Registration: home, Links: []LinkUpdate{{99, op, version}}}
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
	if due := r.m.Due(2*LeaveAfter, 10); slices.ContainsFunc(due, func(c Command) bool { return c.Kind == KindLeave }) {
		t.Error("an unused home registration is due to leave")
	}
	r.apply(Command{Kind: KindClose, Registration: home})
	if l, status := update(LinkActivate, 0); l != idle || status != StatusSessionEnded {
		t.Errorf("after the close: link %v, status %d", l, status)
	}
}

// Of a poll and the timeout of its uncollected grant, the first in the log wins.
func TestCollectionRacesWithTimeout(t *testing.T) {
	for _, pollFirst := range []bool{true, false} {
		r := newRig(t)
		reg := r.register(1)
		first := Command{Kind: KindAcquire, Registration: reg, Name: "x", Mode: Exclusive, Acquire: AcquireID{Seq: 1}}
		poll := first
		poll.Acquire, poll.Poll = AcquireID{RequestID: [16]byte{1}}, true
		r.apply(first, poll, Command{Kind: KindCancel, Registration: reg, Name: "x", Acquire: first.Acquire})
		r.reload(t)
		late := r.m.Time() + MaxTTL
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
		if r.reload(t); granted != pollFirst || (r.m.Stats().Holds == 1) != pollFirst || r.m.Awaited() {
			t.Errorf("poll first %v: granted %v, %+v", pollFirst, granted, r.m.Stats())
		}
	}
}
