package core

import (
	"slices"
	"time"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"google.golang.org/grpc/codes"
)

// connManager keeps a session connected. It dials endpoints, measures latency, detects an unresponsive stream and
// fails over. Renewals probe its liveness; it has no knowledge of locks.
type connManager struct {
	cfg      *Config     // read-only
	renewals *renewalLog // read-only

	cur        *stream // carries the session; nil while disconnected
	dialing    *stream // the dial in flight, if any
	lastStream StreamID
	opened     bool // a stream has been established, so the session can have leases

	endpoint     int   // the next endpoint to dial
	dialAt       Time  // earliest time of the next dial
	dialDeferred bool  // an idle session is delaying its reconnect
	failedDials  int   // consecutive dials that produced no established stream
	flaps        int   // consecutive established streams that were replaced before any renewal ack
	slowCloses   int   // established streams that were replaced because a close timed out
	rejectedBy   []int // endpoints that rejected the session since the last established stream
	deniedAt     Time  // the first denial since the last established stream, or 0
	rebalancer   rebalancer
	outages      map[uint32]outage // by shard
	rejections   int               // by a quota or for overload
	rejection    *lockv1.Failure   // ended the previous stream; nil once a stream is established
	denial       *lockv1.Failure   // the latest denial; valid while deniedAt is set

	congestedUntil Time          // until then, the last renewal ack indicates queueing
	graceUntil     Time          // timeouts are postponed until then; see stalled
	ackLatency     time.Duration // decaying maximum of the renewal ack latency
	gatewayRTT     time.Duration // fastest response time of the current gateway
}

// stream is the state of one gateway stream, starting with its dial.
type stream struct {
	id           StreamID
	endpoint     int
	dialledAt    Time
	dialDeadline Time // the dial times out at this time
	awaitHeader  bool // Dial.AwaitHeader: the dial completes only when the gateway responds
	rebalance    bool // requested with Dial.Rebalance
	startedAt    Time // when the open or resume was sent
	receivedAt   Time // when the last header or response arrived
	received     bool
	established  bool   // an OpenedEvent or ResumedEvent arrived
	leaveAt      Time   // if not 0, when to fail over although the gateway responds
	acked        uint64 // number of the newest renewal that is acknowledged or predates this stream
	renewed      bool   // a renewal was acknowledged on this stream
	ready        bool   // operations may be sent
	closing      bool   // the stream was resumed to close the session

	// The last full lists sent in a RenewOp and received in a RenewedEvent. A message with Unchanged set
	// omits its list and refers to these.
	listed []*lockv1.KnownEpoch
	acks   []*lockv1.RenewAck
}

// ready reports whether operations may be sent.
func (m *connManager) ready() bool { return m.cur != nil && m.cur.ready }

// ackDeadline returns the time at which the current stream counts as unresponsive, measured from its oldest
// unacknowledged renewal. It returns 0 if there is no such renewal.
func (m *connManager) ackDeadline() Time {
	c := m.cur
	first := c.acked + 1
	if first > m.renewals.last {
		return 0
	}
	since := c.startedAt
	if m.renewals.last-first < renewalLogSize {
		since = m.renewals.sentAt(first)
	}
	// On a slow link, allow twice the ack latency, and enough time for the next renewal's ack. Cap the
	// timeout at two renewal intervals, unless acks normally take longer than that.
	timeout := max(m.cfg.baseInterval(), 100*time.Millisecond,
		min(max(2*m.ackLatency, m.cfg.baseInterval()+4*m.gatewayRTT), max(2*m.cfg.baseInterval(), m.ackLatency*5/4)))
	if !c.renewed {
		// Back off after failed streams: a resume may be waiting for an election, and with a timeout below
		// the RTT no stream would ever succeed.
		timeout += timeout * time.Duration(min(m.failedDials+m.flaps, 6)) / 2
	}
	if c.established && c.received && c.receivedAt > since {
		// The gateway is responding, so the ack is probably late because of load or an election. A failover would not
		// help with that, so wait while the responses continue. A resume may have no others, and gets the whole time.
		extended := 2 * m.cfg.baseInterval()
		if c.renewed {
			extended = min(extended, c.receivedAt-since+timeout)
		}
		timeout = max(timeout, extended)
	}
	// A gateway acknowledges no renewal during a close, which each failover starts again. To let a slow one complete,
	// the timeout doubles with each pass over the endpoints.
	return m.withGrace(since + timeout<<min(m.slowCloses/m.cfg.Endpoints, 4))
}

