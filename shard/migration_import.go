package shard

import (
	"fmt"
	"slices"
	"strings"
)

// This file is the destination side of a migration. A span arrives as chunks of snapshot records. They are
// validated and restored into a staging Machine that clients cannot see. The last chunk merges the staging
// machine into the shard atomically. The span then stays frozen until KindActivate, because the source may still be
// renewing its holds.

// stagedIndex returns the index of a span in m.staged, or -1.
func (m *Machine) stagedIndex(h *Migration) int {
	return slices.IndexFunc(m.staged, func(s stagedSpan) bool { return s.migration == h.ID && s.span == h.Span })
}

func (m *Machine) unstage(h *Migration) {
	if i := m.stagedIndex(h); i >= 0 {
		m.staged = slices.Delete(slices.Clone(m.staged), i, i+1)
	}
}

// importChunk stages one chunk, and merges the span if it was the last. Duplicate and out-of-order chunks are
// ignored. An export at a higher index replaces the staged chunks of an earlier one.
func (m *Machine) importChunk(h *Migration, res *Result) {
	st := stagedSpan{migration: h.ID, span: h.Span, exportIndex: h.ExportIndex}
	if i := m.stagedIndex(h); i >= 0 && m.staged[i].exportIndex >= h.ExportIndex {
		st = m.staged[i]
	}
	n := len(st.chunks)
	switch {
	case st.exportIndex != h.ExportIndex || int(h.Chunk) > n+1 || h.Chunk == 0:
		res.Status = StatusNoEffect
		return
	case int(h.Chunk) <= n:
		return
	}
	m.unstage(h)
	var held uint64
	for i := range m.staged {
		held += m.staged[i].bytes
	}
	if m.exceedsLimit(int(held+st.bytes)+len(h.Data), limitStagedBytes, res) {
		return
	}
	if st.load == nil {
		st.load = newSpanLoader()
	}
	if st.load.chunk(h.Data) != nil {
		res.Status = StatusInvalid
		return
	}
	if !st.load.done {
		st.chunks = append(slices.Clip(st.chunks), strings.Clone(h.Data))
		st.bytes += uint64(len(h.Data))
		m.staged = append(slices.Clone(m.staged), st)
		return
	}
	t := st.load.m
	if m.canMerge(t, h, res) {
		m.merge(t)
		m.addFrozen(frozenSpan{migration: h.ID, span: h.Span, peer: h.Peer, sel: t.frozen[0].sel, incoming: true})
		m.setSpanState(h, SpanImported)
		m.recordOwnershipChange(t.frozen[0].sel)
	}
}

func newSpanLoader() *loader {
	m := newMachine()
	m.inNameOrder.BeginLoad() // a span is never listed, so its names need no order
	return &loader{m: m, span: true}
}

// chunk restores an import chunk, which is a format byte followed by snapshot records.
func (l *loader) chunk(data string) error {
	if len(data) == 0 || data[0] != snapshotFormat {
		return ErrCorrupt
	}
	return l.records(data[1:])
}

// chunkHasUnknownOption lets a replica stop before it applies an import chunk. It must not reject the chunk, because
// newer builds accept it. A damaged chunk is left to the import.
func chunkHasUnknownOption(data string) bool {
	if len(data) == 0 || data[0] != snapshotFormat {
		return false
	}
	c := coder{in: data[1:], reading: true}
	for len(c.in) > 0 {
		switch k := recordKind(c.byte()); k {
		case recHeader:
			c.header(new(headerRecord))
		case recFrozen:
			c.frozenRecord(new(frozenSpan))
		case recRegistration:
			c.registration(new(regRec))
		case recNonce, recLimitsGeneration:
			c.uvarint(new(uint64))
		case recRetained:
			c.retainedRegistration(new(regRec))
		case recLock:
			c.lock(new(lockRecord))
		case recHold, recWait:
			var x acquireRecord
			c.acquireRecord(k, &x)
			if x.options.requested.hasUnknown() {
				return true
			}
		default: // no holds or waits follow
			return false
		}
	}
	return false
}

