package shard

import (
	"encoding/binary"

	"github.com/cespare/xxhash/v2"
)

// resultLive reports whether a cached result is within Retention.Results and its registration is live.
func (s *state) resultLive(a *acqRec) bool {
	return a.at > s.time-int64(s.limits.Retention.Results) && s.regs.At(a.reg).state == regLive
}

// endAcquire is cacheResult for an acquire that a command has ended. It keeps the registration within its limit.
func (m *Machine) endAcquire(h uint32, hash uint64, reason Reason, status Status) {
	slot := m.acqs.At(h).reg
	m.cacheResult(h, hash, reason, status)
	m.evictResults(slot, bySeqList)
	m.evictResults(slot, byRequestList)
}

// cacheResult converts an acquire into a cached result, or frees it if the client will not retry it. The
// acquire must already be unlinked from its lock and its registration.
func (m *Machine) cacheResult(h uint32, hash uint64, reason Reason, status Status) {
	m.setOptions(h, acquireOptions{})
	a := m.acqs.Mut(&m.cow, h)
	if a.bits&flagRequestID == 0 && resultObsolete(a.id, m.regs.At(a.reg).firstIncompleteSeq, a.token, reason) {
		m.byID.Remove(m.idHash(a.reg, m.acquireID(a)), h)
		m.acqs.Remove(&m.cow, h)
		return
	}
	a.setState(acqCached)
	m.setPollDeadline(h, 0)
	a.bits &^= flagContended
	a.at, a.aux = m.time, int64(hash)
	a.lock = none
	a.permits = uint32(reason) | uint32(status)<<8
	lockChain.push(&m.acqs, &m.cow, &m.results.head, &m.results.tail, h)
	m.linkToRegistration(h)
	if resultIndexedByToken(m.acqs.At(h)) {
		m.byToken.Insert(m.tokenHash(Token(m.acqs.At(h).token)), h)
	}
}

// isStale reports whether an acquire's seq is below the registration's watermark.
func (m *Machine) isStale(slot uint32, id AcquireID) bool {
	return id.Seq != 0 && id.Seq < m.regs.At(slot).firstIncompleteSeq
}

// resultObsolete reports whether the first incomplete seq allows a cached result to be dropped.
//
// The result of a force-released hold is kept. The watermark advances past granted acquires, so the client
// may not know of the loss yet, and its release must fail rather than appear to succeed.
func resultObsolete(seq, firstIncompleteSeq, token uint64, reason Reason) bool {
	return seq != 0 && seq < firstIncompleteSeq && (token == 0 || isRelease(reason))
}

// resultIndexedByToken reports whether the acquire is the cached result of a hold with a request ID. These are
// indexed by fencing token, so that a repeated release by token succeeds.
func resultIndexedByToken(a *acqRec) bool {
	return a.state() == acqCached && a.bits&flagRequestID != 0 && a.token != 0
}

// dropResult frees a cached result.
func (m *Machine) dropResult(h uint32) {
	slot := m.acqs.At(h).reg
	lockChain.remove(&m.acqs, &m.cow, &m.results.head, &m.results.tail, h)
	m.dropAcquire(h)
	m.freeIfEmpty(slot)
}

// raiseFirstIncompleteSeq advances a registration's deduplication watermark and drops the results that become
// obsolete. It iterates over the seq range or the result list, whichever is shorter.
func (m *Machine) raiseFirstIncompleteSeq(slot uint32, to uint64) {
	r := m.regs.At(slot)
	from := r.firstIncompleteSeq
	if to <= from {
		return
	}
	m.regs.Mut(&m.cow, slot).firstIncompleteSeq = to
	n := uint64(m.regs.At(slot).numResults[bySeqList])
	if n == 0 {
		return
	}
	if to-from <= n {
		for seq := max(from, 1); seq < to; seq++ {
			m.dropObsoleteResults(slot, AcquireID{Seq: seq}, to)
		}
		return
	}
	for h := m.regs.At(slot).results[bySeqList].head; h != none; {
		a := m.acqs.At(h)
		next := a.next
		if resultObsolete(a.id, to, a.token, a.reason()) {
			m.dropResult(h)
		}
		h = next
	}
}

// dropObsoleteResults drops the obsolete cached results with the given ID. A migration can leave several.
func (m *Machine) dropObsoleteResults(slot uint32, id AcquireID, firstIncompleteSeq uint64) {
	for {
		h := m.byID.Find(m.idHash(slot, id), func(h uint32) bool {
			a := m.acqs.At(h)
			return a.state() == acqCached && m.matchesID(a, slot, id) &&
				resultObsolete(id.Seq, firstIncompleteSeq, a.token, a.reason())
		})
		if h == none {
			return
		}
		m.dropResult(h)
	}
}

// evictResults drops the oldest results of one of a registration's lists while it exceeds the limit. The watermark
// passes an evicted seq, so its duplicates are still rejected. Expired results are the oldest and go without any other
// effect (invariant 9).
func (m *Machine) evictResults(slot uint32, list int) {
	for m.regs.At(slot).numResults[list] > m.limits.ResultsPerRegistration {
		h := m.regs.At(slot).results[list].head
		live, seq := m.resultLive(m.acqs.At(h)), m.acquireID(m.acqs.At(h)).Seq
		m.dropResult(h)
		if live {
			m.discards[DiscardEvictedResult]++
		}
		if live && seq != 0 {
			m.raiseFirstIncompleteSeq(slot, seq+1)
		}
	}
}

func (m *Machine) setFingerprint(h uint32, fingerprint uint32) {
	if a := m.acqs.At(h); a.bits&flagRequestID != 0 {
		m.requests.Mut(&m.cow, uint32(a.id)).fingerprint = fingerprint
	}
}

// fingerprintOf returns a non-zero hash of an acquire's permits, limit, wait timeout and options.
func fingerprintOf(c *Command) uint32 {
	var b [24]byte
	binary.LittleEndian.PutUint32(b[0:], permitsOf(c))
	binary.LittleEndian.PutUint32(b[4:], c.Limit)
	wait := c.Wait
	if c.Poll {
		wait = -1 // polls may differ in duration, but must never match a non-polling request
	}
	binary.LittleEndian.PutUint64(b[8:], uint64(wait))
	binary.LittleEndian.PutUint64(b[16:], xxhash.Sum64String(string(c.Options)))
	return max(uint32(xxhash.Sum64(b[:])), 1)
}

// fingerprintMatches reports whether a retried request ID has its original parameters. Seqs are not checked:
// the SDK generates them, whereas callers choose request IDs and may reuse one by mistake.
func (m *Machine) fingerprintMatches(a *acqRec, c *Command) bool {
	if a.bits&flagRequestID == 0 {
		return true
	}
	fingerprint := m.requests.At(uint32(a.id)).fingerprint
	return fingerprint == 0 || fingerprint == fingerprintOf(c)
}