// minStall is the lateness of a timer from which the process counts as having stalled.
const minStall = 100 * time.Millisecond

// stalled records that a timer fired late, as after a garbage collection or CPU throttling. Responses that arrived
// meanwhile are probably still unread, so timeouts wait as long again. Otherwise all sessions of the process would
// leave their healthy gateways just when it can least afford the handshakes.
func (m *connManager) stalled(late time.Duration, now Time) {
	if late >= minStall {
		m.graceUntil = max(m.graceUntil, now+min(late, m.cfg.baseInterval()/2))
	}
}

// withGrace postpones a timeout that falls within a stall or its grace period. Once the session can have a lease, the
// delay is at most half a renewal interval, so that a process that is always late still fails over in time.
func (m *connManager) withGrace(timeout Time) Time {
	if !m.opened {
		return max(timeout, m.graceUntil)
	}
	return max(timeout, min(m.graceUntil, timeout+m.cfg.baseInterval()/2))
}

// needsFailover reports whether the current stream, which must exist, is unresponsive or must be left.
func (m *connManager) needsFailover(now Time) bool {
	at := earlier(m.cur.leaveAt, m.ackDeadline())
	return at != 0 && now >= at
}

// unreachable reports whether the current stream is unresponsive and an attempt to replace it has failed.
func (m *connManager) unreachable(now Time) bool {
	return m.cur != nil && m.failedDials > 0 && now-m.cur.receivedAt > m.cfg.baseInterval() && m.needsFailover(now)
}

// tick times out the dial in flight, and starts a failover dial or a rebalancing probe if one is due.
func (m *connManager) tick(now Time, closing bool, out *Output) {
	healthy := m.cur != nil && !m.needsFailover(now)
	if m.dialing != nil && m.dialing.rebalance && (!healthy || closing || now >= m.wake()) {
		// Drop the rebalancing probe. It must neither delay a failover nor count as a failed dial.
		out.Drop = append(out.Drop, m.dialing.id)
		m.dialing = nil
	}
	if m.dialing != nil {
		if now < m.withGrace(m.dialing.dialDeadline) {
			return
		}
		out.Drop = append(out.Drop, m.dialing.id)
		m.dialFailed(now)
	}
	if healthy && m.cur.established {
		m.failedDials, m.deniedAt, m.endpoint = 0, 0, (m.cur.endpoint+1)%m.cfg.Endpoints
	}
	if healthy && !closing {
		if ep, ok := m.rebalancer.probe(m.cfg, m.cur, m.ackLatency, m.renewals.ackedAt, now); ok {
			m.dial(Dial{Endpoint: ep, Rebalance: true}, now, out)
			// A link that is slow itself must not win.
			m.dialing.dialDeadline = min(m.dialing.dialDeadline, now+m.cfg.baseInterval())
		}
	}
	if healthy || now < m.dialAt {
		return
	}
	ep := m.endpoint
	m.endpoint = (ep + 1) % m.cfg.Endpoints
	m.dial(Dial{Endpoint: ep, Fresh: m.distrusts(ep, now)}, now, out)
}