// canMerge checks that staging machine t contains the span that h identifies, and that merging it violates
// neither ownership nor limits. Otherwise it fills res.
func (m *Machine) canMerge(t *Machine, h *Migration, res *Result) bool {
	if t.id != h.Peer || len(t.frozen) != 1 || len(t.owns) != 1 {
		res.Status = StatusInvalid
		return false
	}
	f := &t.frozen[0]
	if f.migration != h.ID || f.span != h.Span || f.peer != m.id || !f.sel.equal(&t.owns[0]) {
		res.Status = StatusInvalid
		return false
	}
	if slices.ContainsFunc(m.owns, f.sel.Overlaps) {
		res.Status = StatusOverlap
		return false
	}
	fresh := 0
	for s := t.firstReg; s != none; s = t.regs.At(s).next {
		r := t.regs.At(s)
		sum := *r
		if slot, ok := m.regBySession[r.session]; ok {
			d := m.regs.At(slot)
			sum.numHolds += d.numHolds
			sum.numWaits += d.numWaits
			sum.numContended += d.numContended
			sum.valueBytes += d.valueBytes
		} else {
			fresh++
		}
		if m.exceedsLimit(int(sum.numHolds)+int(sum.numWaits), limitHoldsPerRegistration, res) ||
			m.exceedsLimit(int(sum.numWaits), limitWaitsPerRegistration, res) ||
			m.exceedsLimit(sum.valueBytes, limitValueBytesPerRegistration, res) ||
			m.exceedsLimit(int(sum.numContended)+int(sum.numWaits), limitContendedPerRegistration, res) {
			return false
		}
	}
	for _, lock := range f.locks {
		if x := t.locks.At(lock).ext; x != none && m.exceedsLimit(int(t.exts.At(x).waiters), limitWaitersPerName, res) {
			return false
		}
	}
	return !m.exceedsLimit(len(m.frozen)+1, limitFrozenSpans, res) &&
		!m.exceedsLimit(int(m.numRegs)+fresh, limitRegistrations, res) &&
		!m.exceedsLimit(int(m.numHolds+m.numWaits+t.numHolds+t.numWaits), limitHolds, res) &&
		!m.exceedsLimit(int(m.numWaits+t.numWaits), limitWaits, res) &&
		!m.exceedsLimit(m.valueBytes+t.valueBytes, limitValueBytes, res) &&
		!m.exceedsLimit(len(With(m.owns, f.sel)), limitSelectors, res)
}

// importTarget is the registration at the destination into which a source registration is merged.
type importTarget struct {
	slot   uint32
	fresh  bool // created by this import, so it has no conflicting cached results
	closed bool // the session was closed at the destination, so its acquires end at the activation
}

// merger copies a staging machine into the embedded destination machine.
type merger struct {
	*Machine
	from  *Machine
	slots map[uint32]importTarget // by registration slot in the staging machine
	load  loader
}

// merge copies staging machine t into m. Tokens are preserved, registrations and waits are renumbered, and
// times are translated to m's leader time.
func (m *Machine) merge(t *Machine) {
	m.nextToken = max(m.nextToken, t.nextToken)
	m.limitsGeneration = max(m.limitsGeneration, t.limitsGeneration)
	m.owns = With(m.owns, t.frozen[0].sel)
	in := &merger{Machine: m, from: t, slots: make(map[uint32]importTarget), load: loader{m: m}}
	in.registrations()
	in.renumberWaits()
	for h := uint32(1); h < t.locks.End(); h++ {
		in.lock(t.locks.At(h))
	}
	for h := t.results.head; h != none; h = t.acqs.At(h).lnext {
		in.cachedResult(h)
	}
}

// translateTime converts the source's leader time to the destination's, preserving the offset from now.
func (in *merger) translateTime(at int64) int64 {
	if at == never {
		return never
	}
	return at - in.from.time + in.time
}

// registrations finds or creates a destination registration for each imported one.
func (in *merger) registrations() {
	t := in.from
	for s := t.firstReg; s != none; s = t.regs.At(s).next {
		r := t.regs.At(s)
		inUse := r.inUse()
		slot, ok := in.regBySession[r.session]
		e, _ := in.Ended(r.session)
		if inUse && (!ok || in.regs.At(slot).dormant) && (e.Reason == ReasonClosed || e.Reason == ReasonRevoked) {
			// The session has ended here, but not at the source before the export.
			slot = in.addEnded(regRec{
				session: r.session, client: r.client, ttl: r.ttl, endedAt: in.time, reason: e.Reason,
			})
			in.slots[s] = importTarget{slot, true, true}
			continue
		}
		if !ok {
			slot = in.addRegistration(regRec{session: r.session, client: r.client, ttl: r.ttl, dormant: true})
		}
		in.slots[s] = importTarget{slot, !ok, false}
		if d := in.regs.Mut(&in.cow, slot); inUse {
			d.lastUsed = in.time
			if d.dormant {
				in.activateDormant(slot, t.id)
			}
		}
		d := in.regs.Mut(&in.cow, slot)
		d.highestSeq, d.nonce = max(d.highestSeq, r.highestSeq), mergedNonce(d, r)
		in.raiseFirstIncompleteSeq(slot, r.firstIncompleteSeq)
	}
	for s := uint32(1); s < t.regs.End(); s++ {
		r := t.regs.At(s)
		if r.state != regEnded {
			continue
		}
		// The record has no TTL, because the source has renewed nothing since the registration ended (see
		// endRetained). It needs the session, which identifies the owner of a minimum hold.
		slot := in.addEnded(regRec{
			session: r.session, client: r.client, endedAt: in.translateTime(r.endedAt), reason: r.reason,
		})
		in.slots[s] = importTarget{slot, true, false}
	}
}

