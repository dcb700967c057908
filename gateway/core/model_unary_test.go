package core

import (
	"time"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	nodev1 "github.com/mortise-lock/mortise/proto/mortise/node/v1"
	"github.com/mortise-lock/mortise/shard"
)

// The modelled cluster's probes and links.

func (s *modelShard) probe(q *nodev1.Probe) *nodev1.Response {
	p := &nodev1.ProbeResult{}
	for _, h := range q.Holds {
		state := &nodev1.ProbedHold{State: lockv1.HoldState_HOLD_STATE_LOST}
		read := &nodev1.Request{Op: &nodev1.Request_Describe{Describe: &nodev1.Describe{Name: h.Name}}}
		if r := s.migrator.checkOwnership(s, read); r != nil && !s.migrator.isFrozen(s, h.Name) {
			state = &nodev1.ProbedHold{State: lockv1.HoldState_HOLD_STATE_UNKNOWN, MovedTo: r.MovedTo}
		}
		p.Named = append(p.Named, state)
	}
	for _, r := range sortedRegs(s) {
		if r.sess != shard.SessionID(q.SessionId) {
			continue
		}
		for _, l := range r.links {
			p.Links = append(p.Links, &nodev1.Link{Shard: uint32(l.Shard), Version: l.Version, Active: l.Active,
				Old: s.clock()-Time(l.Version) > 10*time.Minute})
		}
		p.MovedTo = append(p.MovedTo, r.movedTo...)
		if s.migrator != nil {
			for _, x := range s.migrator.spans {
				if x.members[r] {
					p.FrozenTo = append(p.FrozenTo, x.to.id)
				}
			}
		}
		if !r.live {
			p.Ended = &nodev1.EndedRegistration{Registration: r.num, Reason: r.endReason, Actor: "op", Comment: "test",
				Holds: uint64(len(r.lost)), Lost: r.lost}
			continue
		}
		if p.Registration = r.num; q.Renew {
			r.renew(s)
			p.LeaseMs = millis(lockv1.DefaultTTL)
		}
		for _, o := range r.acquires {
			switch o.state {
			case stateGranted:
				p.Holds++
				for i, h := range q.Holds {
					if h.Name == o.name && h.Token == o.token {
						p.Named[i] = &nodev1.ProbedHold{State: lockv1.HoldState_HOLD_STATE_HELD}
					}
				}
			case stateWaiting:
				p.Waits++
			}
		}
	}
	return &nodev1.Response{Result: &nodev1.Response_Probe{Probe: p}}
}

func (s *modelShard) updateLinks(q *nodev1.UpdateLinks) *nodev1.Response {
	r := s.regs[q.Registration]
	if r == nil || !r.live {
		return &nodev1.Response{Failure: sessionEndedBy(lockv1.LostReason_LOST_REASON_UNSPECIFIED, "", "")}
	}
	for _, u := range q.Updates {
		update := shard.LinkUpdate{Shard: shard.ID(u.Shard), Op: shard.LinkOp(u.Op), Version: u.Version}
		r.links = shard.ApplyLinkUpdates(r.links, []shard.LinkUpdate{update}, shard.LeaderTime(s.clock()))
	}
	return &nodev1.Response{Result: &nodev1.Response_UpdateLinks{UpdateLinks: &nodev1.UpdateLinksResult{LeaseMs: 9000}}}
}

// openAt opens a unary session whose root is the given shard.
func (w *sim) openAt(root uint32) string {
	session := shard.NewSessionID(0, w.core.cfg.Random(), w.core.cfg.Random())
	id := Identity{Session: session, TTL: lockv1.DefaultTTL, Client: "c"}
	q := &nodev1.Register{SessionId: id.Session[:], Root: true}
	resp := w.shards[root-1].apply(&nodev1.Request{Op: &nodev1.Request_Register{Register: q}})
	id.Root = Root{shard.ID(root), resp.GetRegister().Registration}
	return plainSessions{}.Mint(id)
}
