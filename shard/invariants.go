package shard

import (
	"bytes"
	"errors"
	"fmt"
	"maps"
	"slices"
)

// Check verifies the package's state invariants and that indexes, timers and counters agree with the records.
// It reads the whole state and returns at most ten violations. It is for tests: from the first call on, the machine
// keeps a copy of its holds and waits, against which the next call checks invariant 15.
func (m *Machine) Check() error {
	k := checker{m: m, retained: make(map[uint32]uint32)}
	k.migrations()
	k.registrations()
	k.locks()
	k.retainedAcquires()
	k.results()
	k.tombstones()
	k.totals()
	k.usage()
	k.values()
	k.epochs()
	if k.errs == nil {
		return nil
	}
	return errors.Join(k.errs...)
}

type checker struct {
	m             *Machine
	errs          []error
	holds         uint64
	waits         uint64
	records       int // acquires found in registration lists
	byName        int
	tokens        int
	exts          int
	queues        int
	delays        int
	idle          int
	retained      map[uint32]uint32 // retained holds and waits, by registration slot
	frozenWaits   int               // waits in frozen spans, which have no timer
	numRetained   int               // retained holds and waits of all registrations
	retainedWaits int
}

func (k *checker) fail(invariant int, format string, args ...any) {
	if len(k.errs) < 10 {
		k.errs = append(k.errs, fmt.Errorf("invariant %d: %s", invariant, fmt.Sprintf(format, args...)))
	}
}

func (k *checker) registrations() {
	m := k.m
	var live uint64
	var prev Registration
	checkpoints := 0
	for slot := m.firstReg; slot != none; slot = m.regs.At(slot).next {
		r := m.regs.At(slot)
		live++
		if r.state != regLive || r.number <= prev {
			k.fail(6, "registration %d is in the list out of order or not live", r.number)
		}
		prev = r.number
		if m.regBySession[r.session] != slot || m.regByNumber[r.number] != slot {
			k.fail(6, "registration %d is not indexed", r.number)
		}
		if r.numContended+r.numWaits > m.limits.ContendedPerRegistration || r.numWaits > m.limits.WaitsPerRegistration {
			k.fail(8, "registration %d has %d contended holds and %d waits", r.number, r.numContended, r.numWaits)
		}
		k.holds += uint64(r.numHolds)
		k.waits += uint64(r.numWaits)
		if r.checkpoint != 0 {
			checkpoints++
		}
	}
	if checkpoints != m.numCheckpoints {
		k.fail(17, "%d checkpoints, counted %d", checkpoints, m.numCheckpoints)
	}
	if live != m.numRegs || len(m.regBySession) != int(live) || len(m.regByNumber) != int(live) {
		k.fail(6, "%d live registrations, counted %d", live, m.numRegs)
	}
	for slot := uint32(1); slot < m.regs.End(); slot++ {
		r := m.regs.At(slot)
		if r.state == regFree {
			continue
		}
		if r.dormant && (r.state != regLive || r.numHolds+r.numWaits > 0) {
			k.fail(6, "dormant registration %d has holds or waits", r.number)
		}
		if r.state == regEnded && (r.waits.head != none || r.contended.head != none) {
			k.fail(6, "ended registration %d has waits or contended holds", r.number)
		}
		plain := k.list(slot, r.uncontended, acqGranted)
		cont := k.list(slot, r.contended, acqGranted)
		waits := k.list(slot, r.waits, acqWaiting)
		if uint32(plain+cont) != r.numHolds || uint32(cont) != r.numContended || uint32(waits) != r.numWaits {
			k.fail(6, "registration %d: counts differ from its lists", r.number)
		}
		var checksum uint64
		for _, l := range []list{r.uncontended, r.contended, r.waits} {
			for h := l.head; h != none; h = m.acqs.At(h).next {
				checksum += m.acquireID(m.acqs.At(h)).Seq
			}
		}
		if checksum != r.checksum {
			k.fail(6, "registration %d: the checksum differs from its lists", r.number)
		}
		for i := range r.results {
			if k.list(slot, r.results[i], acqCached) != int(r.numResults[i]) {
				k.fail(7, "registration %d: cached result count mismatch", r.number)
			}
		}
	}
}

func (k *checker) list(slot uint32, l list, want acqState) int {
	m := k.m
	n, prev := 0, none
	for h := l.head; h != none; h = m.acqs.At(h).next {
		a := m.acqs.At(h)
		if a.state() != want || a.reg != slot || a.prev != prev {
			k.fail(7, "an acquire of registration %d is in the wrong list", m.regs.At(slot).number)
			return n
		}
		if found := m.byID.Find(m.idHash(slot, m.acquireID(a)), func(x uint32) bool { return x == h }); found != h {
			k.fail(7, "an acquire of registration %d is not indexed by ID", m.regs.At(slot).number)
		}
		n++
		k.records++
		prev = h
	}
	if l.tail != prev {
		k.fail(7, "registration %d: wrong list tail", m.regs.At(slot).number)
	}
	return n
}

