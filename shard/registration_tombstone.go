package shard

import (
	"cmp"
	linked "container/list"
	"slices"
	"strings"
)

// tombstone records how a session's last registration ended. It is kept for Retention.Tombstones. Beyond
// Limits.Tombstones, the oldest of the owner that has most are evicted.
type tombstone struct {
	session SessionID
	number  Registration
	at      int64 // leader time of the end
	reason  Reason
	// firstIncompleteSeq is the least watermark of the session's next registration. It replaces the cached results of
	// the ended one.
	firstIncompleteSeq uint64
	actor, comment     string // audit fields of a revocation
	next               uint32 // neighbours in state.tombstoneList
	prev               uint32
}

// LostHold names a hold that ended with its registration.
type LostHold struct {
	Name    string
	Token   Token
	Acquire AcquireID
}

// EndedView describes an ended registration.
type EndedView struct {
	Session        SessionID
	Registration   Registration
	At             LeaderTime
	Reason         Reason
	Actor, Comment string
}

// Ended returns the tombstone of a session's last ended registration, or false if there is none.
func (m *Machine) Ended(s SessionID) (EndedView, bool) {
	h := m.findTombstone(s)
	if h == none {
		return EndedView{}, false
	}
	e := m.tombstones.At(h)
	return EndedView{Session: s, Registration: e.number, At: LeaderTime(e.at), Reason: e.reason,
		Actor: e.actor, Comment: e.comment}, true
}

// tombstoneLive reports whether e is within Retention.Tombstones.
func (s *state) tombstoneLive(e *tombstone) bool {
	return e.at > s.time-int64(s.limits.Retention.Tombstones)
}

// findTombstone returns the handle of a session's unexpired tombstone, or none.
func (m *Machine) findTombstone(s SessionID) uint32 {
	h := m.tombstoneOf[s]
	if h == none || !m.tombstoneLive(m.tombstones.At(h)) {
		return none
	}
	return h
}

// mayRegister checks a new registration against the session's tombstone, and fills res if it is rejected.
//
// A close or revocation is final. An expiry is final for commands without a seq, because the cached results that
// deduplicate them are gone.
func (m *Machine) mayRegister(c *Command, res *Result) bool {
	e, ended := m.Ended(c.Session)
	switch {
	case !ended:
		return true
	case e.Reason == ReasonClosed || e.Reason == ReasonRevoked:
	case e.Reason == ReasonIdle, c.Acquire.Seq != 0, c.Kind == KindClose:
		return true
	}
	reportSessionEnded(&e, res)
	return false
}

func reportSessionEnded(e *EndedView, res *Result) {
	res.Status, res.Reason, res.Actor, res.Comment = StatusSessionEnded, e.Reason, e.Actor, e.Comment
}

// lostHolds lists the holds that r loses by ending, in token order. It returns nil if the end is voluntary or
// there are more than MaxLostListed.
func (m *Machine) lostHolds(r *regRec, reason Reason) []LostHold {
	if !isInvoluntary(reason) || r.numHolds > MaxLostListed {
		return nil
	}
	var out []LostHold
	for _, l := range []list{r.uncontended, r.contended} {
		for h := l.head; h != none; h = m.acqs.At(h).next {
			a := m.acqs.At(h)
			out = append(out, LostHold{
				Name: string(m.nameOf(m.locks.At(a.lock))), Token: Token(a.token), Acquire: m.acquireID(a),
			})
		}
	}
	slices.SortFunc(out, func(a, b LostHold) int {
		return cmp.Or(cmp.Compare(a.Token, b.Token), cmp.Compare(a.Name, b.Name))
	})
	return out
}

// isInvoluntary reports whether a registration ended without its client's request. The client may then still
// be running, so its holds count as lost and their lock-delays apply.
func isInvoluntary(reason Reason) bool { return reason == ReasonExpired || reason == ReasonRevoked }

// putTombstone replaces the tombstone of r's session, then evicts others while the limit is exceeded.
func (m *Machine) putTombstone(r *regRec, reason Reason) {
	e := tombstone{
		session: r.session, number: r.number, at: m.time, reason: reason,
		firstIncompleteSeq: max(r.firstIncompleteSeq, r.highestSeq+1),
		actor:              strings.Clone(m.cmd.Actor), comment: strings.Clone(m.cmd.Comment),
	}
	if h := m.tombstoneOf[e.session]; h != none {
		m.dropTombstone(h)
	}
	m.appendTombstone(e)
	for m.numTombstones > m.limits.Tombstones {
		m.discards[DiscardEvictedTombstone]++
		m.dropTombstone(m.nextEviction())
	}
}

// nextEviction returns the oldest tombstone of the owner that has most, so that one identity
// cannot evict those of the others. It spares the newest tombstone. It takes time linear in the number of owners.
func (m *Machine) nextEviction() uint32 {
	victim := m.tombstoneList.head
	if !m.tombstoneLive(m.tombstones.At(victim)) {
		return victim // garbage must not count for its owner (invariant 9)
	}
	most, first := -1, uint64(0)
	for _, o := range m.tombstonesBy.owners {
		used, oldest := o.Len(), o.Front().Value.(queuedTombstone)
		if oldest.handle != m.tombstoneList.tail && (used > most || used == most && oldest.arrival < first) {
			victim, most, first = oldest.handle, used, oldest.arrival
		}
	}
	return victim
}

// tombstoneIndex groups the tombstones by the owner of their session. It is derived from the state.
type tombstoneIndex struct {
	owners   map[Owner]*linked.List     // of queuedTombstone, oldest first
	elements map[uint32]*linked.Element // by handle
	arrivals uint64
}

type queuedTombstone struct {
	handle  uint32
	arrival uint64 // increases along state.tombstoneList
}

func (x *tombstoneIndex) add(h uint32, e *tombstone) {
	if x.owners == nil {
		x.owners, x.elements = map[Owner]*linked.List{}, map[uint32]*linked.Element{}
	}
	o := x.owners[e.session.Owner()]
	if o == nil {
		o = linked.New()
		x.owners[e.session.Owner()] = o
	}
	x.arrivals++
	x.elements[h] = o.PushBack(queuedTombstone{h, x.arrivals})
}

func (x *tombstoneIndex) remove(h uint32, e *tombstone) {
	o := x.owners[e.session.Owner()]
	o.Remove(x.elements[h])
	delete(x.elements, h)
	if o.Len() == 0 {
		delete(x.owners, e.session.Owner())
	}
}

func (m *Machine) appendTombstone(e tombstone) {
	h := m.tombstones.Add(&m.cow)
	*m.tombstones.Mut(&m.cow, h) = e
	tombstoneChain.push(&m.tombstones, &m.cow, &m.tombstoneList.head, &m.tombstoneList.tail, h)
	m.numTombstones++
	m.tombstoneOf[e.session] = h
	m.tombstonesBy.add(h, &e)
}

func (m *Machine) dropTombstone(h uint32) {
	tombstoneChain.remove(&m.tombstones, &m.cow, &m.tombstoneList.head, &m.tombstoneList.tail, h)
	e := m.tombstones.At(h)
	m.numTombstones--
	delete(m.tombstoneOf, e.session)
	m.tombstonesBy.remove(h, e)
	m.tombstones.Remove(&m.cow, h)
}
