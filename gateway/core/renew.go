package core

import (
	"slices"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	nodev1 "github.com/mortise-lock/mortise/proto/mortise/node/v1"
)

// renewal is the newest heartbeat of a session and how far it got.
type renewal struct {
	number  uint64
	arrived Time
	known   []*lockv1.KnownEpoch
	listed  bool // in Core.renewList
	// sent remembers when recent numbers were forwarded first (unary).
	sent [8]struct {
		number uint64
		at     Time
	}
	toNodes []uint64 // everywhere: nodes that got this number
}

// wantRenewal puts the session's newest heartbeat on the list to forward.
func (c *Core) wantRenewal(s *session, now Time) {
	if s.renew.number == 0 {
		return
	}
	if !s.renew.listed {
		s.renew.listed = true
		c.renewList = append(c.renewList, s)
	}
	c.timers.setEarlier(&c.renewTimer, now+gatherRenewals)
}

func (c *Core) dropRenewal(s *session) {
	s.renew.number = 0 // forwardRenewals takes it off the list
}

// renewalsMoved: some shard's leader changed; uncovered renewals go there.
func (c *Core) renewalsMoved(now Time) {
	if len(c.renewList) > 0 {
		c.timers.setEarlier(&c.renewTimer, now+gatherRenewals)
	}
}

// forwardRenewals sends what is to be sent and keeps on the list what is not
// covered yet and not too old (G6).
func (c *Core) forwardRenewals(now Time, out *Output) {
	list := c.renewList
	c.renewList = c.renewList[:0]
	for _, s := range list {
		if s.renew.number != 0 && now-s.renew.arrived <= s.ttl/3 && c.forwardEverywhere(s, now, out) {
			c.renewList = append(c.renewList, s)
			continue
		}
		s.renew.listed = false
	}
	clear(list[len(c.renewList):])
	if len(c.renewList) > 0 {
		c.timers.setEarlier(&c.renewTimer, now+2*gatherRenewals)
	}
}

func (c *Core) sendRenew(s *session, n *node, out *Output) {
	o := c.nodeOut(n, out)
	o.Renew = append(o.Renew, &nodev1.Renew{SessionId: s.id[:], Number: s.renew.number,
		Attachment: s.attachment, Known: s.renew.known})
}

// forwardEverywhere sends a unary session's heartbeat to every node once.
func (c *Core) forwardEverywhere(s *session, now Time, out *Output) bool {
	for _, n := range c.nodeList {
		if n.up && !slices.Contains(s.renew.toNodes, n.id) {
			s.renew.toNodes = append(s.renew.toNodes, n.id)
			c.sendRenew(s, n, out)
		}
	}
	// Shards whose answer said "elsewhere", or none came: ask again.
	begun := s.renew.sent[s.renew.number%8].at
	for _, g := range s.regs {
		n := c.nodes[g.shard.leader]
		if g.state == regLive && g.covered < s.renew.number && n != nil && n.up && now-max(g.sentAt, begun) >= n.patience(renewRetry) {
			g.sentAt = now
			c.sendRenew(s, n, out)
		}
	}
	for _, g := range s.regs {
		if g.state == regLive && g.covered < s.renew.number {
			return true
		}
	}
	return false
}

// renewUnary begins a heartbeat of a session without a stream.
func (c *Core) renewUnary(s *session, now Time) {
	r := &s.renew
	c.lastRenew++
	r.number, r.arrived, r.toNodes = c.lastRenew, now, r.toNodes[:0]
	r.sent[r.number%8].number, r.sent[r.number%8].at = r.number, now
	r.known = nil
	for _, g := range s.regs {
		if g.num != 0 {
			r.known = append(r.known, &lockv1.KnownEpoch{Shard: uint32(g.shard.id), Registration: g.num, Epoch: g.epoch})
		}
	}
	c.wantRenewal(s, now)
}

// sentAt returns when a number of a unary session was begun.
func (r *renewal) sentAt(number uint64) (Time, bool) {
	e := r.sent[number%8]
	return e.at, e.number == number && number != 0
}

// renewed takes a node's acknowledgement.
func (c *Core) renewed(n *node, r *nodev1.Renewed, now Time, out *Output) {
	for _, h := range r.Elsewhere {
		c.learn(h, now, out)
	}
	id, ok := sessionID(r.SessionId)
	if !ok {
		return
	}
	if r.Attachment == 0 {
		if s := c.unary[id]; s != nil {
			c.renewedUnary(s, r, now, out)
		}
		return
	}
	if st := c.bySess[id]; st != nil && st.sess.attachment == r.Attachment {
		c.heartbeats.acknowledged(st, n, r, now, out)
	}
}

func (c *Core) renewedUnary(s *session, r *nodev1.Renewed, now Time, out *Output) {
	at, ok := s.renew.sentAt(r.Number)
	if !ok {
		return
	}
	for _, cv := range r.Covered {
		sh := c.shards[shardID(cv.Shard)]
		if sh == nil {
			continue
		}
		g := s.at(sh)
		if g.num != 0 && cv.Registration > g.num {
			// Ours ended, and another gateway registered the session anew.
			c.endRegistration(g, nil, now, out)
			g = s.at(sh)
		}
		s.met(g, cv.Registration)
		if g.num != cv.Registration {
			continue
		}
		for _, e := range cv.Events {
			if l := e.GetLost(); l != nil && e.Epoch > max(g.epoch, g.heard) {
				s.addLoss(loss{hold: l, news: true})
			}
		}
		g.heard = max(g.heard, cv.Epoch)
		if cv.EventsDropped && cv.Epoch > g.epoch {
			c.crossed(g, cv.Epoch, r.Number, at, now, out)
			continue
		}
		g.epoch = max(g.epoch, cv.Epoch)
		if r.Number >= g.covered {
			g.covered, g.coveredAt = r.Number, at
		}
	}
	c.checkSessionCalls(s, now, out)
}