func (k *checker) locks() {
	m := k.m
	for h := uint32(1); h < m.locks.End(); h++ {
		l := m.locks.At(h)
		if l.length == 0 {
			continue
		}
		k.byName++
		name := string(m.nameOf(l))
		if m.findLock(name) != h {
			k.fail(1, "lock %q is not indexed", name)
		}
		if l.ext == none {
			if l.holder == none || l.mode != Exclusive || m.acqs.At(l.holder).bits&flagContended != 0 {
				k.fail(5, "lock %q has neither an extension nor an uncontended exclusive hold", name)
			} else if a := m.acqs.At(l.holder); a.lock != h || a.mode != Exclusive {
				k.fail(1, "%q: hold has the wrong lock or mode", name)
			}
			continue
		}
		k.exts++
		k.lock(h, l, name, m.frozenSpanOf(name, HashName(name)) != nil)
	}
}

func (k *checker) lock(h uint32, l *lockRec, name string, frozen bool) {
	m := k.m
	lives := func(a *acqRec) bool {
		if a.bits&flagRetained != 0 {
			return frozen && m.regs.At(a.reg).state == regEnded
		}
		return m.regs.At(a.reg).state == regLive
	}
	x := m.exts.At(l.ext)
	var holders, used, waiters uint32
	var prev uint32
	var token, order uint64
	for i := l.holder; i != none; i = m.acqs.At(i).lnext {
		a := m.acqs.At(i)
		if a.state() != acqGranted || a.lock != h || a.lprev != prev || !lives(a) {
			k.fail(6, "%q: hold is mislinked or has no live registration", name)
		}
		if a.token <= token || a.token >= m.nextToken {
			k.fail(3, "%q: tokens are not increasing", name)
		}
		if a.mode != l.mode {
			k.fail(2, "%q: modes are mixed", name)
		}
		if a.bits&flagRetained == 0 && (a.bits&flagContended != 0) != (l.mode != Exclusive || x.waiters > 0) {
			k.fail(5, "%q: a hold is in the wrong list", name)
		}
		if a.mode != Exclusive {
			k.tokens++
			if m.holdByToken(h, Token(a.token)) != i {
				k.fail(3, "%q: hold is not indexed by token", name)
			}
		}
		holders, used, token, prev = holders+1, used+a.permits, a.token, i
	}
	if prev != x.lastHolder || holders != x.holders || used != x.used || x.lock != h {
		k.fail(2, "%q: holds are miscounted", name)
	}
	if holders > 0 && x.delay.minHold > 0 {
		k.fail(1, "%q: a hold during a minimum hold", name)
	}
	if l.mode == Exclusive && holders > 1 {
		k.fail(1, "%q: %d exclusive holds", name, holders)
	}
	if !x.limit.validFor(l.mode) || l.mode == Counted && used > x.limit.value && x.limit.source == fromCallers {
		k.fail(2, "%q: %d permits of %+v", name, used, x.limit)
	}
	prev = none
	for i := x.firstWaiter; i != none; i = m.acqs.At(i).lnext {
		a := m.acqs.At(i)
		if a.state() != acqWaiting || a.lock != h || a.lprev != prev || !lives(a) {
			k.fail(6, "%q: wait is mislinked or has no live registration", name)
		}
		if a.token <= order || a.token >= m.nextArrival || m.waits.At(uint32(a.aux)).acq != i {
			k.fail(4, "%q: the queue is out of order", name)
		}
		if q := m.queues[h]; len(q) != int(x.waiters) || int(waiters) < len(q) && q[waiters] != a.token {
			k.fail(4, "%q: a wait is not indexed at its position", name)
		}
		if modesConflict(l.mode, a.mode) || a.mode == Counted && !x.limit.admitsWait(a.permits) {
			k.fail(2, "%q: a wait conflicts with the lock's mode or limit", name)
		}
		waiters, order, prev = waiters+1, a.token, i
	}
	if prev != x.lastWaiter || waiters != x.waiters {
		k.fail(4, "%q: waits are miscounted", name)
	}
	if waiters > m.limits.WaitersPerName {
		k.fail(8, "%q: %d waiters", name, waiters)
	}
	if waiters > 0 {
		k.queues++
		if a := m.acqs.At(x.firstWaiter); m.grantable(l, x, a.mode, a.permits) {
			k.fail(4, "%q: the first waiter is grantable", name)
		}
	}
	if holders+waiters == 0 && (x.delay.until == 0 || l.mode != 0) ||
		l.mode == Exclusive && holders == 1 && waiters == 0 {
		k.fail(5, "%q: unnecessary extension record", name)
	}
	if x.delay.until != 0 && (!frozen || m.gcDelayTimers.has(l.ext) || m.delayTimers.has(l.ext)) {
		if waiters > 0 {
			k.delays++
		} else {
			k.idle++
		}
	}
}

