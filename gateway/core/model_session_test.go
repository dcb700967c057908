package core

import (
	"maps"
	"slices"

	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"github.com/mortise-lock/mortise/shard"
	"google.golang.org/grpc/codes"
)

// This file models the commands that name their session, the renewal of tags, and hold checks.

// markAffected records that an acquire leaves the registration with the next epoch.
func (r *modelRegistration) markAffected(o *modelAcquire) { r.affectedAt[o] = r.epoch + 1 }

// raiseEpoch records the removal of a hold by anything but its own release or cancel (T4).
func (r *modelRegistration) raiseEpoch(o *modelAcquire) {
	r.markAffected(o)
	r.epoch++
}

// affectedSince returns false if all acquires must count as affected (T6).
func (r *modelRegistration) affectedSince(epoch uint64) (seqs []uint64, ok bool) {
	for o, at := range r.affectedAt {
		if at > epoch {
			seqs = append(seqs, o.id.Seq)
		}
	}
	slices.Sort(seqs)
	return seqs, epoch <= r.epoch && !slices.Contains(seqs, 0)
}

// holds returns the registration's holds in a deterministic order.
func (r *modelRegistration) holds() (holds []*lockv1.HoldRef) {
	for _, k := range slices.Sorted(maps.Keys(r.acquires)) {
		if o := r.acquires[k]; o.state == stateGranted {
			holds = append(holds, &lockv1.HoldRef{Name: o.name, Token: o.token})
		}
	}
	return holds
}

func (r *modelRegistration) has(name string, token uint64) bool {
	return r != nil &&
		slices.ContainsFunc(r.holds(), func(h *lockv1.HoldRef) bool { return h.Name == name && h.Token == token })
}

// endsSession reports whether a shard rejects all later commands of a session after such an end.
func endsSession(r lockv1.LostReason) bool {
	return r == lockv1.LostReason_LOST_REASON_CLOSED || r == lockv1.LostReason_LOST_REASON_REVOKED
}

func sessionEnded() *nodev1.Response { return reject(codes.FailedPrecondition, reason.SessionEnded) }

// lookup returns the session's live registration, or nil.
func (s *modelShard) lookup(id shard.SessionID) *modelRegistration {
	for _, r := range s.regs {
		if r.live && r.sess == id {
			return r
		}
	}
	return nil
}

func (s *modelShard) addRegistration(id shard.SessionID) *modelRegistration {
	s.next++
	r := &modelRegistration{num: s.next, epoch: s.next, sess: id, acquires: map[string]*modelAcquire{}, live: true}
	r.affectedAt = map[*modelAcquire]uint64{}
	s.regs[r.num] = r
	return r
}

func (s *modelShard) register(id shard.SessionID) *modelRegistration {
	r := s.addRegistration(id)
	r.renew(s)
	return r
}

// useSession returns the registration for a command that names its session, and creates one if it may (T1, T8).
func (s *modelShard) useSession(h *nodev1.SessionHeader, id *nodev1.AcquireId) (*modelRegistration, *nodev1.Response) {
	session := shard.SessionID(h.SessionId)
	r := s.lookup(session)
	if r == nil {
		e := s.lastEnd(session)
		if e != nil && (endsSession(e.endReason) || e.endReason != endedIdle && id.Seq == 0) {
			return nil, sessionEnded()
		}
		r = s.register(session)
		if e != nil {
			r.firstIncompleteSeq = max(e.firstIncompleteSeq, e.highestSeq+1)
		}
	}
	r.firstIncompleteSeq, r.highestSeq = max(r.firstIncompleteSeq, h.FirstIncompleteSeq), max(r.highestSeq, id.Seq)
	return r, nil
}

func (s *modelShard) releaseUnregistered(id shard.SessionID) *nodev1.Response {
	if e := s.lastEnd(id); e != nil && e.endReason != endedIdle {
		return sessionEnded()
	}
	return reject(codes.FailedPrecondition, reason.TokenNotCurrent)
}

// serveRenew responds to the Renew of a KeepAlive (T5).
func (w *sim) serveRenew(n *modelNode, q *nodev1.Renew) {
	a := &nodev1.Renewed{Number: q.Number, Unchanged: make([]byte, (len(q.Tags)+7)/8)}
	for i, k := range q.Tags {
		s := w.shards[k.Shard-1]
		if s.leader != n.id {
			a.LeaderHints = append(a.LeaderHints, w.hint(s))
			continue
		}
		result := &nodev1.TagResult{Entry: uint32(i)}
		if r := s.lookup(shard.SessionID(q.SessionId)); r != nil && r.num == k.Registration {
			r.renew(s)
			if k.Epoch == r.epoch {
				a.Unchanged[i/8] |= 1 << (i % 8)
				continue
			}
			if affected, ok := r.affectedSince(k.Epoch); ok {
				result.Epoch, result.Affected = r.epoch, affected
			}
		}
		a.Tags = append(a.Tags, result)
	}
	n.out = append(n.out, &nodev1.ExchangeResponse{NodeTimeMs: millis(w.now), Renewed: []*nodev1.Renewed{a}})
}

func (s *modelShard) holdCheck(q *nodev1.HoldCheck) *nodev1.Response {
	p := &nodev1.HoldCheckResult{}
	session := shard.SessionID(q.SessionId)
	live, ended := s.lookup(session), s.lastEnd(session)
	if live != nil {
		p.Registration, p.Epoch = live.num, live.epoch
		if q.Renewal == nodev1.CheckRenewal_CHECK_RENEWAL_ALWAYS ||
			q.Renewal == nodev1.CheckRenewal_CHECK_RENEWAL_UNLESS_HOLDING && len(live.holds()) <= len(q.Holds) {
			live.renew(s)
			p.LeaseMs = millis(lockv1.DefaultTTL)
		}
		if q.ListHolds {
			p.Listed = live.holds()
		}
	}
	for _, h := range q.Holds {
		p.Named = append(p.Named, s.checkHold(h, live, ended))
	}
	for _, r := range []*modelRegistration{live, ended} {
		if r == nil || s.migrator == nil {
			continue
		}
		p.MovedTo = append(p.MovedTo, r.movedTo...)
		for _, x := range s.migrator.spans {
			if x.members[r] {
				p.FrozenTo = append(p.FrozenTo, x.to.id)
			}
		}
	}
	return &nodev1.Response{Result: &nodev1.Response_HoldCheck{HoldCheck: p}}
}

// checkHold reports on a named hold (T7). Either registration may be nil.
func (s *modelShard) checkHold(h *lockv1.HoldRef, live, ended *modelRegistration) *nodev1.CheckedHold {
	if live.has(h.Name, h.Token) {
		return &nodev1.CheckedHold{State: lockv1.HoldState_HOLD_STATE_HELD}
	}
	read := &nodev1.Request{Op: &nodev1.Request_Describe{Describe: &nodev1.Describe{Name: h.Name}}}
	if r := s.migrator.checkOwnership(s, read); r != nil && !s.migrator.isFrozen(s, h.Name) {
		return &nodev1.CheckedHold{State: lockv1.HoldState_HOLD_STATE_UNKNOWN, MovedTo: r.MovedTo}
	}
	lost := &nodev1.CheckedHold{State: lockv1.HoldState_HOLD_STATE_LOST}
	if ended != nil {
		lost.Reason, lost.Actor, lost.Comment = ended.endReason, "op", "test"
	}
	return lost
}
