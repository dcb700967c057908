package shard

import (
	"cmp"
	linked "container/list"
	"slices"
)

// tombstone records how a session's last registration ended and which holds it lost. It is kept for
// Retention.Tombstones. Beyond Limits.Tombstones or Limits.LostHolds, the oldest of the owner that has most are
// evicted.
type tombstone struct {
	session SessionID
	number  Registration
	at      int64 // leader time of the end
	reason  Reason
	// streamGen is the registration's last stream generation.
	streamGen      uint64
	actor, comment string // audit fields of a revocation
	holds          uint32 // number of holds at the end
	lost           []LostHold
	links          []Link // a root registration's links, kept so that a retried close reaches those shards
	next           uint32 // neighbours in state.tombstoneList
	prev           uint32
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
	StreamGen      uint64 // last stream generation
	Actor, Comment string
	// Holds is the number of holds at the end. After an expiry or a revocation, Lost lists them in token
	// order, unless there were more than MaxLostListed.
	Holds int
	Lost  []LostHold
}

// Ended returns the tombstone of a session's last ended registration, or false if there is none. The caller
// must not modify Lost.
func (m *Machine) Ended(s SessionID) (EndedView, bool) {
	h := m.findTombstone(s)
	if h == none {
		return EndedView{}, false
	}
	e := m.tombstones.At(h)
	return EndedView{Session: s, Registration: e.number, At: LeaderTime(e.at), Reason: e.reason, StreamGen: e.streamGen,
		Actor: e.actor, Comment: e.comment, Holds: int(e.holds), Lost: e.lost}, true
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
// A close or revocation is final. An expiry is final for a unary session, because the cached results that
// deduplicate its requests are gone; a stream session is notified and may register again. A superseded stream
// may not, because a partitioned gateway can still deliver its old requests.
func (m *Machine) mayRegister(c *Command, res *Result) bool {
	h := m.findTombstone(c.Session)
	if h == none {
		return true
	}
	e := m.tombstones.At(h)
	if c.StreamGen != 0 && c.StreamGen < e.streamGen && (e.reason == ReasonIdle || e.reason == ReasonExpired) {
		res.Status, res.StreamGen = StatusOldStreamGen, e.streamGen
		return false
	}
	if e.reason == ReasonIdle || e.reason == ReasonExpired && c.StreamGen != 0 {
		return true
	}
	res.Status, res.Reason, res.Actor, res.Comment = StatusSessionEnded, e.reason, e.actor, e.comment
	return false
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

// putTombstone replaces the session's tombstone, then evicts others while a limit is exceeded.
func (m *Machine) putTombstone(e tombstone) {
	if h := m.tombstoneOf[e.session]; h != none {
		m.dropTombstone(h)
	}
	m.appendTombstone(e)
	for m.numTombstones > m.limits.Tombstones || m.numLostHolds > uint64(m.limits.LostHolds) {
		h := m.nextEviction()
		m.discards[DiscardEvictedTombstone]++
		m.dropTombstone(h)
	}
}

// nextEviction returns the oldest tombstone of the owner that uses most of the exceeded limit, so that one identity
// cannot evict those of the others. It spares the newest tombstone. It takes time linear in the number of owners.
func (m *Machine) nextEviction() uint32 {
	victim := m.tombstoneList.head
	if !m.tombstoneLive(m.tombstones.At(victim)) {
		return victim // garbage must not count for its owner (invariant 9)
	}
	most, first := -1, uint64(0)
	for _, o := range m.tombstonesBy.owners {
		used := o.lost
		if m.numTombstones > m.limits.Tombstones {
			used = o.queue.Len()
		}
		oldest := o.queue.Front().Value.(queuedTombstone)
		if oldest.handle != m.tombstoneList.tail && (used > most || used == most && oldest.arrival < first) {
			victim, most, first = oldest.handle, used, oldest.arrival
		}
	}
	return victim
}

// tombstoneIndex groups the tombstones by the owner of their session. It is derived from the state.
type tombstoneIndex struct {
	owners   map[Owner]*ownerTombstones
	elements map[uint32]*linked.Element // by handle
	arrivals uint64
}

type ownerTombstones struct {
	queue linked.List // of queuedTombstone, oldest first
	lost  int         // listed holds
}

type queuedTombstone struct {
	handle  uint32
	arrival uint64 // increases along state.tombstoneList
}

func (x *tombstoneIndex) add(h uint32, e *tombstone) {
	if x.owners == nil {
		x.owners, x.elements = map[Owner]*ownerTombstones{}, map[uint32]*linked.Element{}
	}
	o := x.owners[e.session.Owner()]
	if o == nil {
		o = new(ownerTombstones)
		x.owners[e.session.Owner()] = o
	}
	x.arrivals++
	x.elements[h] = o.queue.PushBack(queuedTombstone{h, x.arrivals})
	o.lost += len(e.lost)
}

func (x *tombstoneIndex) remove(h uint32, e *tombstone) {
	o := x.owners[e.session.Owner()]
	o.queue.Remove(x.elements[h])
	delete(x.elements, h)
	if o.lost -= len(e.lost); o.queue.Len() == 0 {
		delete(x.owners, e.session.Owner())
	}
}

func (m *Machine) appendTombstone(e tombstone) {
	h := m.tombstones.Add(&m.cow)
	*m.tombstones.Mut(&m.cow, h) = e
	tombstoneChain.push(&m.tombstones, &m.cow, &m.tombstoneList.head, &m.tombstoneList.tail, h)
	m.numTombstones++
	m.numLostHolds += uint64(len(e.lost))
	m.tombstoneOf[e.session] = h
	m.tombstonesBy.add(h, &e)
}

func (m *Machine) dropTombstone(h uint32) {
	tombstoneChain.remove(&m.tombstones, &m.cow, &m.tombstoneList.head, &m.tombstoneList.tail, h)
	e := m.tombstones.At(h)
	m.numTombstones--
	m.numLostHolds -= uint64(len(e.lost))
	delete(m.tombstoneOf, e.session)
	m.tombstonesBy.remove(h, e)
	m.tombstones.Remove(&m.cow, h)
}
