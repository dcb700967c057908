package disk

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/mortise-lock/mortise/node/logstore"
	"github.com/mortise-lock/mortise/node/logstore/mem"
	"github.com/mortise-lock/mortise/shard"
	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"
)

// history generates random valid appends and tracks the resulting log of each shard.
type history struct {
	rng    *rand.Rand
	shards map[shard.ID]*logModel
	nextID uint64
	// maxData caps an entry's size. If 0, entries are small with an occasional 40 KiB one.
	maxData int
}

type logModel struct {
	replica   uint64
	hard      logstore.HardState
	base      logstore.Base
	truncated uint64
	terms     []uint64 // of the entries after truncated
}

func (v *logModel) last() uint64 { return v.truncated + uint64(len(v.terms)) }

func (v *logModel) term(i uint64) uint64 {
	if i <= v.truncated {
		return v.base.Term
	}
	return v.terms[i-v.truncated-1]
}

func newHistory(rng *rand.Rand) *history {
	return &history{rng: rng, shards: map[shard.ID]*logModel{}, nextID: 1}
}

// resume resets the generator to a loaded state.
func (h *history) resume(states []logstore.ReplicaState) {
	h.shards = map[shard.ID]*logModel{}
	for _, s := range states {
		v := &logModel{replica: s.Replica, hard: s.HardState, base: s.Base, truncated: s.Base.Index}
		if len(s.Entries) > 0 {
			v.truncated = s.Entries[0].GetIndex() - 1
		}
		for _, e := range s.Entries {
			v.terms = append(v.terms, e.GetTerm())
		}
		h.shards[s.Shard] = v
	}
}

func (h *history) newBase(index, term uint64) *logstore.Base {
	return &logstore.Base{Index: index, Term: term, Snapshot: fmt.Sprintf("%d-%d.snap", index, h.rng.Uint32()),
		ConfState: &raftpb.ConfState{Voters: []uint64{1, 2, h.rng.Uint64N(9) + 3}}}
}

func (h *history) entries(v *logModel, first, n uint64) (es []*raftpb.Entry) {
	v.terms = v.terms[:first-v.truncated-1]
	for i := range n {
		limit := 300
		if h.maxData > 0 {
			limit = h.maxData
		}
		data := make([]byte, h.rng.IntN(limit))
		if h.rng.IntN(50) == 0 && h.maxData == 0 {
			data = make([]byte, 40<<10)
		}
		for j := range data {
			data[j] = byte(h.rng.Uint32())
		}
		e := &raftpb.Entry{Index: new(first + i), Term: new(v.hard.Term), Type: raftpb.EntryNormal.Enum(), Data: data}
		if len(data) == 0 {
			e.Data = nil
		}
		v.terms = append(v.terms, v.hard.Term)
		es = append(es, e)
	}
	return es
}

// submit generates the appends of one Submit call.
func (h *history) submit() (appends []logstore.Append) {
	for range 1 + h.rng.IntN(3) {
		appends = append(appends, h.nextAppend(shard.ID(h.rng.IntN(4))))
	}
	return appends
}

