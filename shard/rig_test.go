package shard

import (
	"bytes"
	"fmt"
	"testing"
)

// rig applies batches to a machine at consecutive indexes.
type rig struct {
	t    testing.TB
	m    *Machine
	out  ApplyResult
	time LeaderTime
	buf  []byte
}

func newRig(t testing.TB) *rig {
	return &rig{t: t, m: New(Config{ID: 1, Floor: 1, Owns: everything()})}
}

func (r *rig) apply(c ...Command) []Result {
	r.t.Helper()
	b := Batch{Time: r.time, Commands: c}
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

func (r *rig) register(n int) Registration {
	r.t.Helper()
	return r.apply(Command{Kind: KindRegister, Session: SessionID{1, byte(n), byte(n >> 8)},
		Client: fmt.Sprintf("client-%d", n), TTL: 1e10})[0].Registration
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
