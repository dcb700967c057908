// Package fastlock is the embedded backend of the fast tier: a table of expiring, exclusive locks in the memory of a
// shard's leader. It is deterministic and not safe for concurrent use. See docs/internals/fast-tier.md.
package fastlock

import (
	"slices"
	"time"

	"github.com/mortise-lock/mortise/internal/tenancy/share"
	"github.com/mortise-lock/mortise/proto/indexheap"
)

// Time is a reading of the node's monotonic clock.
type Time = time.Duration

// overheadBytes estimates the memory of a lock without its strings: the Lock, its map slot and its heap slot. It makes
// a Budget bound the number of locks as well.
const overheadBytes = 176

// Budget bounds the memory of the tables that share it.
type Budget struct {
	// Bytes divides the memory among accounts. Like Locks, it counts expired locks that are not yet removed.
	Bytes share.Pool[string]
	Locks int
}

// Lock is one hold. Callers must not modify it.
type Lock struct {
	Name, Client string
	Token        uint64
	GrantedAt    Time

	account   string
	expiresAt Time
	indexheap.Slot
}

// Before implements indexheap.Item.
func (l *Lock) Before(other *Lock) bool { return l.expiresAt < other.expiresAt }

func (l *Lock) size() int64 {
	return int64(overheadBytes + len(l.Name) + len(l.Client) + len(l.account))
}

// Table holds the fast locks of one shard. A lock is free from its expiry on, whether or not Expire has removed it.
// The time passed to its methods must not decrease.
type Table struct {
	budget   *Budget
	byName   map[string]*Lock
	byExpiry indexheap.Heap[*Lock]
}

// NewTable returns an empty table that charges its locks to budget. Call Clear before dropping it.
func NewTable(budget *Budget) Table { return Table{budget: budget} }

// Get returns the current hold of a lock, or nil if it is free.
func (t *Table) Get(now Time, name string) *Lock {
	l := t.byName[name]
	if l != nil && l.expiresAt <= now {
		t.remove(l)
		return nil
	}
	return l
}

// Acquire takes a free lock, or extends the hold if it has the token. It returns the lock's current hold, which has
// another token if the lock is busy. It returns nil if the lock is free but the account has used its share of the
// budget.
func (t *Table) Acquire(now Time, name string, token uint64, ttl time.Duration, client, account string) *Lock {
	if l := t.Get(now, name); l != nil {
		if l.Token == token {
			t.extend(l, now+ttl)
		}
		return l
	}
	l := &Lock{Name: name, Client: client, Token: token, GrantedAt: now, account: account, expiresAt: now + ttl}
	if !t.budget.Bytes.Take(account, l.size()) {
		return nil
	}
	if t.byName == nil {
		t.byName = map[string]*Lock{}
	}
	t.byName[name] = l
	t.byExpiry.Set(l)
	t.budget.Locks++
	return l
}

// Extend makes a hold last at least until now+ttl. It returns false if the lock is not held with the token.
func (t *Table) Extend(now Time, name string, token uint64, ttl time.Duration) bool {
	l := t.Get(now, name)
	if l == nil || l.Token != token {
		return false
	}
	t.extend(l, now+ttl)
	return true
}

// extend never shortens a hold, because a delayed operation must not revoke a lease that a later one confirmed.
func (t *Table) extend(l *Lock, until Time) {
	l.expiresAt = max(l.expiresAt, until)
	t.byExpiry.Set(l)
}

// Release frees a lock. It returns false if the lock is not held with the token.
func (t *Table) Release(now Time, name string, token uint64) bool {
	l := t.Get(now, name)
	if l == nil || l.Token != token {
		return false
	}
	t.remove(l)
	return true
}

// Expire removes up to limit expired locks, and frees the memory of an empty table.
func (t *Table) Expire(now Time, limit int) {
	for ; limit > 0 && len(t.byExpiry) > 0 && t.byExpiry[0].expiresAt <= now; limit-- {
		t.remove(t.byExpiry[0])
	}
	if len(t.byExpiry) == 0 {
		t.Clear()
	}
}

// Retain removes the locks whose names keep rejects. If the table has more than limit locks, it removes all of them
// instead, which is far cheaper.
func (t *Table) Retain(limit int, keep func(name string) bool) {
	if len(t.byExpiry) > limit {
		t.Clear()
	}
	for _, l := range slices.Clone(t.byExpiry) {
		if !keep(l.Name) {
			t.remove(l)
		}
	}
}

// Clear removes all locks.
func (t *Table) Clear() {
	for _, l := range t.byExpiry {
		t.budget.Bytes.Charge(l.account, -l.size())
	}
	t.budget.Locks -= len(t.byExpiry)
	t.byName, t.byExpiry = nil, nil
}

func (t *Table) remove(l *Lock) {
	delete(t.byName, l.Name)
	t.byExpiry.Remove(l)
	t.budget.Bytes.Charge(l.account, -l.size())
	t.budget.Locks--
}
