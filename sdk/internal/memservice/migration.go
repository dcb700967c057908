package memservice

import (
	"slices"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
)

// migration is a set of frozen locks being transferred between two shards.
type migration struct {
	names     []string
	from, to  uint32
	remaining map[*Session]Time // each session's remaining lease at the freeze
	deferred  []func(now Time)  // operations on the frozen locks, replayed when the migration ends
}

func nameOf(op *lockv1.SessionOp) string {
	switch o := op.Op.(type) {
	case *lockv1.SessionOp_Acquire:
		return o.Acquire.Name
	case *lockv1.SessionOp_Cancel:
		return o.Cancel.Name
	case *lockv1.SessionOp_Release:
		return o.Release.Name
	}
	return ""
}

// markDeadIfFrozen reports whether the lock of h is frozen, and if so marks h for removal when the migration
// ends.
func (m *Model) markDeadIfFrozen(h *Hold) bool {
	if m.migrations[h.Name] == nil {
		return false
	}
	h.dead = true
	return true
}

// movedToShards returns the destinations of a registration's completed and running migrations.
func (m *Model) movedToShards(s *Session, id uint32) []uint32 {
	out := slices.Clone(s.regs[id].moved)
	m.each(func(h *Hold) {
		if t := m.migrations[h.Name]; t != nil && h.Session == s && h.Shard == id {
			out = append(out, t.to)
		}
	})
	slices.Sort(out)
	return slices.Compact(out)
}

// each calls f for every hold and wait.
func (m *Model) each(f func(h *Hold)) {
	for _, h := range m.holds {
		f(h)
	}
	for _, w := range m.waits {
		f(&w.Hold)
	}
}

// Freeze starts migrating the named locks to destShard; finish with Commit or Abort. It returns false if a
// lock is already frozen, if the locks are on different shards, or if they are already on destShard.
func (m *Model) Freeze(names []string, destShard uint32, now Time) (started bool) {
	t := &migration{names: names, from: m.shard(names[0]), to: destShard, remaining: map[*Session]Time{}}
	ineligible := func(n string) bool { return m.migrations[n] != nil || m.shard(n) != t.from }
	if t.from == destShard || slices.ContainsFunc(names, ineligible) {
		return false
	}
	m.Tick(now)
	for _, n := range names {
		m.migrations[n] = t
	}
	m.each(func(h *Hold) {
		if m.migrations[h.Name] == t {
			t.remaining[h.Session] = h.Session.regs[t.from].deadline - now
		}
	})
	m.bumpEpochs(t, t.from)
	return true
}

// bumpEpochs advances the epoch of each registration on the given shard whose session is affected by the
// migration.
func (m *Model) bumpEpochs(t *migration, shard uint32) {
	for _, s := range m.order {
		if _, ok := t.remaining[s]; ok && s.regs[shard] != nil {
			r := s.regs[shard]
			r.epoch++
			r.events = append(r.events, &lockv1.EpochEvent{Epoch: r.epoch})
		}
	}
}

// unfreeze resumes service for the locks of t and replays their deferred operations.
func (m *Model) unfreeze(t *migration, now Time) {
	for _, n := range t.names {
		delete(m.migrations, n)
	}
	m.holds = slices.DeleteFunc(m.holds, func(h *Hold) bool { return h.dead })
	m.waits = slices.DeleteFunc(m.waits, func(w *wait) bool { return w.dead })
	m.grantAllWaiters(now)
	for _, f := range t.deferred {
		f(now)
	}
}

// Abort cancels the migration that includes the named lock.
func (m *Model) Abort(name string, now Time) {
	t := m.migrations[name]
	m.bumpEpochs(t, t.from)
	m.unfreeze(t, now)
}

// Commit completes the migration that includes the named lock. Holds and waits move to the destination, where
// each lease gets the time that it had left at the freeze.
func (m *Model) Commit(name string, now Time) {
	t := m.migrations[name]
	for _, n := range t.names {
		m.owners[n] = t.to
	}
	for _, s := range m.order {
		for seq, o := range s.results {
			if m.migrations[o.name] == t {
				s.results[seq] = cachedResult{t.to, o.name, o.cause}
			}
		}
		left, ok := t.remaining[s]
		if !ok {
			continue
		}
		alive := false
		m.each(func(h *Hold) { alive = alive || h.Session == s && m.migrations[h.Name] == t && !h.dead })
		if alive {
			r := s.regs[t.to]
			if r == nil {
				r = m.register(s, t.to, now)
				r.deadline, r.attached = now+left, false
			}
			r.deadline = max(r.deadline, now+left)
			m.each(func(h *Hold) {
				if h.Session == s && m.migrations[h.Name] == t {
					h.Shard, h.Reg = t.to, r.number
				}
			})
		}
		if r := s.regs[t.from]; r != nil && !slices.Contains(r.moved, t.to) {
			r.moved = append(r.moved, t.to)
		}
	}
	m.bumpEpochs(t, t.from)
	m.bumpEpochs(t, t.to)
	m.notifyMigrated(t)
	m.unfreeze(t, now)
}

// notifyMigrated imitates the gateway after a migration: it sends the inventories of newly created
// registrations, and a WaitingEvent for each migrated wait.
func (m *Model) notifyMigrated(t *migration) {
	do := func(now Time) {
		for _, s := range m.order {
			if r := s.regs[t.to]; r != nil && !r.attached && s.stream != 0 {
				m.sendInventory(s, t.to)
			}
		}
		for _, w := range slices.Clone(m.waits) {
			if slices.Contains(t.names, w.Name) && m.migrations[w.Name] == nil && w.Session.stream != 0 {
				m.sendWaiting(w)
			}
		}
	}
	if m.Defer != nil {
		m.Defer(do)
		return
	}
	do(0)
}