// addEnded adds an ended registration that retains imported holds and waits until the activation.
func (in *merger) addEnded(r regRec) uint32 {
	r.number, r.client, r.state = Registration(in.nextReg), strings.Clone(r.client), regEnded
	in.nextReg++
	slot := in.regs.Add(&in.cow)
	*in.regs.Mut(&in.cow, slot) = r
	return slot
}

// renumberWaits gives the imported waits arrival numbers of the destination, preserving their order.
func (in *merger) renumberWaits() {
	t := in.from
	var waits []uint32
	for _, x := range t.frozen[0].members {
		if x.waits {
			waits = append(waits, x.acq)
		}
	}
	slices.SortFunc(waits, func(a, b uint32) int { return t.compareAcquires(t.acqs.At(a), t.acqs.At(b)) })
	for _, h := range waits {
		t.acqs.Mut(&t.cow, h).token = in.nextArrival
		in.nextArrival++
	}
}

func (in *merger) lock(l *lockRec) {
	t := in.from
	v, ok := t.logicalLock(l)
	if !ok {
		return
	}
	x := lockRecord{string(t.nameOf(l)), v.mode, v.limit, v.delay}
	if x.delay.until != 0 {
		x.delay.until = max(in.translateTime(x.delay.until), 1)
	}
	if x.delay.reservation != nil {
		moved := *x.delay.reservation
		moved.end = max(in.translateTime(moved.end), 0)
		x.delay.reservation = &moved
	}
	hash := HashName(x.name)
	in.findLiveLock(x.name) // free any garbage left from an earlier ownership of the name
	in.must(in.load.lock(&x))
	for _, list := range []struct {
		first uint32
		kind  recordKind
	}{{v.holder, recHold}, {v.waiter, recWait}} {
		for h := list.first; h != none; h = t.acqs.At(h).lnext {
			a := t.acqs.At(h)
			r := t.acquireRecord(h)
			r.at = in.translateTime(r.at)
			if r.pollDeadline != 0 {
				r.pollDeadline = max(in.translateTime(r.pollDeadline), 1)
			}
			if list.kind == recWait {
				r.aux, r.deadline = 0, in.translateTime(t.waits.At(uint32(a.aux)).deadline)
			}
			at := in.slots[a.reg]
			if !at.fresh {
				in.dropStaleResult(at.slot, r.id, hash)
			}
			in.must(in.load.addAcquire(list.kind, at.slot, &r))
			if l.ext == none {
				break
			}
		}
	}
	in.must(in.load.finishLock(in.load.current))
}

// dropStaleResult drops the destination's cached result for an imported acquire, left from an earlier
// ownership of the name. It returns false if the acquire exists here as a hold or wait.
func (in *merger) dropStaleResult(slot uint32, id AcquireID, hash uint64) bool {
	old := in.findAcquireExact(slot, id, hash)
	if old == none {
		return true
	}
	if in.acqs.At(old).state() != acqCached {
		return false
	}
	in.dropResult(old)
	return true
}

// cachedResult imports a cached result and restarts its retention period.
func (in *merger) cachedResult(h uint32) {
	a, r := in.from.acqs.At(h), in.from.acquireRecord(h)
	if in.slots[a.reg].closed {
		return
	}
	slot := in.slots[a.reg].slot
	if resultObsolete(r.id.Seq, in.regs.At(slot).firstIncompleteSeq, r.token, Reason(r.permits)) ||
		!in.dropStaleResult(slot, r.id, uint64(r.aux)) {
		return
	}
	r.at = in.time
	in.must(in.load.addAcquire(recResult, slot, &r))
}

// must panics on an error. The records were validated during staging, and a partial merge cannot be undone.
func (in *merger) must(err error) {
	if err != nil {
		panic(fmt.Sprintf("shard %d: cannot merge a validated span: %v", in.id, err))
	}
}