// distrusts reports whether the pooled connection to an endpoint is presumed dead. It may be merely slow, and further
// handshakes then slow the gateway more. A session that has no lease left to save therefore replaces connections at
// doubling intervals, and the later the more endpoints it is already trying.
func (m *connManager) distrusts(endpoint int, now Time) bool {
	passes := m.failedDials / m.cfg.Endpoints
	if m.renewals.acked && now < m.renewals.ackedAt+m.cfg.TTL {
		// The current endpoint is tried last: the gateway may be healthy and only the connection broken.
		return passes > 0 || m.cur != nil && endpoint == m.cur.endpoint
	}
	return m.rejection == nil && passes >= m.cfg.Endpoints && passes&(passes-1) == 0
}

// wake returns the time at which tick must run next, or 0 for never.
func (m *connManager) wake() Time {
	switch {
	case m.dialing != nil:
		return m.withGrace(m.dialing.dialDeadline)
	case m.cur == nil:
		return max(m.dialAt, 1)
	}
	if at := earlier(m.cur.leaveAt, m.ackDeadline()); at != 0 {
		return max(at, m.dialAt)
	}
	return 0
}

// dial assigns a stream ID to d and appends it to out.Dial for the caller to perform.
func (m *connManager) dial(d Dial, now Time, out *Output) {
	m.lastStream++
	m.dialDeferred = false
	d.Stream, d.AwaitHeader = m.lastStream, m.cur != nil
	m.dialing = &stream{id: d.Stream, endpoint: d.Endpoint, dialledAt: now, dialDeadline: now + m.dialTimeout(),
		awaitHeader: d.AwaitHeader, rebalance: d.Rebalance}
	out.Dial = append(out.Dial, d)
}

// dialTimeout returns a base timeout plus four RTTs, since connecting takes three. The base doubles with each
// failed pass over the endpoints, in case the RTT is unknown.
func (m *connManager) dialTimeout() time.Duration {
	if reason.Of(m.rejection) == reason.Overloaded {
		return overloadedDialTimeout
	}
	base := min(max(m.cfg.TTL/10, 250*time.Millisecond), maxDialTimeout/2)
	return min(base<<min(m.failedDials/m.cfg.Endpoints, 4), maxDialTimeout) + 4*m.gatewayRTT
}

// dialFailed schedules the next dial: within 10 ms during a pass over the endpoints, and with exponential
// backoff between passes.
func (m *connManager) dialFailed(now Time) {
	m.dialing, m.rejection = nil, nil
	m.failedDials++
	if m.failedDials%m.cfg.Endpoints != 0 {
		m.dialAt = now + m.cfg.jitter(10*time.Millisecond)
		return
	}
	d := min(25*time.Millisecond<<min(m.failedDials/m.cfg.Endpoints, 10), maxDialBackoff,
		max(m.cfg.TTL/5, 25*time.Millisecond))
	m.dialAt = now + d/2 + m.cfg.jitter(d/2)
}

// connected makes a newly dialled stream current and returns true, or drops it if it is no longer needed.
func (m *connManager) connected(id StreamID, now Time, out *Output) bool {
	switch {
	case m.dialing == nil || m.dialing.id != id:
		out.Drop = append(out.Drop, id)
	case m.cur != nil && !m.needsFailover(now) && !m.dialing.rebalance:
		// The current stream recovered during the dial.
		out.Drop = append(out.Drop, id)
		m.dialing = nil
	default:
		if m.cur != nil {
			out.Drop = append(out.Drop, m.cur.id)
			switch {
			case !m.cur.established:
				m.failedDials++
			case !m.cur.renewed:
				m.flaps++
			}
			if m.cur.closing && m.cur.established && m.cur.leaveAt == 0 {
				m.slowCloses++
			}
		}
		m.cur, m.dialing = m.dialing, nil
		m.endpoint = (m.cur.endpoint + 1) % m.cfg.Endpoints
		m.rebalancer.streamChanged(m.cur)
		if m.cur.awaitHeader {
			m.cur.received, m.cur.receivedAt, m.gatewayRTT = true, now, now-m.cur.dialledAt
		}
		return true
	}
	return false
}

