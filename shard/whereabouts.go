package shard

import (
	"math"
	"slices"
)

// Names are here, on their way, or elsewhere; so are the holds of registrations.

// Place says where a name is, as far as this shard knows.
type Place uint8

// Places of a name.
const (
	Elsewhere Place = 0 // not here; nothing is known of it
	Here      Place = 1
	Frozen    Place = 2 // here, but on its way: reads of it must wait
	Moved     Place = 3 // at another shard
)

// Where says where a name is, and the other shard if there is one. Ask together
// with what is read of the name.
func (m *Machine) Where(name string) (Place, ID) {
	var res Result
	if m.serves(name, HashName(name), &res) {
		return Here, 0
	}
	switch res.Status {
	case StatusFrozen:
		return Frozen, res.Shard
	case StatusMoved:
		return Moved, res.Shard
	}
	return Elsewhere, 0
}

// Generation rises with each step of a migration here.
func (m *Machine) Generation() uint64 { return m.generation }

// crossing is a slice that came or went at a generation.
type crossing struct {
	generation uint64
	sel        Selector
}

// crossingsKept is how many of them Listable looks back.
const crossingsKept = 64

func (m *Machine) crossed(sel Selector) {
	if len(m.crossings) == crossingsKept {
		m.crossings = slices.Delete(m.crossings, 0, 1)
	}
	m.crossings = append(m.crossings, crossing{m.generation, sel})
}

// Listable reports whether a list of the names that begin with prefix, begun at a
// generation, is whole: none of them may be frozen now, nor have come or gone since.
// If wait is true it will be possible after the frozen slice is settled; else the
// list must begin again.
func (m *Machine) Listable(prefix string, since uint64) (ok, wait bool) {
	all := Selector{Prefix: prefix, HashLast: math.MaxUint64}
	for _, c := range m.crossings {
		if c.generation > since && c.sel.Overlaps(all) {
			return false, false
		}
	}
	if len(m.crossings) == crossingsKept && m.crossings[0].generation > since+1 || m.restored > since {
		return false, false // too long ago to tell
	}
	wait = slices.ContainsFunc(m.frozen, func(f frozenRec) bool { return f.sel.Overlaps(all) })
	return !wait, wait
}

// frozenIn returns the frozen slice that the name is in, or nil.
func (m *Machine) frozenIn(name string, hash uint64) *frozenRec {
	for i := range m.frozen {
		if m.frozen[i].sel.contains(name, hash) {
			return &m.frozen[i]
		}
	}
	return nil
}

// serves reports whether commands may touch the name, and else answers where it
// is. Owning beats having moved.
func (m *Machine) serves(name string, hash uint64, res *Result) bool {
	if f := m.frozenIn(name, hash); f != nil {
		res.Status, res.Shard = StatusFrozen, f.to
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

// remembersMoved reports whether the registrations of a moved slice are still
// remembered by rule; its names are as long as its record exists.
func (s *state) remembersMoved(v *movedRec) bool { return v.at > s.time-MovedRetention }

// followed answers for a registration that is not live: what it had may live on
// at another shard. If it had something on its way when it ended, that one knows.
func (m *Machine) followed(c *Command, res *Result) {
	res.Status = StatusNoRegistration
	if c.Name != "" {
		if f := m.frozenIn(c.Name, HashName(c.Name)); f != nil {
			if first, end := f.of(c.Registration); first < end {
				res.Status, res.Shard = StatusMoved, f.to
				return
			}
		}
	}
	for i := len(m.moved) - 1; i >= 0 && m.remembersMoved(&m.moved[i]); i-- {
		v := &m.moved[i]
		if _, ok := slices.BinarySearch(v.regs, c.Registration); !ok {
			continue
		}
		if c.Name == "" || v.sel.Contains(c.Name) && !m.Owns(c.Name) {
			res.Status, res.Shard = StatusMoved, v.to
			return
		}
	}
	// The registration took nothing along. But where the name is now, the session may
	// hold it under another one: only who has the name can tell that it does not.
	if c.Kind == KindRelease || c.Kind == KindCancel {
		m.serves(c.Name, HashName(c.Name), res)
	}
}

// MovedTo returns the shards to which holds or waits of a registration have
// moved within the last MovedRetention, in order and each once: there the
// session is to be renewed, and closed, as well.
func (m *Machine) MovedTo(r Registration) []ID {
	var out []ID
	for i := len(m.moved) - 1; i >= 0 && m.remembersMoved(&m.moved[i]); i-- {
		if _, ok := slices.BinarySearch(m.moved[i].regs, r); ok {
			out = append(out, m.moved[i].to)
		}
	}
	slices.Sort(out)
	return slices.Compact(out)
}

// Elsewhere is MovedTo with the destinations of frozen slices in which the
// registration has something: what an inventory of what is served here must name.
func (m *Machine) Elsewhere(r Registration) []ID {
	out := m.MovedTo(r)
	for i := range m.frozen {
		if lo, hi := m.frozen[i].of(r); lo < hi {
			out = append(out, m.frozen[i].to)
		}
	}
	slices.Sort(out)
	return slices.Compact(out)
}
