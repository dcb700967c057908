package shard

import "slices"

// migrations checks that frozen slices are owned, apart, recorded, and that what was
// found in them is still there.
func (k *checker) migrations() {
	m := k.m
	for i := range m.owns {
		for j := range m.owns[:i] {
			if m.owns[i].Overlaps(m.owns[j]) {
				k.fail(12, "the names that the shard owns are listed twice")
			}
		}
	}
	for i := range m.frozen {
		f := &m.frozen[i]
		if !Covers(m.owns, f.sel) || slices.ContainsFunc(m.frozen[:i], func(o frozenRec) bool { return o.sel.Overlaps(f.sel) }) {
			k.fail(12, "slice %d of migration %d is frozen but not owned, or overlaps another", f.slice, f.migration)
		}
		again := frozenRec{sel: f.sel}
		m.collect(&again)
		if !slices.Equal(again.members, f.members) {
			k.fail(13, "slice %d of migration %d: something in it has changed", f.slice, f.migration)
		}
		for _, x := range f.members {
			if x.waits {
				k.asleep++
			}
		}
	}
}

// marked checks what ended registrations still have.
func (k *checker) marked() {
	m := k.m
	for i := range m.frozen {
		for _, x := range m.frozen[i].members {
			if a := m.acqs.at(x.acq); a.bits&kept != 0 {
				k.kept[a.reg]++
				k.marks++
				if x.waits {
					k.markedW++
				}
			}
		}
	}
	for slot := uint32(1); slot < m.regs.next; slot++ {
		if r := m.regs.at(slot); r.kept != k.kept[slot] || r.kept > 0 && r.state != regEnded {
			k.fail(13, "registration %d: %d kept, found %d", r.number, r.kept, k.kept[slot])
		}
	}
}
