package shard

import "testing"

// TestTombstoneLimit checks that the oldest tombstones are evicted.
func TestTombstoneLimit(t *testing.T) {
	r := newRig(t)
	r.m.limits.Tombstones = 10
	for i := range 30 {
		r.expire(r.register(i))
	}
	for i := range 30 {
		if _, ok := r.m.Ended(SessionID{1, byte(i)}); ok != (i >= 20) {
			t.Errorf("session %d of 30 has a tombstone: %v", i, ok)
		}
	}
}

// TestCloseBySession checks that a close without a registration number is final, whether or not the session was
// registered.
func TestCloseBySession(t *testing.T) {
	r := newRig(t)
	r.acquireMany(r.register(0), 0, 3, 0)
	for i, holds := range []int{3, 0} {
		c := Command{
			Kind: KindClose, Session: SessionID{1, byte(i)}, Client: "admin", TTL: MinTTL, Reason: ReasonRevoked,
		}
		if res := r.apply(c)[0]; res.Status != StatusOK || res.NumEnded != holds {
			t.Errorf("session %d: got %+v, want %d holds ended", i, res, holds)
		}
		c.Acquire, c.Name, c.Mode = numbered(9), "x", Exclusive
		for _, c.Kind = range []Kind{KindClose, KindAcquire, KindCancel, KindRelease} {
			if res := r.apply(c)[0]; res.Status != StatusSessionEnded || res.Reason != ReasonRevoked {
				t.Errorf("session %d, command %d after the close: got %+v, want a rejection", i, c.Kind, res)
			}
		}
	}
	if err := r.m.Check(); err != nil || r.m.Stats().Registrations != 0 {
		t.Errorf("got %+v and error %v, want no registration", r.m.Stats(), err)
	}
}

// TestTombstonesOfOthersSurvive checks that an owner who ends many sessions evicts only its own tombstones, also after
// a restart.
func TestTombstonesOfOthersSurvive(t *testing.T) {
	r := newRig(t)
	r.m.limits.Tombstones = 10
	expire := func(owner Owner, n uint64) SessionID {
		id := NewSessionID(owner, n, 0)
		r.expire(r.registerSession(id, "c"))
		return id
	}
	victim := expire(1, 0)
	for n := range uint64(30) {
		if _, ok := r.m.Ended(expire(2, n)); !ok {
			t.Fatal("the newest tombstone was evicted")
		}
		r.reload(t)
	}
	if _, ok := r.m.Ended(victim); !ok {
		t.Error("the other owner's tombstone was evicted")
	}
}
