package shard

import (
	"bytes"
	"fmt"
	"slices"
	"testing"
)

// rig applies batches to a machine at consecutive indexes.
type rig struct {
	t    testing.TB
	m    *Machine
	out  ApplyResult
	time LeaderTime
	buf  []byte
	// wallMS is the wall clock of the next entry.
	wallMS int64
}

func newRig(t testing.TB) *rig {
	return &rig{t: t, m: New(Config{ID: 1, Floor: 1, Owns: everything()})}
}

func (r *rig) apply(c ...Command) []Result {
	r.t.Helper()
	b := Batch{Time: r.time, WallMS: r.wallMS, Commands: c}
	r.buf = b.AppendTo(r.buf[:0])
	if err := r.m.Apply(r.m.Applied()+1, 1, r.buf, &r.out); err != nil {
		r.t.Fatal(err)
	}
	return r.out.Results
}

// do applies one command and checks the invariants.
func (r *rig) do(c Command) Result {
	r.t.Helper()
	res := r.apply(c)[0]
	if err := r.m.Check(); err != nil {
		r.t.Fatal(err)
	}
	return res
}

// expire ends a registration as its leader would.
func (r *rig) expire(reg Registration) {
	r.t.Helper()
	c := Command{Kind: KindExpire, Registration: reg, Epoch: r.epoch(reg), Term: 1}
	if res := r.do(c); res.Status != StatusOK {
		r.t.Fatalf("%+v", res)
	}
}

func (r *rig) epoch(reg Registration) uint64 {
	v, _ := r.m.Get(reg)
	return v.Epoch
}

// register returns the registration of session n. It creates one without a command, which would leave an acquire.
func (r *rig) register(n int) Registration {
	r.t.Helper()
	return r.registerSession(SessionID{1, byte(n), byte(n >> 8)}, fmt.Sprintf("client-%d", n))
}

func (r *rig) registerSession(s SessionID, client string) Registration {
	r.t.Helper()
	r.apply() // advances the leader time
	var res Result
	r.m.out = &r.out
	slot, ok := r.m.register(&Command{Session: s, Client: client, TTL: 1e10}, &res)
	if !ok {
		r.t.Fatalf("%+v", res)
	}
	return r.m.regs.At(slot).number
}

// listedAcquire is a hold or, with token 0, a wait.
type listedAcquire struct {
	id    AcquireID
	name  string
	token Token
}

// listAcquires returns a registration's holds in token order, and its waits in arrival order.
func listAcquires(m *Machine, reg Registration) (holds, waits []listedAcquire) {
	slot, live := m.regByNumber[reg]
	if !live {
		return nil, nil
	}
	var all []*acqRec
	m.eachHoldAndWait(m.regs.At(slot), func(a *acqRec) { all = append(all, a) })
	slices.SortFunc(all, m.compareAcquires)
	for _, a := range all {
		if name := string(m.nameOf(m.locks.At(a.lock))); a.state() == acqGranted {
			holds = append(holds, listedAcquire{m.acquireID(a), name, Token(a.token)})
		} else {
			waits = append(waits, listedAcquire{m.acquireID(a), name, 0})
		}
	}
	return holds, waits
}

// name60 returns names of 60 bytes.
func name60(i int) string {
	return fmt.Sprintf("tenant-%04d/service/inventory/warehouse/resource-%012d", i%1000, i)[:60]
}

// acquireMany acquires count names, starting at name60(first), in batches of 500.
func (r *rig) acquireMany(reg Registration, first, count int, wait int64) {
	r.t.Helper()
	for i := first; i < first+count; i += 500 {
		var c []Command
		for j := i; j < min(i+500, first+count); j++ {
			c = append(c, Command{
				Kind: KindAcquire, Registration: reg, Acquire: AcquireID{Seq: uint64(j + 1)}, Name: name60(j),
				Mode: Exclusive, Wait: wait,
			})
		}
		for _, res := range r.apply(c...) {
			if res.Status != StatusOK {
				r.t.Fatalf("%+v", res)
			}
		}
	}
}

func encodeSnapshot(t testing.TB, m *Machine) []byte {
	t.Helper()
	var b bytes.Buffer
	s := m.Snapshot()
	defer s.Close()
	if _, err := s.WriteTo(&b); err != nil {
		t.Fatal(err)
	}
	return b.Bytes()
}

// reload replaces the machine with one restored from its snapshot, which must have the same hash.
func (r *rig) reload(t *testing.T) {
	t.Helper()
	m, err := Restore(bytes.NewReader(encodeSnapshot(t, r.m)))
	if err != nil || m.Hash() != r.m.Hash() {
		t.Fatalf("restore failed or changed the state: %v", err)
	}
	r.m = m
}
