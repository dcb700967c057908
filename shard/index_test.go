package shard

import (
	"bytes"
	"testing"
)

// Replicas index the same state under different hashes, which a client therefore cannot predict.
func TestIndexesAreKeyed(t *testing.T) {
	const locks = 5000
	a, b := newRig(t), newRig(t)
	for _, r := range []*rig{a, b} {
		r.acquireMany(r.register(1), 0, locks, 0)
	}
	if !bytes.Equal(encodeSnapshot(t, a.m), encodeSnapshot(t, b.m)) || a.m.Hash() != b.m.Hash() {
		t.Error("replicas with the same log have different snapshots")
	}
	if a.m.byName.Bytes() != b.m.byName.Bytes() {
		t.Error("the reported size depends on the key")
	}
	for index, hash := range map[string]func(m *Machine, i int) uint32{
		"name":       func(m *Machine, i int) uint32 { return m.locks.At(m.findLock(name60(i))).hash },
		"seq":        func(m *Machine, i int) uint32 { return m.idHash(1, AcquireID{Seq: uint64(i + 1)}) },
		"request ID": func(m *Machine, i int) uint32 { return m.idHash(1, AcquireID{RequestID: [16]byte{byte(i)}}) },
		"token":      func(m *Machine, i int) uint32 { return m.tokenHash(Token(i)) },
	} {
		if hash(a.m, 0) == hash(b.m, 0) && hash(a.m, 1) == hash(b.m, 1) {
			t.Errorf("the hash of a %s is the same on two replicas", index)
		}
	}
}
