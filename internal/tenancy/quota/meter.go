package quota

import (
	"maps"
	"strings"
	"time"

	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
)

const (
	// maxAccounts bounds the active subjects of one gateway. Beyond it, a client that only a wildcard matches is not
	// limited until an account is free. Rejecting it would let one caller with many client names lock out all others.
	maxAccounts = 1 << 15
	// maxReportAccounts keeps a SyncUsageRequest at about a megabyte.
	maxReportAccounts = 4096
)

// Kind classifies a request.
type Kind uint8

// The values of Kind.
const (
	// Operation is an acquire.
	Operation Kind = iota
	// Read is charged only to the client, and apart from its acquires. A prefix's readers may be other tenants, who
	// must not use up its rate.
	Read
	// Open opens a session.
	Open
	// Upkeep is a cancel, a release, a repeated poll, or a renewal beyond the protocol's rate. The caller must not let
	// the rejection of upkeep cost a client its lock or queue position, or keep it from freeing one.
	Upkeep
)

// Request describes a client's request to a Meter.
type Request struct {
	Kind   Kind
	Client string
	// Name is the lock name, or empty.
	Name string
	// TTL is the TTL of the session or lock that the request would create or use, or 0.
	TTL time.Duration
	// MinHold is the minimum hold that the request asks for, or 0.
	MinHold time.Duration
	// Adds are the resources that the request takes. The caller returns them with Meter.Adjust.
	Adds Counts
}

// Meter enforces the quotas of clients and prefixes at one gateway, and counts the traffic of all subjects. It has no
// state for a subject that is idle or has no quota.
type Meter struct {
	id       uint64
	table    *Table
	accounts map[Subject]*account
	sessions int // sessions in all accounts
	clients  trafficCounter
	prefixes trafficCounter
	matched  []*account // scratch
	scratch  []string   // of prefixesOf
	// reportedAt is the time of the latest Report.
	reportedAt time.Duration
}

// NewMeter returns a meter without quotas. id must be non-zero and unique among the gateways.
func NewMeter(id uint64) *Meter {
	return &Meter{id: id, table: NewTable(nil), accounts: map[Subject]*account{}}
}

// Table returns the quotas in effect.
func (m *Meter) Table() *Table { return m.table }

// Accounts returns the number of tracked subjects.
func (m *Meter) Accounts() int { return len(m.accounts) }

// SetTable changes the quotas. A subject whose rate changes starts with an empty bucket.
func (m *Meter) SetTable(t *Table) {
	m.table = t
	maps.DeleteFunc(m.accounts, func(s Subject, a *account) bool {
		l := t.Limits(s)
		if l.Rate != a.limits.Rate {
			a.bucket, a.upkeep, a.reads, a.admitted = Bucket{}, Bucket{}, Bucket{}, 0
		}
		if l.Sessions == 0 {
			m.sessions -= len(a.sessions.seen.byDigest)
			a.sessions = meterSessions{}
		}
		a.limits, a.used = l, true
		return l == Limits{}
	})
	for _, prefix := range t.prefixes.sorted {
		m.account(Subject{Prefix, prefix})
	}
}

// account returns the subject's account, creating it if necessary, or nil if the subject is not limited.
func (m *Meter) account(s Subject) *account {
	if a := m.accounts[s]; a != nil {
		return a
	}
	l := m.table.Limits(s)
	if l == (Limits{}) || len(m.accounts) >= maxAccounts && !m.table.isNamed(s) {
		return nil
	}
	a := &account{subject: s, limits: l, weight: 1, used: true}
	m.accounts[s] = a
	return a
}

// match returns the accounts that a request is charged to. The result is valid until the next call.
func (m *Meter) match(client, name string) []*account {
	m.matched = m.matched[:0]
	if a := m.account(Subject{Client, client}); a != nil {
		m.matched = append(m.matched, a)
	}
	for _, prefix := range m.prefixesOf(name) {
		m.matched = append(m.matched, m.account(Subject{Prefix, prefix}))
	}
	return m.matched
}

// prefixesOf returns the prefixes of name that have a limit, shortest first. The result is valid until the next call.
func (m *Meter) prefixesOf(name string) []string {
	m.scratch = m.table.prefixes.match(m.scratch, name)
	return m.scratch
}

