package shard

import "testing"

// Owners are persisted in session IDs, so the digest must never change.
func TestOwner(t *testing.T) {
	for name, want := range map[string]Owner{"": 0, "payouts": 0x6d2711e8562e} {
		owner := OwnerOf(name)
		if got := NewSessionID(owner, 1<<64-1, 1<<64-1).Owner(); owner != want || got != want {
			t.Errorf("%q: OwnerOf = %#x, SessionID.Owner = %#x; want %#x", name, owner, got, want)
		}
	}
}
