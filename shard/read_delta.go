package shard

import (
	"slices"
	"time"
)

// changeRetention is the minimum leader time for which a changeLog keeps an entry.
const changeRetention = int64(30 * time.Second)

// changeLog records the seqs that recent epoch events affected, so that a client can
// resync after a migration without listing its other holds. It is a cache: snapshots
// and hashes omit it, and no command depends on it.
type changeLog struct {
	recent, old map[changeKey][]uint64
	rotated     int64
}

type changeKey struct {
	registration Registration
	epoch        uint64
}

func (l *changeLog) add(k changeKey, seqs []uint64) {
	if l.recent == nil {
		l.recent = map[changeKey][]uint64{}
	}
	l.recent[k] = seqs
}

func (l *changeLog) expire(now int64) {
	if now-l.rotated >= changeRetention {
		l.recent, l.old, l.rotated = nil, l.recent, now
	}
}

// seqs returns the seqs of a registration's holds and waits in a frozen span.
func (f *frozenSpan) seqs(r Registration) (seqs []uint64) {
	for _, x := range f.membersOf(r) {
		seqs = append(seqs, x.seq)
	}
	return seqs
}

// affectedSince returns the seqs that a live registration's events after an epoch have affected, with 0 for each
// acquire that has a request ID. It returns false if they are no longer cached, or exceed the limit.
func (m *Machine) affectedSince(r Registration, since uint64, limit int) (affected []uint64, ok bool) {
	slot, ok := m.regByNumber[r]
	if !ok || since == 0 {
		return nil, false
	}
	for epoch := m.regs.At(slot).epoch; epoch > since; epoch-- {
		seqs, ok := m.changes.recent[changeKey{r, epoch}]
		if !ok {
			seqs, ok = m.changes.old[changeKey{r, epoch}]
		}
		if !ok || len(affected)+len(seqs) > limit {
			return nil, false
		}
		affected = append(affected, seqs...)
	}
	return affected, true
}

// Delta is the part of a registration's inventory that epoch events have affected.
type Delta struct {
	Epoch uint64
	// Scope holds the affected seqs and those of incoming spans, in ascending order. Holds and Waits are those of them
	// that still exist.
	Scope []uint64
	Holds []InventoryHold
	Waits []InventoryWait
	// Checksum is RegistrationView.Checksum.
	Checksum uint64
}

// InventorySince returns the changes of a live registration after an epoch, in time proportional to their
// number. It returns false if a full inventory is needed instead: the changes are no longer cached, or the
// number of affected seqs exceeds either the limit or the size of the full inventory.
func (m *Machine) InventorySince(r Registration, since uint64, limit int) (Delta, bool) {
	scope, ok := m.affectedSince(r, since, limit)
	if !ok {
		return Delta{}, false
	}
	slot := m.regByNumber[r]
	g := m.regs.At(slot)
	d := Delta{Epoch: g.epoch, Scope: scope, Checksum: g.checksum}
	for _, x := range m.incoming(r) {
		d.Scope = append(d.Scope, x.seq)
	}
	slices.Sort(d.Scope)
	if d.Scope = slices.Compact(d.Scope); len(d.Scope) > min(limit, int(g.numHolds+g.numWaits)) {
		return Delta{}, false
	}
	for _, seq := range d.Scope {
		id := AcquireID{Seq: seq}
		m.byID.Find(m.idHash(slot, id), func(h uint32) bool {
			a := m.acqs.At(h)
			if !m.matchesID(a, slot, id) || a.state() == acqCached {
				return false
			}
			if name := string(m.nameOf(m.locks.At(a.lock))); a.state() == acqGranted {
				d.Holds = append(d.Holds, InventoryHold{id, name, Token(a.token), m.isIncoming(name)})
			} else {
				d.Waits = append(d.Waits, InventoryWait{id, name, m.isIncoming(name)})
			}
			return true
		})
	}
	return d, true
}