// Admit charges a request to all its quotas, or returns its rejection and charges none. counted reports whether a quota
// limits the holds or waiters that the request concerns; otherwise the caller need not call Adjust for it.
func (m *Meter) Admit(now time.Duration, r *Request) (rejection *lockv1.Failure, counted bool) {
	charged := r.Name
	if r.Kind == Read {
		charged = ""
	}
	accounts := m.match(r.Client, charged)
	for _, a := range accounts {
		counted = counted || a.limits.countsLocks()
		if rejection == nil {
			rejection = a.check(now, r)
		}
	}
	if rejection == nil {
		for _, a := range accounts {
			a.admit(now, r)
		}
	}
	if r.Kind != Upkeep {
		m.Count(r.Client, r.Name, rejection != nil)
	}
	return rejection, counted
}

// Count adds a request to the traffic reports. Admit does so for all kinds but Upkeep, which is of interest only if it
// fails. A lock is counted under its first path segment and under every prefix that has a quota.
func (m *Meter) Count(client, name string, rejected bool) {
	m.clients.add(client, rejected)
	if name == "" {
		return
	}
	first := name[:strings.IndexByte(name, '/')+1]
	m.prefixes.add(first, rejected)
	for _, prefix := range m.prefixesOf(name) {
		if prefix != first {
			m.prefixes.add(prefix, rejected)
		}
	}
}

// Adjust records a change that this gateway has observed. It bridges the time until the next sync.
func (m *Meter) Adjust(client, name string, change Counts) {
	for _, a := range m.match(client, name) {
		a.used, a.recent = true, a.recent.plus(change)
	}
}

// ReserveSessions changes the number of a client's sessions that are being opened, and have no ID yet, by n.
func (m *Meter) ReserveSessions(client string, n int64) {
	if a := m.account(Subject{Client, client}); a != nil {
		a.reserved = max(a.reserved+n, 0) // the account may be newer than a reservation
	}
}

// SessionOpened counts a new session until its TTL has passed.
func (m *Meter) SessionOpened(now time.Duration, s Session) { m.observe(now, s, sessionOpened) }

// SessionUsed counts a session for another TTL, even if that exceeds the limit.
func (m *Meter) SessionUsed(now time.Duration, s Session) { m.observe(now, s, sessionUsed) }

// SessionClosed stops counting a session.
func (m *Meter) SessionClosed(now time.Duration, s Session) { m.observe(now, s, sessionClosed) }

func (m *Meter) observe(now time.Duration, s Session, event sessionEvent) {
	if a := m.account(Subject{Client, s.Client}); a != nil && a.limits.Sessions > 0 {
		a.sessions.observe(now, s, event, &m.sessions)
	}
}

// Report returns the activity since the previous call, in no particular order, and drops idle accounts. The caller
// sends each request to the ledgers and passes their responses to Sync. A gateway that has quotas reports even while it
// is idle, in order to learn of exhausted subjects.
func (m *Meter) Report(now time.Duration) []*nodev1.SyncUsageRequest {
	interval := uint64((now - m.reportedAt).Microseconds())
	m.reportedAt = now
	q := &nodev1.SyncUsageRequest{
		Gateway: m.id, IntervalUs: interval, Traffic: append(m.clients.take(Client), m.prefixes.take(Prefix)...),
	}
	if t := m.table; len(q.Traffic)+len(t.prefixes.sorted)+len(t.clients.exact)+len(t.clients.wildcards.sorted) == 0 {
		return nil
	}
	requests := []*nodev1.SyncUsageRequest{q}
	room := maxReportSessions
	for s, a := range m.accounts {
		a.sessions.sweep(now, &m.sessions)
		if !a.needsSync(now) {
			if a.upkeep.backlog(now) == 0 && a.reads.backlog(now) == 0 {
				delete(m.accounts, s)
			}
			continue
		}
		if len(q.Accounts) == maxReportAccounts {
			q = &nodev1.SyncUsageRequest{Gateway: m.id, IntervalUs: interval}
			requests = append(requests, q)
		}
		report := a.report(now, room)
		room -= len(report.Sessions)
		q.Accounts = append(q.Accounts, report)
	}
	return requests
}

// Sync applies the responses to one request of the latest Report. Without any, the meter continues with its last known
// counts and its last share of each rate. Unless complete is set, the responses may lack the counts of some shards, so
// they can raise the counts of holds and waiters but, for maxIncomplete, not lower them.
func (m *Meter) Sync(q *nodev1.SyncUsageRequest, responses []*nodev1.SyncUsageResponse, complete bool) {
	if len(responses) == 0 {
		return
	}
	for i, report := range q.Accounts {
		if a := m.accounts[DecodeSubject(report.Subject)]; a != nil {
			a.sync(m.reportedAt, report, combine(responses, i), complete)
		}
	}
	for _, r := range responses {
		for _, s := range r.Exhausted {
			m.account(DecodeSubject(s))
		}
	}
}