func (k *checker) results() {
	m := k.m
	var at int64
	prev := none
	for h := m.results.head; h != none; h = m.acqs.At(h).lnext {
		a := m.acqs.At(h)
		if a.state() != acqCached || a.lprev != prev || a.at < at {
			k.fail(7, "cached results are out of order")
			return
		}
		if r := m.regs.At(a.reg); r.state == regLive && a.bits&flagRequestID == 0 &&
			resultObsolete(a.id, r.firstIncompleteSeq, a.token, a.reason()) {
			k.fail(7, "registration %d: obsolete cached result below first_incomplete_seq", r.number)
		}
		if resultIndexedByToken(a) {
			k.tokens++
		}
		at, prev = a.at, h
	}
	if m.results.tail != prev {
		k.fail(7, "cached result list has the wrong tail")
	}
}

func (k *checker) tombstones() {
	m := k.m
	var n uint32
	var at int64
	prev := none
	for h := m.tombstoneList.head; h != none; h = m.tombstones.At(h).next {
		e := m.tombstones.At(h)
		if m.tombstoneOf[e.session] != h || e.prev != prev || e.at < at {
			k.fail(11, "tombstone of registration %d is not indexed or is out of order", e.number)
			return
		}
		if slot, ok := m.regBySession[e.session]; ok && m.regs.At(slot).number <= e.number {
			k.fail(11, "registration %d is live and has ended", e.number)
		}
		n, at, prev = n+1, e.at, h
	}
	if n != m.numTombstones || len(m.tombstoneOf) != int(n) || m.tombstoneList.tail != prev {
		k.fail(11, "%d tombstones, counted %d", m.numTombstones, n)
	}
	if n > m.limits.Tombstones {
		k.fail(8, "%d tombstones exceed the limit", n)
	}
}

func (k *checker) totals() {
	m := k.m
	if k.holds != m.numHolds || k.waits != m.numWaits {
		k.fail(6, "%d holds and %d waits, counted %d and %d", k.holds, k.waits, m.numHolds, m.numWaits)
	}
	for _, c := range []struct {
		name string
		a, b int
	}{
		{"acquires by id", k.records + k.numRetained, m.byID.Len()},
		{"acquires", k.records + k.numRetained, m.acqs.Len()},
		{"names", k.byName, m.byName.Len()},
		{"ordered names", k.byName, m.inNameOrder.Len()},
		{"lock records", k.byName, m.locks.Len()},
		{"lock extensions", k.exts, m.exts.Len()},
		{"queues", k.queues, len(m.queues)},
		{"tokens", k.tokens, m.byToken.Len()},
		{"wait records", int(k.waits) + k.retainedWaits, m.waits.Len()},
		{"wait timers", int(k.waits) + k.retainedWaits - k.frozenWaits, len(m.waitTimers.heap)},
		{"lock-delays with waiters", k.delays, len(m.delayTimers.heap)},
		{"lock-delays without waiters", k.idle, len(m.gcDelayTimers.heap)},
		{"idle timers", int(m.numRegs), len(m.idleTimers.heap)},
	} {
		if c.a != c.b {
			k.fail(9, "%s: %d, recorded %d", c.name, c.a, c.b)
		}
	}
}

// migrations checks that owned selectors are disjoint, and that frozen spans are owned, disjoint and
// unchanged.
func (k *checker) migrations() {
	m := k.m
	for i := range m.owns {
		for j := range m.owns[:i] {
			if m.owns[i].Overlaps(m.owns[j]) {
				k.fail(12, "owned selectors overlap")
			}
		}
	}
	for i := range m.frozen {
		f := &m.frozen[i]
		overlaps := func(o frozenSpan) bool { return o.sel.Overlaps(f.sel) }
		if !Covers(m.owns, f.sel) || slices.ContainsFunc(m.frozen[:i], overlaps) {
			k.fail(12, "span %d of migration %d is frozen but not owned, or overlaps another", f.span, f.migration)
		}
		again := frozenSpan{sel: f.sel}
		m.collectMembers(&again)
		if !slices.Equal(again.members, f.members) {
			k.fail(13, "span %d of migration %d changed while frozen", f.span, f.migration)
		}
		for _, x := range f.members {
			if x.waits {
				k.frozenWaits++
			}
		}
	}
}

