package worker

import (
	"math"
	"slices"
	"time"

	"github.com/mortise-lock/mortise/placement"
	"github.com/mortise-lock/mortise/shard"
)

// A leader keeps its shard's token counter at the wall clock, so that tokens rise even in a history that lacks earlier
// grants, such as that of restored volumes. Raising a counter is always safe for P2. A counter that is ahead of the
// clock, however, is above the bound from which a recovery continues. A leader therefore uses no later time than a
// majority of its voters has reported. See docs/internals/recovery.md.

// maxTokenLag is how far a counter may be behind the clock, in tokens. It corresponds to 100 ms, so a busy shard needs
// ten commands per second.
const maxTokenLag = 1 << 20 / 10

// peerClock is a lower bound of another node's wall clock.
type peerClock struct {
	boundMS int64 // at the node time at
	at      Time
	lastMS  int64 // the last report
}

// read returns the bound at now. It allows for the 1% by which each of the two clocks may be off in rate.
func (c peerClock) read(now Time) int64 { return c.boundMS + (now-c.at).Milliseconds()*98/100 }

// peerClocks has the clocks of the nodes from which the worker has received a message.
type peerClocks map[NodeID]peerClock

// observe records a node's report. A delayed report, as after a pause of this process, does not lower the bound. A
// report that is lower than the previous report does, because the node's clock may have been corrected.
func (p peerClocks) observe(node NodeID, wallMS int64, now Time) {
	c, known := p[node]
	if wallMS == 0 || known && wallMS == c.lastMS {
		return
	}
	if !known || wallMS < c.lastMS || wallMS >= c.read(now) {
		c.boundMS, c.at = wallMS, now
	}
	c.lastMS = wallMS
	p[node] = c
}

// majorityClock returns the latest Unix time in milliseconds that a majority of the given voters has reached, or 0 if
// too few have reported. A new leader has enough reports, because they came with its votes.
func (p *proposer) majorityClock(voters []uint64) int64 {
	if len(voters) == 0 {
		return math.MaxInt64
	}
	clocks := make([]int64, 0, 8)
	for _, peer := range p.group.Peers {
		switch c, known := p.clocks[peer.Node]; {
		case !slices.Contains(voters, peer.Replica):
		case peer.Replica == p.group.ID:
			clocks = append(clocks, p.in.WallMS)
		case known:
			clocks = append(clocks, c.read(p.now))
		}
	}
	majority := len(voters)/2 + 1
	if len(clocks) < majority {
		return 0
	}
	slices.Sort(clocks)
	return clocks[len(clocks)-majority]
}

// raiseToken returns the command with which the next entry must begin, or false if the counter is close to the clock.
//
// A new shard has a single voter and no names. That voter's clock must not set the counter, which the shard keeps. An
// assignment without names changes nothing about that: a promotion gives one to a new shard of the lost region.
func (p *proposer) raiseToken() (shard.Command, bool) {
	c, conf := shard.Command{Kind: shard.KindRaiseToken}, p.group.Log.Conf
	hasNames := len(p.m.Selectors()) > 0 || p.assign != nil && len(p.assign.Owns) > 0
	if !p.enabled(&c) || !hasNames && len(conf.Voters) == 1 {
		return c, false
	}
	now := min(p.majorityClock(conf.Voters), p.majorityClock(conf.VotersOutgoing))
	token, ok := placement.TokenAt(time.UnixMilli(now), p.tokenLead)
	c.Token = shard.Token(token)
	return c, ok && now > 0 && c.Token > max(p.raised, p.m.NextToken())+maxTokenLag
}
