package quota

import (
	"maps"
	"time"

	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	"google.golang.org/protobuf/proto"
)

const (
	// maxReportDelay, or a quarter of the TTL if that is shorter, is the time between two reports of a busy session.
	maxReportDelay = 5 * time.Second
	// closedLifetime is the time for which a close overrides the session's calls. It exceeds the time that another
	// gateway takes to report an earlier call.
	closedLifetime = maxReportDelay + reportLifetime

	// Sessions beyond these bounds are not counted. A ledger applies them to live and closed sessions separately.
	maxClientSessions = 1 << 16
	maxMeterSessions  = 1 << 18
	maxLedgerSessions = 1 << 19
	// maxReportSessions keeps the sessions of one Meter.Report at about half a megabyte. The others wait for the next.
	maxReportSessions = 1 << 15
)

// Session describes a session to a Meter.
type Session struct {
	Client string
	// Digest is 64 random bits of the session's ID.
	Digest uint64
	TTL    time.Duration
}

// sessionMap has a value for each of a client's sessions. The zero value is empty.
type sessionMap[V any] struct {
	byDigest map[uint64]V
	peak     int
}

// set adds or replaces a value. It adds none if the map is full, or if total, which it maintains, has reached limit.
func (m *sessionMap[V]) set(digest uint64, v V, total *int, limit int) bool {
	if _, known := m.byDigest[digest]; !known {
		if len(m.byDigest) >= maxClientSessions || *total >= limit {
			return false
		}
		*total++
	}
	if m.byDigest == nil {
		m.byDigest = map[uint64]V{}
	}
	m.byDigest[digest] = v
	m.peak = max(m.peak, len(m.byDigest))
	return true
}

// sweep deletes the values that drop selects, and subtracts their number from total.
func (m *sessionMap[V]) sweep(total *int, drop func(V) bool) {
	before := len(m.byDigest)
	maps.DeleteFunc(m.byDigest, func(_ uint64, v V) bool { return drop(v) })
	*total -= before - len(m.byDigest)
	if len(m.byDigest) < m.peak/4 { // a map never shrinks
		m.byDigest, m.peak = maps.Collect(maps.All(m.byDigest)), len(m.byDigest)
	}
}

// meterSessions is a gateway's view of the sessions of one client.
type meterSessions struct {
	seen sessionMap[seenSession]
	// counted is the ledgers' count at the last sync, and change is the sum of seenSession.change.
	counted, change int64
	// sent is parallel to the sessions of the report that awaits its responses.
	sent []seenSession
}

// seenSession is a session that has made a call at this gateway.
type seenSession struct {
	// expires is one TTL after the latest call. acknowledged is the last such time that a ledger has confirmed, or 0.
	expires, acknowledged time.Duration
	// due is the earliest time of the next report.
	due, ttl time.Duration
	// change is the effect of an open or close on the count, until a ledger acknowledges it.
	change int8
	closed bool
}

func (s seenSession) unreported() bool { return s.expires != s.acknowledged }

// sessionEvent is a kind of call.
type sessionEvent uint8

const (
	sessionOpened sessionEvent = iota
	sessionUsed
	sessionClosed
)

func (m *meterSessions) count() int64 { return max(m.counted+m.change, 0) }

// observe records a call. total is the number of sessions in the meter. Only the ledgers can tell whether a session
// that is new to this gateway is counted already, so its use or close changes the count at the next sync.
func (m *meterSessions) observe(now time.Duration, u Session, event sessionEvent, total *int) {
	old := m.seen.byDigest[u.Digest]
	if old.closed {
		return
	}
	s := old
	s.expires, s.ttl = now+u.TTL, u.TTL
	switch event {
	case sessionOpened:
		s.change = 1
	case sessionClosed:
		if old.change > 0 || old.acknowledged > 0 {
			s.change--
		}
		s.closed, s.acknowledged, s.due = true, 0, now
	case sessionUsed:
	}
	if m.seen.set(u.Digest, s, total, maxMeterSessions) {
		m.change += int64(s.change - old.change)
	}
}

