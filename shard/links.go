package shard

import (
	"cmp"
	"slices"
)

// Link records, in a unary session's home registration, that the session uses a shard. A home registration always has
// a link to its own shard; other registrations have no links. See docs/design/unary-sessions.md.
type Link struct {
	Shard ID
	// Version rises with every LinkAdd and LinkActivate. It is at least the leader time of that command.
	Version int64
	// Active is set if the shard may have a hold or wait that the client knows about.
	Active bool
}

// LinkOp is a change to a Link. The numbers are those of the wire and of the log.
type LinkOp uint8

// LinkAdd and LinkActivate create the link if needed. The other two have no effect unless the version matches.
const (
	LinkAdd        LinkOp = 1
	LinkActivate   LinkOp = 2
	LinkDeactivate LinkOp = 3
	LinkRemove     LinkOp = 4
)

// LinkUpdate is one change of a KindUpdateLinks command.
type LinkUpdate struct {
	Shard   ID
	Op      LinkOp
	Version int64
}

func (r *regRec) isHome() bool { return len(r.links) > 0 }

// ApplyLinkUpdates returns links, sorted by shard, after the updates. It does not modify links.
func ApplyLinkUpdates(links []Link, updates []LinkUpdate, now LeaderTime) []Link {
	links = slices.Clone(links)
	for _, u := range updates {
		i, found := slices.BinarySearchFunc(links, u.Shard, func(l Link, id ID) int { return cmp.Compare(l.Shard, id) })
		switch {
		case u.Op == LinkAdd || u.Op == LinkActivate:
			if !found {
				links = slices.Insert(links, i, Link{Shard: u.Shard})
			}
			links[i].Version = max(links[i].Version+1, int64(now))
			links[i].Active = links[i].Active || u.Op == LinkActivate
		case !found || links[i].Version != u.Version && !mutantStaleDeactivation:
		case u.Op == LinkDeactivate:
			links[i].Active = false
		case u.Op == LinkRemove:
			links = slices.Delete(links, i, i+1)
		}
	}
	return links
}

func (m *Machine) updateLinks(c *Command, res *Result) {
	slot, ok := m.numbers[c.Registration]
	if !ok || m.regs.at(slot).session != c.Session || !m.regs.at(slot).isHome() {
		e, _ := m.Ended(c.Session)
		res.Status, res.Reason, res.By, res.Why = StatusSessionEnded, e.Reason, e.By, e.Why
		return
	}
	r := m.regs.mut(&m.cow, slot)
	r.links = ApplyLinkUpdates(r.links, c.Links, m.Time())
}

// Links returns the links of the session's home registration, live or ended, or nil if the shard knows of none. The
// caller must not modify them.
func (m *Machine) Links(s SessionID) []Link {
	if slot, ok := m.sessions[s]; ok && m.regs.at(slot).isHome() {
		return m.regs.at(slot).links
	}
	if h := m.findEnded(s); h != none {
		return m.endeds.at(h).links
	}
	return nil
}

// Destinations returns the shards to which holds or waits of a registration, live or ended, have migrated recently, and
// those to which a migration is in flight. Both may contain duplicates.
func (m *Machine) Destinations(r Registration) (moved, frozen []ID) {
	moved = m.MovedTo(r)
	slot, live := m.numbers[r]
	if live && len(m.moved) == int(m.limits.MovedSlices) && m.remembersMoved(&m.moved[0]) {
		// The limit may have evicted recent slices.
		for _, e := range m.regs.at(slot).events {
			if e.Change == ChangeMoved {
				moved = append(moved, e.Shard)
			}
		}
	}
	for i := range m.frozen {
		if lo, hi := m.frozen[i].of(r); lo < hi {
			frozen = append(frozen, m.frozen[i].to)
		}
	}
	return moved, frozen
}

// forced reports whether the event is a loss that the holder cannot have caused.
func (e *EpochEvent) forced() bool { return e.Change == ChangeLost && e.Reason == ReasonForced }

// UnnamedLoss returns the latest epoch at which a live registration may have lost a hold involuntarily without Events
// listing it, because the event was evicted or the shard was recovered. It returns 0 if there is none.
func (m *Machine) UnnamedLoss(r Registration) uint64 {
	if slot, live := m.numbers[r]; live {
		return m.regs.at(slot).lossEpoch
	}
	return 0
}

// Holds reports whether the live registration holds the name with that token, and has collected the grant.
func (m *Machine) Holds(r Registration, name string, t Token) bool {
	slot, live := m.numbers[r]
	lock := m.findLock(name, HashName(name))
	if !live || lock == none {
		return false
	}
	h := m.holdWith(lock, t)
	return h != none && m.acqs.at(h).reg == slot && m.pollDeadline(m.acqs.at(h)) == 0
}

func (c *coder) links(x *[]Link) {
	if c.format < 5 {
		return
	}
	if n := c.count(len(*x)); c.reading && n > 0 {
		*x = make([]Link, n)
	}
	for i := range *x {
		l := &(*x)[i]
		c.uvarint32((*uint32)(&l.Shard))
		c.varint(&l.Version)
		c.flag(&l.Active)
	}
}

func (c *coder) linkUpdates(x *[]LinkUpdate) {
	if n := c.count(len(*x)); c.reading && n > 0 {
		*x = make([]LinkUpdate, n)
	}
	for i := range *x {
		u := &(*x)[i]
		c.uvarint32((*uint32)(&u.Shard))
		c.small((*uint8)(&u.Op))
		c.varint(&u.Version)
	}
}
