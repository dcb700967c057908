// Package mem is a deterministic in-memory log store whose caller controls syncs and crashes. The simulator
// runs on it, and package disk uses it as a reference model.
package mem

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"

	"github.com/mortise-lock/mortise/node/logstore"
	"github.com/mortise-lock/mortise/shard"
	"go.etcd.io/raft/v3/raftpb"
)

// Store implements logstore.Store. It is not safe for concurrent use. Entries are shared with the caller and
// must not be modified.
type Store struct {
	onSynced func([]logstore.Append)
	durable  map[shard.ID]state
	// written is the durable state plus all unsynced appends. New appends are validated against it.
	written map[shard.ID]state
	// pending holds the appends of each unsynced Submit call.
	pending [][]logstore.Append
}

var _ logstore.Store = (*Store)(nil)

// state is one shard's log. It owns the entries slice and modifies it in place.
type state struct {
	replica uint64 // 0 if the shard has no replica here
	// next is the tombstone: the lowest replica ID that may still be created.
	next      uint64
	hard      logstore.HardState
	base      logstore.Base
	truncated uint64
	entries   []*raftpb.Entry // from truncated+1 on
}

func (s *state) last() uint64 { return s.truncated + uint64(len(s.entries)) }

// New makes an empty store. onSynced, which may be nil, is called by Sync.
func New(onSynced func([]logstore.Append)) *Store {
	return &Store{onSynced: onSynced, durable: map[shard.ID]state{}, written: map[shard.ID]state{}}
}

// SetOnSynced replaces the function that Sync calls, for a node that restarts
// on the same store.
func (s *Store) SetOnSynced(f func([]logstore.Append)) { s.onSynced = f }

// Load returns the durable state. It may be called again after every Crash.
func (s *Store) Load() ([]logstore.ReplicaState, error) {
	var all []logstore.ReplicaState
	for _, id := range slices.Sorted(maps.Keys(s.durable)) {
		st := s.durable[id]
		if st.replica == 0 {
			continue
		}
		r := logstore.ReplicaState{Shard: id, Replica: st.replica, HardState: st.hard, Base: st.base,
			Entries: slices.Clone(st.entries)}
		if err := logstore.Check(&r); err != nil {
			return nil, err
		}
		all = append(all, r)
	}
	return all, nil
}

// Submit queues appends until Sync. It panics with an error that wraps logstore.ErrInvalid if one is invalid.
func (s *Store) Submit(appends []logstore.Append) {
	if len(appends) == 0 {
		return
	}
	for i := range appends {
		if err := apply(s.written, &appends[i]); err != nil {
			panic(err)
		}
	}
	s.pending = append(s.pending, slices.Clone(appends))
}

// Destroyed implements logstore.Store.
func (s *Store) Destroyed(id shard.ID, replica uint64) bool { return replica < s.written[id].next }

// DurableTerm returns the term with which a shard's replica would restart after a power loss.
func (s *Store) DurableTerm(id shard.ID) uint64 { return s.durable[id].hard.Term }

// Pending returns the number of Submit calls whose appends are not durable yet.
func (s *Store) Pending() int { return len(s.pending) }

// NeedSync reports whether a pending append requests a sync.
func (s *Store) NeedSync() bool {
	return slices.ContainsFunc(s.pending, func(appends []logstore.Append) bool {
		return slices.ContainsFunc(appends, func(a logstore.Append) bool { return a.NeedSync })
	})
}

// Sync makes the n oldest pending submits durable, or all if n is negative. It passes their appends to the
// sync callback and returns them.
func (s *Store) Sync(n int) []logstore.Append {
	appends := s.persist(n)
	if len(appends) > 0 && s.onSynced != nil {
		s.onSynced(appends)
	}
	return appends
}

func (s *Store) persist(n int) []logstore.Append {
	if n < 0 || n > len(s.pending) {
		n = len(s.pending)
	}
	appends := slices.Concat(s.pending[:n]...)
	s.pending = slices.Delete(s.pending, 0, n)
	for i := range appends {
		if err := apply(s.durable, &appends[i]); err != nil {
			panic(err)
		}
	}
	return appends
}

// Crash simulates power loss. A random prefix of the unsynced Submit calls becomes durable without being
// acknowledged, and the rest are lost. If rng is nil, all are lost. Crash returns the number that survived.
func (s *Store) Crash(rng *rand.Rand) int {
	n := 0
	if rng != nil {
		n = rng.IntN(len(s.pending) + 1)
	}
	s.persist(n)
	s.pending = nil
	s.written = make(map[shard.ID]state, len(s.durable))
	for id, st := range s.durable {
		st.entries = slices.Clone(st.entries)
		s.written[id] = st
	}
	return n
}

// Close syncs all pending submits.
func (s *Store) Close() error {
	s.Sync(-1)
	return nil
}

// apply validates an append and applies it to its shard's entry in the states map.
func apply(states map[shard.ID]state, a *logstore.Append) error {
	bad := func(format string, args ...any) error {
		return fmt.Errorf("%w: shard %d, replica %d: %s",
			logstore.ErrInvalid, a.Shard, a.Replica, fmt.Sprintf(format, args...))
	}
	st := states[a.Shard]
	known := st.replica != 0
	switch {
	case a.Replica == 0:
		return bad("no replica id")
	case a.Replica < st.next:
		return bad("replicas below %d were destroyed", st.next)
	case a.Destroy && st.replica != a.Replica:
		return bad("cannot destroy: the stored replica is %d", st.replica)
	case a.Destroy:
		states[a.Shard] = state{next: a.Replica + 1}
		return nil
	}
	if !known || st.replica != a.Replica {
		if a.Base == nil || a.HardState == nil || known && !a.ResetLog {
			return bad("a new replica needs Base and HardState, and ResetLog to replace another")
		}
	}
	if a.ResetLog && a.Base == nil {
		return bad("ResetLog without Base")
	}
	if a.ResetLog || !known {
		st = state{replica: st.replica, next: st.next, hard: st.hard, truncated: a.Base.Index}
	} else if a.Base != nil && a.Base.Index < st.base.Index {
		return bad("base %d before base %d", a.Base.Index, st.base.Index)
	}
	st.replica = a.Replica
	if a.Base != nil {
		st.base = *a.Base
	}
	if a.TruncateTo > st.truncated {
		if a.TruncateTo > st.base.Index {
			return bad("truncation to %d, past the base %d", a.TruncateTo, st.base.Index)
		}
		st.entries = slices.Clone(st.entries[min(a.TruncateTo-st.truncated, uint64(len(st.entries))):])
		st.truncated = a.TruncateTo
	}
	for i, e := range a.Entries {
		index := e.GetIndex()
		if i > 0 && index != a.Entries[i-1].GetIndex()+1 || index <= st.truncated || index > st.last()+1 {
			return bad("entry %d does not fit the log %d to %d", index, st.truncated+1, st.last())
		}
		if i == 0 {
			keep := int(index - st.truncated - 1)
			clear(st.entries[keep:])
			st.entries = st.entries[:keep]
		}
		st.entries = append(st.entries, e)
	}
	if a.HardState != nil {
		st.hard = *a.HardState
	}
	if c := st.hard.Commit; c < st.base.Index || c > st.last() {
		return bad("commit index %d not within base %d and last index %d", c, st.base.Index, st.last())
	}
	states[a.Shard] = st
	return nil
}