func (h *history) nextAppend(id shard.ID) logstore.Append {
	v := h.shards[id]
	a := logstore.Append{Shard: id, NeedSync: h.rng.IntN(3) > 0}
	r := h.rng.IntN(100)
	switch {
	case v != nil && r >= 2 && r < 5: // destroy the replica
		delete(h.shards, id)
		a.Destroy = true
	case v == nil && r < 50: // create an uninitialized replica
		h.nextID++
		v = &logModel{replica: h.nextID, base: logstore.Base{ConfState: new(raftpb.ConfState)}}
		h.shards[id] = v
		a.Base, a.HardState = new(v.base), new(v.hard)
	case v != nil && v.base.Index == 0 && r >= 20: // advance an uninitialized replica's term
		v.hard.Term++
		a.HardState = new(v.hard)
	case v == nil || r < 2: // bootstrap a replica
		h.nextID++
		a.ResetLog = v != nil || r%2 == 0
		v = &logModel{
			replica: h.nextID, hard: logstore.HardState{Term: 5, Commit: 10}, base: *h.newBase(10, 5), truncated: 10,
		}
		h.shards[id] = v
		a.Base, a.HardState = new(v.base), new(v.hard)
	case r < 8 || v.base.Index == 0: // install a received snapshot
		v.hard.Term = max(v.hard.Term, 1)
		v.base = *h.newBase(max(v.last(), 1)+h.rng.Uint64N(5), v.hard.Term)
		v.truncated, v.terms = v.base.Index, nil
		v.hard.Commit = v.base.Index
		a.Base, a.ResetLog, a.HardState = new(v.base), true, new(v.hard)
		if h.rng.IntN(2) == 0 {
			a.Entries = h.entries(v, v.base.Index+1, 1+h.rng.Uint64N(3))
		}
	case r < 15: // compact the log
		to := v.hard.Commit
		v.base = *h.newBase(to, v.term(to))
		cut := v.truncated + h.rng.Uint64N(to-v.truncated+1)
		v.terms = append([]uint64(nil), v.terms[cut-v.truncated:]...)
		v.truncated = cut
		a.Base, a.TruncateTo = new(v.base), cut
	case r < 25: // a vote
		v.hard.Term++
		v.hard.Vote = h.rng.Uint64N(3) + 1
		a.HardState = new(v.hard)
	case r < 35: // overwrite an uncommitted suffix
		v.hard.Term++
		v.hard.Vote = 0
		first := v.hard.Commit + 1 + h.rng.Uint64N(v.last()-v.hard.Commit+1)
		a.Entries, a.HardState = h.entries(v, first, 1+h.rng.Uint64N(3)), new(v.hard)
	case r < 55: // advance the commit index
		v.hard.Commit += h.rng.Uint64N(v.last() - v.hard.Commit + 1)
		a.HardState = new(v.hard)
		a.NeedSync = false
	default:
		a.Entries = h.entries(v, v.last()+1, 1+h.rng.Uint64N(6))
	}
	a.Replica = v.replica
	return a
}

// diffTombstones returns an error if two stores disagree on a destroyed replica.
func (h *history) diffTombstones(a, b logstore.Store) error {
	for id := range shard.ID(4) {
		for r := range h.nextID + 1 {
			if a.Destroyed(id, r) != b.Destroyed(id, r) {
				return fmt.Errorf("shard %d replica %d: destroyed %v vs %v",
					id, r, a.Destroyed(id, r), b.Destroyed(id, r))
			}
		}
	}
	return nil
}

// diffStates returns an error describing the first difference between two loaded states.
func diffStates(a, b []logstore.ReplicaState) error {
	if len(a) != len(b) {
		return fmt.Errorf("%d replicas vs %d", len(a), len(b))
	}
	for i := range a {
		x, y := &a[i], &b[i]
		if x.Shard != y.Shard || x.Replica != y.Replica || x.HardState != y.HardState {
			return fmt.Errorf("shard %d replica %d %+v vs shard %d replica %d %+v",
				x.Shard, x.Replica, x.HardState, y.Shard, y.Replica, y.HardState)
		}
		if x.Base.Index != y.Base.Index || x.Base.Term != y.Base.Term || x.Base.Snapshot != y.Base.Snapshot ||
			!proto.Equal(x.Base.ConfState, y.Base.ConfState) {
			return fmt.Errorf("shard %d: base %v vs %v", x.Shard, x.Base, y.Base)
		}
		if !slices.EqualFunc(x.Entries, y.Entries, func(e, f *raftpb.Entry) bool { return proto.Equal(e, f) }) {
			return fmt.Errorf("shard %d: entries differ (%d vs %d)", x.Shard, len(x.Entries), len(y.Entries))
		}
	}
	return nil
}

// acks records a store's OnSynced and OnFatal calls.
type acks struct {
	mu      sync.Mutex
	cond    *sync.Cond
	appends []logstore.Append
	fatal   []error
	// afterFatal counts reports after OnFatal.
	afterFatal int
}

func newAcks() *acks {
	a := &acks{}
	a.cond = sync.NewCond(&a.mu)
	return a
}

func (a *acks) synced(appends []logstore.Append) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if len(a.fatal) > 0 {
		a.afterFatal++
	}
	a.appends = append(a.appends, appends...)
	a.cond.Broadcast()
}

func (a *acks) onFatal(err error) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.fatal = append(a.fatal, err)
	a.cond.Broadcast()
}

func (a *acks) count() int {
	a.mu.Lock()
	defer a.mu.Unlock()
	return len(a.appends)
}

// wait blocks until n appends are acknowledged or the store fails.
func (a *acks) wait(n int) (fatal error) {
	a.mu.Lock()
	defer a.mu.Unlock()
	for len(a.appends) < n && len(a.fatal) == 0 {
		a.cond.Wait()
	}
	if len(a.fatal) > 0 {
		return a.fatal[0]
	}
	return nil
}