// sweep drops the expired sessions. Those that the ledgers know only save reports and let a close take effect at once,
// so they are also dropped to keep half of the room free for the others.
func (m *meterSessions) sweep(now time.Duration, total *int) {
	excess := max(len(m.seen.byDigest)-maxClientSessions/2, *total-maxMeterSessions/2)
	m.seen.sweep(total, func(s seenSession) bool {
		if s.expires > now && (excess <= 0 || s.unreported()) {
			return false
		}
		excess--
		m.change -= int64(s.change)
		return true
	})
}

// report returns at most limit sessions whose report is due. The caller must sweep first.
func (m *meterSessions) report(now time.Duration, limit int) []*nodev1.SessionReport {
	var reports []*nodev1.SessionReport
	m.sent = nil
	for digest, s := range m.seen.byDigest {
		if len(reports) == limit {
			break
		}
		if !s.unreported() || s.due > now {
			continue
		}
		r := &nodev1.SessionReport{Digest: digest, Closed: s.closed}
		if !s.closed {
			r.RemainingMs = uint32((s.expires - now + time.Millisecond - 1).Milliseconds())
		}
		reports, m.sent = append(reports, r), append(m.sent, s)
	}
	return reports
}

// sync applies the ledgers' count, which includes the reports. The sessions may have made further calls since.
func (m *meterSessions) sync(reportedAt time.Duration, reports []*nodev1.SessionReport, counted uint64) {
	for i, sent := range m.sent {
		s := m.seen.byDigest[reports[i].Digest]
		s.change -= sent.change
		m.change -= int64(sent.change)
		switch {
		case sent.closed:
			s.expires = reportedAt + closedLifetime
			s.acknowledged = s.expires
		case !s.closed:
			s.acknowledged = sent.expires
			s.due = reportedAt + min(s.ttl/4, maxReportDelay)
		}
		m.seen.byDigest[reports[i].Digest] = s
	}
	m.counted, m.sent = int64(counted), nil
}

// ledgerSessions is the union of the gateways' reports on the sessions of one client. The values are the times
// at which the ledger forgets a session.
type ledgerSessions struct{ live, closed sessionMap[time.Duration] }

// sessionTotals are the sizes of all ledgerSessions of a ledger.
type sessionTotals struct{ live, closed int }

func (l *ledgerSessions) record(now time.Duration, r *nodev1.SessionReport, totals *sessionTotals) {
	expires, isLive := l.live.byDigest[r.Digest]
	if r.Closed {
		if isLive {
			delete(l.live.byDigest, r.Digest)
			totals.live--
		}
		l.closed.set(r.Digest, now+closedLifetime, &totals.closed, maxLedgerSessions)
		return
	}
	if _, isClosed := l.closed.byDigest[r.Digest]; !isClosed {
		expires = max(expires, now+time.Duration(r.RemainingMs)*time.Millisecond)
		l.live.set(r.Digest, expires, &totals.live, maxLedgerSessions)
	}
}

func (l *ledgerSessions) sweep(now time.Duration, totals *sessionTotals) {
	expired := func(at time.Duration) bool { return at <= now }
	l.live.sweep(&totals.live, expired)
	l.closed.sweep(&totals.closed, expired)
}

func (l *ledgerSessions) isEmpty() bool { return len(l.live.byDigest)+len(l.closed.byDigest) == 0 }

// WithoutSessions returns q for a node that does not receive all reports, and so cannot count sessions.
func WithoutSessions(q *nodev1.SyncUsageRequest) *nodev1.SyncUsageRequest {
	stripped := proto.CloneOf(q)
	for _, a := range stripped.Accounts {
		a.WantSessions, a.Sessions = false, nil
	}
	return stripped
}