// retainedAcquires checks the counts of the holds and waits that ended registrations retain in frozen spans.
func (k *checker) retainedAcquires() {
	m := k.m
	for i := range m.frozen {
		for _, x := range m.frozen[i].members {
			if a := m.acqs.At(x.acq); a.bits&flagRetained != 0 {
				k.retained[a.reg]++
				k.numRetained++
				if x.waits {
					k.retainedWaits++
				}
			}
		}
	}
	for slot := uint32(1); slot < m.regs.End(); slot++ {
		if r := m.regs.At(slot); r.numRetained != k.retained[slot] || r.numRetained > 0 && r.state != regEnded {
			k.fail(13, "registration %d: retained count is %d, found %d", r.number, r.numRetained, k.retained[slot])
		}
	}
}

// usage compares the usage index with a recount.
func (k *checker) usage() {
	m := k.m
	accounts, prefixes := map[Account]Usage{}, make([]Usage, len(m.usage.prefixes))
	for slot := m.firstReg; slot != none; slot = m.regs.At(slot).next {
		r := m.regs.At(slot)
		u := accounts[AccountOf(r.session, r.client)]
		u.add(r.usage(), 1)
		u.Bytes += resultBytes * int(r.numResults[bySeqList]+r.numResults[byRequestList])
		u.Bytes += r.valueBytes
		m.eachHoldAndWait(r, func(a *acqRec) { u.Bytes += holdOrWaitBytes + len(m.nameOf(m.locks.At(a.lock))) })
		accounts[AccountOf(r.session, r.client)] = u
		if len(prefixes) == 0 {
			continue
		}
		m.eachHoldAndWait(r, func(a *acqRec) {
			for i, prefix := range m.usage.prefixes {
				if bytes.HasPrefix(m.nameOf(m.locks.At(a.lock)), []byte(prefix)) {
					prefixes[i].add(a.usage(), 1)
				}
			}
		})
	}
	var unclaimed, reserving accountCounts
	for h := uint32(1); h < m.acqs.End(); h++ {
		if a := m.acqs.At(h); a.bits&flagRetained == 0 && m.optionsOf(h).requested.parse().key != 0 {
			r := m.regs.At(a.reg)
			reserving.add(AccountOf(r.session, r.client), m.optionsOf(h).reservedValue, 1)
		}
	}
	minHolds := 0
	for h := uint32(1); h < m.exts.End(); h++ {
		x := m.exts.At(h)
		if x.delay.minHold == 0 {
			continue
		}
		minHolds++
		if r := x.delay.reservation; r != nil {
			unclaimed.add(Account{r.owner, r.client}, r.value, 1)
		}
		for i, prefix := range m.usage.prefixes {
			if bytes.HasPrefix(m.nameOf(m.locks.At(x.lock)), []byte(prefix)) {
				prefixes[i].Holds++
			}
		}
	}
	if !maps.Equal(unclaimed.byAccount, m.usage.unclaimed.byAccount) ||
		!maps.Equal(reserving.byAccount, m.usage.reserving.byAccount) {
		k.fail(6, "the reservations of accounts are miscounted")
	}
	if size := unclaimed.valueBytes + reserving.valueBytes; size != m.ReservedValueBytes() {
		k.fail(6, "%d bytes of reservations' values, counted %d", size, m.ReservedValueBytes())
	}
	if minHolds != m.MinHolds() {
		k.fail(6, "%d minimum holds, counted %d", minHolds, m.MinHolds())
	}
	if !maps.EqualFunc(accounts, m.usage.accounts, func(u Usage, got *accountUsage) bool { return u == got.Usage }) {
		k.fail(6, "the usage of accounts differs from their registrations")
	}
	if !slices.Equal(prefixes, m.usage.byPrefix) {
		k.fail(6, "prefixes have the usage %v, counted %v", prefixes, m.usage.byPrefix)
	}
}

// values compares the sizes of the values with a recount.
func (k *checker) values() {
	m, total := k.m, 0
	for slot := m.firstReg; slot != none; slot = m.regs.At(slot).next {
		r, size := m.regs.At(slot), 0
		for _, l := range []list{r.uncontended, r.contended, r.waits} {
			for h := l.head; h != none; h = m.acqs.At(h).next {
				size += m.optionsOf(h).requested.ValueBytes()
			}
		}
		total += size
		if size != r.valueBytes || size > int(m.limits.ValueBytesPerRegistration) {
			k.fail(8, "registration %d has %d bytes of values, counted %d", r.number, size, r.valueBytes)
		}
	}
	if total != m.valueBytes || total > int(m.limits.ValueBytes) {
		k.fail(8, "%d bytes of values, counted %d", total, m.valueBytes)
	}
}