func testOptions(fs vfs.FS, a *acks) Options {
	return Options{Dir: "data", FS: fs, OnSynced: a.synced, OnFatal: a.onFatal, MemTableSize: 256 << 10}
}

func mustOpen(t *testing.T, fs vfs.FS, a *acks) *Store {
	t.Helper()
	s, err := Open(testOptions(fs, a))
	if err != nil {
		t.Fatal(err)
	}
	return s
}

func mustLoad(t *testing.T, s logstore.Store) []logstore.ReplicaState {
	t.Helper()
	states, err := s.Load()
	if err != nil {
		t.Fatal(err)
	}
	return states
}

func mustClose(t *testing.T, s logstore.Store) {
	t.Helper()
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
}

// newModel returns an in-memory store with the given durable state.
func newModel(t *testing.T, states []logstore.ReplicaState) *mem.Store {
	t.Helper()
	m := mem.New(nil)
	for i := range states {
		s := &states[i]
		first := s.Base.Index + 1
		if len(s.Entries) > 0 {
			first = s.Entries[0].GetIndex()
		}
		// Start from a base just before the first entry, then advance to the real base.
		low := s.Base
		low.Index = first - 1
		m.Submit([]logstore.Append{
			{
				Shard: s.Shard, Replica: s.Replica, Base: &low,
				HardState: &logstore.HardState{Term: s.HardState.Term, Commit: first - 1},
			},
			{Shard: s.Shard, Replica: s.Replica, Entries: s.Entries, HardState: &s.HardState},
			{Shard: s.Shard, Replica: s.Replica, Base: &s.Base},
		})
	}
	m.Sync(-1)
	return m
}

func TestDifferential(t *testing.T) {
	for seed := range uint64(6) {
		rng := rand.New(rand.NewPCG(seed, 1))
		h, model, fs := newHistory(rng), mem.New(nil), vfs.NewCrashableMem()
		for range 5 {
			a := newAcks()
			s := mustOpen(t, fs, a)
			if err := diffStates(mustLoad(t, s), mustLoad(t, model)); err != nil {
				t.Fatalf("seed %d: %v", seed, err)
			}
			if err := h.diffTombstones(s, model); err != nil {
				t.Fatalf("seed %d: %v", seed, err)
			}
			n := 0
			for range rng.IntN(150) {
				appends := h.submit()
				n += len(appends)
				s.Submit(appends)
				model.Submit(appends)
			}
			mustClose(t, s)
			want := model.Sync(-1)
			if len(a.appends) != n || len(want) != n || len(a.fatal) > 0 {
				t.Fatalf("seed %d: %d of %d appends reported, fatal %v", seed, len(a.appends), n, a.fatal)
			}
			for i := range want {
				if want[i].Shard != a.appends[i].Shard || want[i].HardState != a.appends[i].HardState ||
					len(want[i].Entries) != len(a.appends[i].Entries) {
					t.Fatalf("seed %d: append %d was reported out of order", seed, i)
				}
			}
		}
	}
}

func TestManySubmitters(t *testing.T) {
	const each = 200
	a := newAcks()
	s := mustOpen(t, vfs.NewMem(), a)
	mustLoad(t, s)
	var wg sync.WaitGroup
	for id := range shard.ID(8) {
		wg.Go(func() {
			h := newHistory(rand.New(rand.NewPCG(uint64(id), 2)))
			for range each {
				s.Submit([]logstore.Append{h.nextAppend(id)})
			}
		})
	}
	wg.Wait()
	mustClose(t, s)
	if len(a.appends) != 8*each || len(a.fatal) > 0 {
		t.Fatalf("%d appends reported, fatal %v", len(a.appends), a.fatal)
	}
	got := map[shard.ID]*mem.Store{}
	for _, step := range a.appends { // the model panics if a shard's appends were reordered
		if got[step.Shard] == nil {
			got[step.Shard] = mem.New(nil)
		}
		got[step.Shard].Submit([]logstore.Append{step})
	}
	if len(slices.Collect(maps.Keys(got))) != 8 {
		t.Fatal("a shard is missing")
	}
	if st := s.Stats(); st.Syncs == 0 || st.P50 == 0 || st.P99 < st.P50 {
		t.Fatalf("stats %+v", st)
	}
}
