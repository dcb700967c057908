package shard

import (
	"math"
	"slices"
)

// Location is the ownership status of a lock name on one shard.
type Location uint8

// Locations.
const (
	LocationUnknown Location = 0 // not owned, and the owner is unknown
	LocationLocal   Location = 1
	LocationFrozen  Location = 2 // owned but migrating; reads must wait
	LocationMoved   Location = 3 // migrated to a known shard
)

// Locate returns a name's location and, if it is in an outgoing span or has moved, the destination. Call it at the same
// applied index as the read that it guards.
func (m *Machine) Locate(name string) (Location, ID) {
	var res Result
	if m.serves(name, HashName(name), &res) {
		return LocationLocal, 0
	}
	switch res.Status {
	case StatusFrozen:
		return LocationFrozen, res.Shard
	case StatusMoved:
		return LocationMoved, res.Shard
	}
	return LocationUnknown, 0
}

// Generation returns a counter that each migration step on this shard increments.
func (m *Machine) Generation() uint64 { return m.generation }

// ownershipChange records that the shard gained or lost a selector at a generation.
type ownershipChange struct {
	generation uint64
	sel        Selector
}

// maxOwnershipChanges bounds the history that Listable consults.
const maxOwnershipChanges = 64

func (m *Machine) recordOwnershipChange(sel Selector) {
	if len(m.ownershipChanges) == maxOwnershipChanges {
		m.ownershipChanges = slices.Delete(m.ownershipChanges, 0, 1)
	}
	m.ownershipChanges = append(m.ownershipChanges, ownershipChange{m.generation, sel})
}

// Listable reports whether a listing of the prefix that started at shard generation startGen is complete: no
// matching name is frozen or has changed owner.
func (m *Machine) Listable(prefix string, startGen uint64) bool {
	all := Selector{Prefix: prefix, HashLast: math.MaxUint64}
	for _, c := range m.ownershipChanges {
		if c.generation > startGen && c.sel.Overlaps(all) {
			return false
		}
	}
	if len(m.ownershipChanges) == maxOwnershipChanges && m.ownershipChanges[0].generation > startGen+1 ||
		m.restoredGen > startGen {
		return false // ownership changes after startGen may be missing from the history
	}
	return !slices.ContainsFunc(m.frozen, func(f frozenSpan) bool { return f.sel.Overlaps(all) })
}

// frozenSpanOf returns the frozen span that contains name, or nil.
func (m *Machine) frozenSpanOf(name string, hash uint64) *frozenSpan {
	for i := range m.frozen {
		if m.frozen[i].sel.contains(name, hash) {
			return &m.frozen[i]
		}
	}
	return nil
}

// serves reports whether the name is owned and not frozen. Otherwise it fills res with a rejection or
// redirect. Ownership takes precedence over redirects, because a name can migrate back.
func (m *Machine) serves(name string, hash uint64, res *Result) bool {
	if f := m.frozenSpanOf(name, hash); f != nil {
		res.Status, res.Shard = StatusFrozen, f.destination()
		return false
	}
	if m.ownsName(name, hash) {
		return true
	}
	res.Status = StatusNotOwner
	if to, ok := m.movedName(name, hash); ok {
		res.Status, res.Shard = StatusMoved, to
	}
	return false
}

func (m *Machine) movedName(name string, hash uint64) (ID, bool) {
	for i := len(m.moved) - 1; i >= 0; i-- {
		if m.moved[i].sel.contains(name, hash) {
			return m.moved[i].to, true
		}
	}
	return 0, false
}

// movedRecently reports whether the span was purged within the last Retention.Redirects. An older span still
// redirects requests by lock name, but no longer records which registrations had acquires in it.
func (s *state) movedRecently(v *movedSpan) bool {
	return v.at > s.time-int64(s.limits.Retention.Redirects)
}

// MovedTo returns the sorted, distinct shards to which r's holds or waits migrated within Retention.Redirects.
// A close must reach these shards too.
func (m *Machine) MovedTo(r Registration) []ID {
	var out []ID
	for i := len(m.moved) - 1; i >= 0 && m.movedRecently(&m.moved[i]); i-- {
		if _, ok := slices.BinarySearch(m.moved[i].regs, r); ok {
			out = append(out, m.moved[i].to)
		}
	}
	slices.Sort(out)
	return slices.Compact(out)
}

// FrozenTo returns the destinations of the outgoing spans in which r has a hold or wait.
func (m *Machine) FrozenTo(r Registration) (out []ID) {
	for i := range m.frozen {
		if f := &m.frozen[i]; !f.incoming && len(f.membersOf(r)) > 0 {
			out = append(out, f.peer)
		}
	}
	return out
}
