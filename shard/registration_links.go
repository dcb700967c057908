package shard

import (
	"cmp"
	"slices"
)

// Link records, in a unary session's root registration, that the session uses a shard. A root registration always has
// a link to its own shard; other registrations have no links. See docs/internals/unary-sessions.md.
type Link struct {
	Shard ID
	// Version rises with every LinkAdd and LinkActivate. It is at least the leader time of that command.
	Version int64
	// Active is set if the shard may have a hold or wait that the client knows about.
	Active bool
}

// LinkOp is a change to a Link. The values are used on the wire and in the log.
type LinkOp uint8

// LinkAdd and LinkActivate create the link if needed. LinkDeactivate and LinkRemove are ignored unless
// LinkUpdate.Version equals the link's current version.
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

func (r *regRec) isRoot() bool { return len(r.links) > 0 }

// ApplyLinkUpdates returns a copy of the links with the updates applied. Input and result are sorted by
// shard.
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
		case !found || links[i].Version != u.Version:
		case u.Op == LinkDeactivate:
			links[i].Active = false
		case u.Op == LinkRemove:
			links = slices.Delete(links, i, i+1)
		}
	}
	return links
}

func (m *Machine) updateLinks(c *Command, res *Result) {
	slot, ok := m.regByNumber[c.Registration]
	if !ok || m.regs.At(slot).session != c.Session || !m.regs.At(slot).isRoot() {
		e, _ := m.Ended(c.Session)
		res.Status, res.Reason, res.Actor, res.Comment = StatusSessionEnded, e.Reason, e.Actor, e.Comment
		return
	}
	r := m.regs.Mut(&m.cow, slot)
	r.links = ApplyLinkUpdates(r.links, c.Links, m.Time())
}

// Links returns the links of the session's root registration, live or ended, or nil if the shard knows of none. The
// caller must not modify them.
func (m *Machine) Links(s SessionID) []Link {
	if slot, ok := m.regBySession[s]; ok && m.regs.At(slot).isRoot() {
		return m.regs.At(slot).links
	}
	if h := m.findTombstone(s); h != none {
		return m.tombstones.At(h).links
	}
	return nil
}

func (c *coder) links(x *[]Link) {
	for i := range listLen(c, x) {
		l := &(*x)[i]
		c.uvarint32((*uint32)(&l.Shard))
		c.varint(&l.Version)
		c.flag(&l.Active)
	}
}

func (c *coder) linkUpdates(x *[]LinkUpdate) {
	for i := range listLen(c, x) {
		u := &(*x)[i]
		c.uvarint32((*uint32)(&u.Shard))
		c.uint8((*uint8)(&u.Op))
		c.varint(&u.Version)
	}
}
