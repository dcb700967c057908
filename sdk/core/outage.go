package core

import (
	"slices"
	"time"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
)

// maxOutageBackoff is the longest pause between two failovers in search of a gateway that reaches a shard.
const maxOutageBackoff = 30 * time.Second

// outage damps the failovers that one shard causes. Each shard has its own, so that a shard without a quorum does not
// delay the failover that saves the holds in another.
type outage struct {
	failovers int
	next      Time     // earliest time of the next failover
	servedBy  StreamID // the last stream on which the shard responded, or 0
}

// shardsUnreachable schedules a failover, unless all of the shards are backing off. The first pass over the endpoints
// fits in a renewal interval, and ends where it began. If it finds no better gateway, the shard probably has no quorum.
func (m *connManager) shardsUnreachable(e *lockv1.UnreachableEvent, now Time) {
	c := m.cur
	if e.Number > c.acked && e.Number <= m.renewals.last { // the stream is responsive, so ackDeadline must not apply
		c.acked, c.renewed, m.flaps = e.Number, true, 0
	}
	if c.leaveAt != 0 {
		return
	}
	if m.outages == nil {
		m.outages = map[uint32]outage{}
	}
	searching := false // for a shard that no gateway has reached
	for _, shard := range e.Shards {
		o := m.outages[shard]
		if now < o.next {
			continue
		}
		if now > o.next+2*maxOutageBackoff { // an earlier outage
			o = outage{}
		}
		if c.leaveAt == 0 {
			c.leaveAt = now + m.cfg.jitter(m.cfg.baseInterval()/time.Duration(m.cfg.Endpoints))
		}
		o.failovers, o.next = o.failovers+1, now
		if extra := o.failovers - m.cfg.Endpoints; extra >= 0 {
			o.next += min(m.cfg.baseInterval()<<min(extra, 10), maxOutageBackoff)
		}
		m.outages[shard], searching = o, searching || o.servedBy == 0
	}
	for shard, o := range m.outages {
		if searching && o.servedBy == c.id && !slices.Contains(e.Shards, shard) { // it must be able to return here
			m.outages[shard] = outage{next: now, servedBy: c.id}
		}
	}
}

// shardResponded ends a shard's backoff, unless the stream is new. A session that needs two shards, of which each
// gateway reaches only one, would otherwise alternate between the gateways without a pause.
func (m *connManager) shardResponded(shard uint32, now Time) {
	o, ok := m.outages[shard]
	if !ok || m.cur == nil {
		return
	}
	if o.servedBy = m.cur.id; now-m.cur.startedAt >= m.cfg.baseInterval() {
		o.failovers, o.next = 0, min(o.next, now)
	}
	m.outages[shard] = o
}
