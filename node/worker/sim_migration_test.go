package worker

import (
	"errors"
	"math"
	"slices"

	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/placement"
	"github.com/mortise-lock/mortise/shard"
)

// The IDs of DriveMigration calls and of delivered steps start here, above those of other calls.
const firstDriveID, firstStepID = 1 << 50, 1 << 60

// stepNetwork delivers migration steps and their responses, with loss, delay and duplication.
type stepNetwork struct {
	pending []delivery
	from    map[uint64]sender // by the id that a step has at its destination
	nextID  uint64
	// lose reports whether to drop a step (resp is nil) or its response.
	lose func(st *Call, resp *CallResult) bool
	// sent counts the steps sent, by kind.
	sent map[shard.Kind]int
	// extraDelay is added to the one-way latency.
	extraDelay Time
}

type delivery struct {
	at Time
	do func()
}

type sender struct {
	n    *simNode
	w    *Worker // identifies the process, which may have restarted since
	step Call
}

func (m *stepNetwork) after(s *sim, d Time, do func()) {
	m.pending = append(m.pending, delivery{s.now + d, do})
}

func (m *stepNetwork) deliver(s *sim) {
	for i := 0; i < len(m.pending); {
		if m.pending[i].at > s.now {
			i++
			continue
		}
		do := m.pending[i].do
		m.pending = slices.Delete(m.pending, i, i+1)
		do()
	}
}

func (m *stepNetwork) delay(s *sim) Time {
	return m.extraDelay + milli/5 + Time(s.rng.Int64N(int64(s.delayMax)))
}

// take collects the migration steps and the results of calls in a worker's output.
func (m *stepNetwork) take(s *sim, n *simNode, o *Output) {
	if m.from == nil {
		m.from, m.sent = map[uint64]sender{}, map[shard.Kind]int{}
	}
	for _, st := range o.MigrationSteps {
		m.sent[st.Step.Kind]++
		for {
			if s.rng.Float64() >= s.drop && (m.lose == nil || !m.lose(&st, nil)) {
				m.after(s, m.delay(s), func() { m.arrive(s, sender{n, n.w, st}, 3) })
			}
			if s.rng.Float64() >= s.dup {
				break
			}
		}
	}
	for _, d := range o.Results {
		if d.ID < firstStepID {
			s.results[d.ID] = d
			continue
		}
		from, ok := m.from[d.ID]
		if !ok {
			s.t.Fatalf("node %d responded to an unknown step: %+v", n.id, d)
		}
		delete(m.from, d.ID)
		d.ID = from.step.ID
		if s.isCut(n.id, from.n.id) || s.rng.Float64() < s.drop || m.lose != nil && m.lose(&from.step, &d) {
			continue
		}
		if d.Err == nil && d.Step.Migration == nil {
			s.t.Fatalf("a response without a migration: %+v", d)
		}
		m.after(s, m.delay(s), func() { m.respond(from, d) })
	}
}

func (m *stepNetwork) respond(from sender, d CallResult) {
	if from.n.up && from.n.w == from.w {
		from.n.in.StepResults = append(from.n.in.StepResults, d)
	}
}

// arrive delivers a step to its shard's current leader, retrying while there is none.
func (m *stepNetwork) arrive(s *sim, from sender, tries int) {
	n := s.leader(from.step.Shard)
	if n == nil || s.isCut(from.n.id, n.id) {
		if tries == 0 {
			m.respond(from, CallResult{ID: from.step.ID, Err: errors.New("no leader")})
			return
		}
		m.after(s, 20*milli, func() { m.arrive(s, from, tries-1) })
		return
	}
	m.nextID++
	st := from.step
	st.ID = firstStepID + m.nextID
	m.from[st.ID] = from
	n.in.Calls = append(n.in.Calls, st)
}

// migrationDriver requests a migration in the same way as the placement driver.
type migrationDriver struct {
	s           *sim
	from        shard.ID
	q           migrationRequest
	requestedAt Time
	ids         []uint64
	last        *nodev1.DriveMigrationResponse
}

var lastDriveID uint64 = firstDriveID

// call returns the call with which the placement driver requests the migration.
func (q migrationRequest) call(id uint64, from shard.ID) Call {
	m := &placementv1.Migration{
		Id: q.Migration, FromShard: uint32(from), ToShard: uint32(q.To), Names: placement.EncodeSelectors(q.Names),
	}
	if q.Remote {
		m.Kind = placementv1.MigrationKind_MIGRATION_KIND_HOME
	}
	if q.Stop {
		m.CancelReason = "stop"
	}
	return Call{ID: id, Shard: from, DriveMigration: m}
}

func (s *sim) migrate(migration uint64, from, to shard.ID, names ...shard.Selector) *migrationDriver {
	return &migrationDriver{
		s: s, from: from, q: migrationRequest{Migration: migration, To: to, Names: names},
		last: new(nodev1.DriveMigrationResponse),
	}
}

// act repeats the request every 100 ms and reports whether the migration has completed.
func (m *migrationDriver) act() bool {
	for _, id := range m.ids {
		if a := m.s.results[id].Migration; a != nil {
			if !covered(placement.DecodeSelectors(a.Moved), placement.DecodeSelectors(m.last.Moved)) &&
				a.Term >= m.last.Term {
				m.s.t.Fatalf("the migrated set shrank from %v to %v", m.last.Moved, a.Moved)
			}
			m.last = a
		}
		delete(m.s.results, id)
	}
	if m.last.Completed {
		return true
	}
	if n := m.s.leader(m.from); n != nil && m.s.now-m.requestedAt >= 100*milli {
		lastDriveID++
		q := m.q.call(lastDriveID, m.from)
		n.in.Calls = append(n.in.Calls, q)
		m.requestedAt, m.ids = m.s.now, append(m.ids, q.ID)
		m.ids = m.ids[max(len(m.ids)-3, 0):]
	}
	return false
}

func (m *migrationDriver) finish(d Time) {
	m.s.t.Helper()
	m.s.until(d, "the migration", m.act)
}

func covered(list, all []shard.Selector) bool {
	return !slices.ContainsFunc(all, func(x shard.Selector) bool { return !shard.Covers(list, x) })
}

// owned returns the selectors that a shard owns according to its leader.
func (s *sim) owned(id shard.ID) []shard.Selector {
	return slices.Clone(s.waitLeader(id).w.byShard[id].m.Selectors())
}

// lowerHalf is the first half of a selector's hashes.
func lowerHalf(x shard.Selector) shard.Selector {
	x.HashLast = x.HashFirst + (x.HashLast-x.HashFirst)/2
	return x
}

// checkOwnership checks that every name is owned by exactly one shard.
func (s *sim) checkOwnership() {
	s.t.Helper()
	var all []shard.Selector
	for _, id := range s.shards {
		for _, x := range s.owned(id) {
			if slices.ContainsFunc(all, x.Overlaps) {
				s.t.Fatalf("shard %d owns %+v, which overlaps another shard", id, x)
			}
			all = shard.With(all, x)
		}
	}
	if !shard.Covers(all, shard.Selector{HashLast: math.MaxUint64}) {
		s.t.Fatalf("some names have no owner: %+v", all)
	}
}
