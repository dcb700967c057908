package worker

import (
	"errors"
	"math"
	"slices"

	"github.com/mortise-lock/mortise/shard"
)

// moves is the part of the simulated hosts that takes steps of migrations to the
// leaders of their shards, and answers back. Both get lost, late and twice like
// everything else.
type moves struct {
	mail   []mail
	from   map[uint64]sender // by the id that a step has at its destination
	nextID uint64
	moved  map[uint64]NamesMoved
	// lose decides about single steps (answer is nil) and answers.
	lose func(st *MigrationStep, answer *MigrationStepDone) bool
	// log counts steps by kind, as they leave.
	log map[shard.Kind]int
	// far is how long a step, or an answer, is on its way beyond what it is next door.
	far Time
}

type mail struct {
	at Time
	do func()
}

type sender struct {
	n    *simNode
	w    *Worker // of a process that may have died since
	step MigrationStep
}

func (m *moves) after(s *sim, d Time, do func()) { m.mail = append(m.mail, mail{s.now + d, do}) }

func (m *moves) deliver(s *sim) {
	for i := 0; i < len(m.mail); {
		if m.mail[i].at > s.now {
			i++
			continue
		}
		do := m.mail[i].do
		m.mail = slices.Delete(m.mail, i, i+1)
		do()
	}
}

func (m *moves) delay(s *sim) Time { return m.far + milli/5 + Time(s.rng.Int64N(int64(s.delayMax))) }

// take sees to what a step of a node put out.
func (m *moves) take(s *sim, n *simNode, o *Output) {
	if m.from == nil {
		m.from, m.moved, m.log = map[uint64]sender{}, map[uint64]NamesMoved{}, map[shard.Kind]int{}
	}
	for _, a := range o.NamesMoved {
		m.moved[a.ID] = a
	}
	for _, st := range o.MigrationSteps {
		m.log[st.Kind]++
		for {
			if s.rng.Float64() >= s.drop && (m.lose == nil || !m.lose(&st, nil)) {
				m.after(s, m.delay(s), func() { m.arrive(s, sender{n, n.w, st}, 3) })
			}
			if s.rng.Float64() >= s.dup {
				break
			}
		}
	}
	for _, d := range o.MigrationStepsDone {
		from, ok := m.from[d.ID]
		if !ok {
			s.t.Fatalf("node %d answers a step that nobody sent: %+v", n.id, d)
		}
		delete(m.from, d.ID)
		d.ID = from.step.ID
		if s.isCut(n.id, from.n.id) || s.rng.Float64() < s.drop || m.lose != nil && m.lose(&from.step, &d) {
			continue
		}
		if d.Err == nil && d.Result.Migration == nil {
			s.t.Fatalf("an answer without a migration: %+v", d)
		}
		m.after(s, m.delay(s), func() { m.answer(from, d) })
	}
}

func (m *moves) answer(from sender, d MigrationStepDone) {
	if from.n.up && from.n.w == from.w {
		from.n.in.MigrationStepsDone = append(from.n.in.MigrationStepsDone, d)
	}
}

// arrive gives a step to who leads its shard now; without one it is tried a few
// times.
func (m *moves) arrive(s *sim, from sender, tries int) {
	n := s.leader(from.step.Shard)
	if n == nil || s.isCut(from.n.id, n.id) {
		if tries == 0 {
			m.answer(from, MigrationStepDone{ID: from.step.ID, Err: errors.New("nobody leads it")})
			return
		}
		m.after(s, 20*milli, func() { m.arrive(s, from, tries-1) })
		return
	}
	m.nextID++
	m.from[m.nextID] = from
	st := from.step
	st.ID = m.nextID
	n.in.MigrationSteps = append(n.in.MigrationSteps, st)
}

// mover asks for a migration as the driver does.
type mover struct {
	s     *sim
	from  shard.ID
	q     DriveMigration
	asked Time
	ids   []uint64
	last  NamesMoved
}

var moverID uint64

func (s *sim) handOver(migration uint64, from, to shard.ID, names ...shard.Selector) *mover {
	return &mover{s: s, from: from, q: DriveMigration{Shard: from, Migration: migration, To: to, Names: names}}
}

// act asks again every 100 ms and reports whether it is over.
func (m *mover) act() bool {
	for _, id := range m.ids {
		if a, ok := m.s.moves.moved[id]; ok && a.Err == nil {
			if len(m.last.Moved) > 0 && !covered(a.Moved, m.last.Moved) && a.Term >= m.last.Term {
				m.s.t.Fatalf("what had moved is here again: %v, then %v", m.last.Moved, a.Moved)
			}
			m.last = a
		}
		delete(m.s.moves.moved, id)
	}
	if m.last.Over {
		return true
	}
	if n := m.s.leader(m.from); n != nil && m.s.now-m.asked >= 100*milli {
		moverID++
		q := m.q
		q.ID = moverID
		n.in.DriveMigration = append(n.in.DriveMigration, q)
		m.asked, m.ids = m.s.now, append(m.ids, q.ID)
		m.ids = m.ids[max(len(m.ids)-3, 0):]
	}
	return false
}

func (m *mover) finish(d Time) {
	m.s.t.Helper()
	m.s.until(d, "the migration", m.act)
}

func covered(list, all []shard.Selector) bool {
	return !slices.ContainsFunc(all, func(x shard.Selector) bool { return !shard.Covers(list, x) })
}

// owned are the names of a shard by its leader's state.
func (s *sim) owned(id shard.ID) []shard.Selector {
	return slices.Clone(s.waitLeader(id).w.byShard[id].m.Selectors())
}

// lowerHalf is the first half of a selector's hashes.
func lowerHalf(x shard.Selector) shard.Selector {
	x.HashLast = x.HashFirst + (x.HashLast-x.HashFirst)/2
	return x
}

// oneOwner: every name has one owner among the shards, by their leaders' states.
func (s *sim) oneOwner() {
	s.t.Helper()
	var all []shard.Selector
	for _, id := range s.shards {
		for _, x := range s.owned(id) {
			if slices.ContainsFunc(all, x.Overlaps) {
				s.t.Fatalf("shard %d owns %+v, as another one does", id, x)
			}
			all = shard.With(all, x)
		}
	}
	if !shard.Covers(all, shard.Selector{HashLast: math.MaxUint64}) {
		s.t.Fatalf("some names have no owner: %+v", all)
	}
}