// scheduleReconnect schedules the dial that replaces the ended stream c.
func (m *connManager) scheduleReconnect(c *stream, idle bool, renewAt, now Time) {
	if m.dialing != nil {
		return // a dial is already in flight
	}
	if c.established {
		m.dialAt = now + m.cfg.jitter(10*time.Millisecond)
		// All clients of a failed gateway would reconnect at once. An idle session needs no stream before its
		// next renewal, so it delays its dial. This spreads the handshakes over a renewal interval.
		if m.dialDeferred = idle; idle {
			m.dialAt = max(m.dialAt, min(renewAt, now+m.cfg.jitter(m.cfg.TTL)))
		}
		return
	}
	m.dialFailed(now)
}

// rejected delays the next dial after stream c was rejected by a quota or for overload. Other gateways would probably
// do the same, so only every third attempt pays for a handshake with another.
func (m *connManager) rejected(c *stream, f *lockv1.Failure, retryAt Time) {
	m.dialAt, m.rejection = max(m.dialAt, retryAt), f
	if m.rejections++; m.rejections%3 != 0 {
		m.endpoint = c.endpoint
	}
}

// dialNow cancels an idle session's reconnect delay, because an operation needs the stream.
func (m *connManager) dialNow() {
	if m.dialDeferred {
		m.dialAt, m.dialDeferred = 0, false
	}
}

// recordFailure notes an endpoint's failure and reports whether it is fatal to the session. Denials, validation errors
// and quotas without a retry delay are fatal until the session has been opened. After that, denials are retried for one
// TTL, within which a new credential can still save the leases.
func (m *connManager) recordFailure(endpoint int, f *lockv1.Failure, opened bool, now Time) bool {
	switch f.GetDetail().GetReason() {
	case reason.SessionInvalid, reason.SessionEnded, reason.SessionForeign, reason.WrongCluster:
		// A single gateway may be misconfigured, so all endpoints must agree.
		if !slices.Contains(m.rejectedBy, endpoint) {
			m.rejectedBy = append(m.rejectedBy, endpoint)
		}
		return len(m.rejectedBy) >= m.cfg.Endpoints
	}
	switch codes.Code(f.GetCode()) {
	case codes.Unauthenticated, codes.PermissionDenied:
		if m.denial = f; m.deniedAt == 0 {
			m.deniedAt = now
		}
		return !opened || now-m.deniedAt >= m.cfg.TTL
	case codes.Unimplemented, codes.InvalidArgument:
		return !opened
	case codes.ResourceExhausted:
		return !opened && isOverQuota(f) && f.Detail.RetryAfterMs == 0
	}
	return false
}

// recordReceive notes a response on the current stream. The first one provides an RTT sample.
func (m *connManager) recordReceive(now Time) {
	if !m.cur.received {
		m.gatewayRTT = now - m.cur.startedAt
	}
	m.cur.received, m.cur.receivedAt = true, now
}

// recordAck updates the latency estimates with the first ack of a renewal on the current stream.
func (m *connManager) recordAck(e *lockv1.RenewedEvent, now Time) {
	if e.Number > m.cur.acked {
		m.cur.acked, m.cur.renewed, m.flaps = e.Number, true, 0
		latency := now - m.renewals.sentAt(e.Number)
		m.rebalancer.observeLink(m.cfg, latency-time.Duration(e.ElapsedMs)*time.Millisecond, now)
		m.ackLatency = min(max(latency, m.ackLatency-m.ackLatency/4), m.cfg.TTL)
		m.gatewayRTT = min(m.gatewayRTT, latency)
		if m.congestedUntil = 0; latency > maxNetworkRTT {
			m.congestedUntil = now + m.cfg.TTL
		}
	}
}

// close drops all streams and withdraws any dial in out.
func (m *connManager) close(out *Output) {
	for _, c := range []*stream{m.cur, m.dialing} {
		if c != nil {
			out.Drop = append(out.Drop, c.id)
		}
	}
	m.cur, m.dialing, out.Dial = nil, nil, out.Dial[:0]
}
