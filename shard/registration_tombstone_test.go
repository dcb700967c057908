package shard

import "testing"

// TestTombstoneLimits checks that the oldest tombstones are evicted at either limit, and that a tombstone
// with more than MaxLostListed holds keeps only their count.
func TestTombstoneLimits(t *testing.T) {
	r := newRig(t)
	r.m.limits.Tombstones, r.m.limits.LostHolds = 10, 2*MaxLostListed+5
	expire := func(reg Registration) {
		t.Helper()
		if res := r.apply(Command{Kind: KindExpire, Registration: reg, Epoch: 1, Term: 1}); res[0].Status != StatusOK {
			t.Fatal(res)
		}
		if err := r.m.Check(); err != nil {
			t.Fatal(err)
		}
	}
	known := func() (n, lost int) {
		for i := range 40 {
			if e, ok := r.m.Ended(SessionID{1, byte(i)}); ok {
				n++
				lost += len(e.Lost)
			}
		}
		return n, lost
	}
	for i := range 30 {
		expire(r.register(i))
	}
	if n, _ := known(); n != 10 {
		t.Errorf("got %d tombstones, want 10", n)
	}
	if _, ok := r.m.Ended(SessionID{1, 29}); !ok {
		t.Error("the newest tombstone was evicted")
	}
	first := 0
	for i, holds := range []int{MaxLostListed, MaxLostListed, 6, MaxLostListed + 1} {
		reg := r.register(30 + i)
		r.acquireMany(reg, first, holds, 0)
		first += holds
		expire(reg)
	}
	if n, lost := known(); n != 3 || lost != MaxLostListed+6 {
		t.Errorf("got %d tombstones with %d lost holds, want 3 with %d", n, lost, MaxLostListed+6)
	}
	if e, _ := r.m.Ended(SessionID{1, 33}); e.Holds != MaxLostListed+1 || len(e.Lost) != 0 {
		t.Errorf("oversized tombstone counts %d holds and lists %d, want all counted and none listed",
			e.Holds, len(e.Lost))
	}
}

// TestCloseBySession checks that a close without a registration number is final, whether or not the session was
// registered.
func TestCloseBySession(t *testing.T) {
	r := newRig(t)
	r.acquireMany(r.register(0), 0, 3, 0)
	for i, holds := range []int{3, 0} {
		c := Command{Kind: KindClose, Session: SessionID{1, byte(i)}, Client: "admin", TTL: MinTTL, StreamGen: 9,
			Reason: ReasonRevoked}
		if res := r.apply(c)[0]; res.Status != StatusOK || res.NumEnded != holds {
			t.Errorf("session %d: got %+v, want %d holds ended", i, res, holds)
		}
		for _, c.Kind = range []Kind{KindClose, KindRegister} {
			if res := r.apply(c)[0]; res.Status != StatusSessionEnded || res.Reason != ReasonRevoked {
				t.Errorf("session %d, command %d after the close: got %+v, want a rejection", i, c.Kind, res)
			}
		}
	}
	if err := r.m.Check(); err != nil || r.m.Stats().Registrations != 0 {
		t.Errorf("got %+v and error %v, want no registration", r.m.Stats(), err)
	}
}

// TestTombstonesOfOthersSurvive checks that an owner who ends many sessions evicts only its own tombstones, at either
// limit and also after a restart.
func TestTombstonesOfOthersSurvive(t *testing.T) {
	for _, holds := range []int{0, MaxLostListed / 2} {
		r := newRig(t)
		r.m.limits.Tombstones, r.m.limits.LostHolds = 10, MaxLostListed
		expire := func(owner Owner, n, holds int) SessionID {
			id := NewSessionID(owner, uint64(n), 0)
			reg := r.apply(Command{Kind: KindRegister, Session: id, Client: "c", TTL: 1e10})[0].Registration
			r.acquireMany(reg, 0, holds, 0)
			r.apply(Command{Kind: KindExpire, Registration: reg, Epoch: 1, Term: 1})
			return id
		}
		victim := expire(1, 0, 1)
		for n := range 30 {
			if _, ok := r.m.Ended(expire(2, n, holds)); !ok {
				t.Fatal("the newest tombstone was evicted")
			}
			r.reload(t)
		}
		if e, _ := r.m.Ended(victim); len(e.Lost) != 1 {
			t.Errorf("after sessions with %d holds, the other owner's tombstone is %+v", holds, e)
		}
	}
}
