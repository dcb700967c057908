package quota

import (
	"cmp"
	"maps"
	"slices"
	"time"

	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	"github.com/mortise-lock/mortise/internal/sketch"
)

const (
	// SyncInterval is the period with which a gateway reports to the ledgers.
	SyncInterval = 500 * time.Millisecond
	// reportLifetime is the age at which a ledger forgets a gateway's report.
	reportLifetime = 6 * SyncInterval
	// maxLedgerAccounts bounds a ledger. Further subjects are limited by each gateway separately.
	maxLedgerAccounts = 4 * maxAccounts
	// maxExhausted bounds the exhausted subjects that a ledger announces.
	maxExhausted = 1024
)

// Ledger sums the usage reports of all gateways. It needs no quotas, because the reports carry the rates.
type Ledger struct {
	accounts          map[Subject]*ledgerAccount
	exhausted         map[Subject]share // the latest report that flagged the subject
	offered, rejected [len(trafficScopes)]*sketch.Window
	sessions          sessionTotals
	nextSweep         time.Duration
}

type ledgerAccount struct {
	rate     uint32
	bucket   Bucket
	shares   []share
	sessions ledgerSessions
}

// share is the latest report of one gateway on one subject.
type share struct {
	gateway, offered uint64
	at               time.Duration
}

// NewLedger returns an empty ledger.
func NewLedger(now time.Duration) *Ledger {
	l := &Ledger{accounts: map[Subject]*ledgerAccount{}, exhausted: map[Subject]share{}}
	for i := range trafficScopes {
		l.offered[i] = sketch.NewWindow(trafficWindow, ledgerTracked, now)
		l.rejected[i] = sketch.NewWindow(trafficWindow, ledgerTracked, now)
	}
	return l
}

// Sync records a gateway's report and returns the totals. The caller adds the counts of its shards.
func (l *Ledger) Sync(now time.Duration, q *nodev1.SyncUsageRequest) *nodev1.SyncUsageResponse {
	if now >= l.nextSweep {
		l.sweep(now)
	}
	r := &nodev1.SyncUsageResponse{Accounts: make([]*nodev1.AccountTotal, len(q.Accounts))}
	for i, report := range q.Accounts {
		s := DecodeSubject(report.Subject)
		if q.Gateway != 0 {
			l.record(now, s, q, report)
		}
		r.Accounts[i] = l.accounts[s].total(now, q.Gateway)
		if report.WantSessions {
			r.Accounts[i].Sessions = new(l.accounts[s].sessionCount())
		}
	}
	for _, s := range slices.SortedFunc(maps.Keys(l.exhausted), compareSubjects) {
		if l.exhausted[s].gateway != q.Gateway {
			r.Exhausted = append(r.Exhausted, s.Encode())
		}
	}
	for _, t := range q.Traffic {
		if i := slices.Index(trafficScopes[:], t.Subject.GetScope()); i >= 0 {
			l.offered[i].Add(now, t.Subject.Name, t.Offered)
			if t.Rejected > 0 {
				l.rejected[i].Add(now, t.Subject.Name, t.Rejected)
			}
		}
	}
	for i, scope := range trafficScopes {
		if q.WantTraffic {
			r.Traffic = append(r.Traffic,
				busiest(scope, l.offered[i].Recent(now), l.rejected[i].Recent(now), ledgerTracked)...)
			r.TrafficWindowMs = uint64(l.offered[i].Covers(now).Milliseconds())
		}
	}
	return r
}

func compareSubjects(a, b Subject) int {
	return cmp.Or(cmp.Compare(a.Scope, b.Scope), cmp.Compare(a.Name, b.Name))
}

func (l *Ledger) record(now time.Duration, s Subject, q *nodev1.SyncUsageRequest, report *nodev1.AccountReport) {
	gateway, since := q.Gateway, now-time.Duration(q.IntervalUs)*time.Microsecond
	latest := share{gateway, report.Offered, now}
	if _, known := l.exhausted[s]; report.Exhausted && (known || len(l.exhausted) < maxExhausted) {
		l.exhausted[s] = latest
	}
	a := l.accounts[s]
	if a == nil {
		if report.Offered == 0 && len(report.Sessions) == 0 || len(l.accounts) >= maxLedgerAccounts {
			return
		}
		a = new(ledgerAccount)
		l.accounts[s] = a
	}
	if a.rate != report.Rate { // a backlog that accrued at another rate is meaningless
		a.rate, a.bucket = report.Rate, Bucket{}
	}
	// The operations were spread over the past interval. Charging them as of now would look like a burst.
	a.bucket.add(since, time.Duration(report.Admitted)*Limits{Rate: a.rate}.Pace().Cost)
	a.shares = append(slices.DeleteFunc(a.shares, func(old share) bool { return old.gateway == gateway }), latest)
	for _, session := range report.Sessions {
		a.sessions.record(now, session, &l.sessions)
	}
}

// sessionCount returns the number of sessions that count. a may be nil.
func (a *ledgerAccount) sessionCount() uint64 {
	if a == nil {
		return 0
	}
	return uint64(len(a.sessions.live.byDigest))
}

// total returns the account's state as seen by one gateway. a may be nil.
func (a *ledgerAccount) total(now time.Duration, gateway uint64) *nodev1.AccountTotal {
	t := new(nodev1.AccountTotal)
	if a == nil {
		return t
	}
	t.BacklogUs = uint64(a.bucket.backlog(now).Microseconds())
	for _, s := range a.shares {
		if s.gateway != gateway {
			t.OtherGateways += min(s.offered, 1)
			t.OtherOffered += s.offered
		}
	}
	return t
}

func (l *Ledger) sweep(now time.Duration) {
	l.nextSweep = now + SyncInterval
	expired := func(s share) bool { return now-s.at >= reportLifetime }
	maps.DeleteFunc(l.exhausted, func(_ Subject, s share) bool { return expired(s) })
	maps.DeleteFunc(l.accounts, func(_ Subject, a *ledgerAccount) bool {
		a.shares = slices.DeleteFunc(a.shares, expired)
		a.sessions.sweep(now, &l.sessions)
		return len(a.shares) == 0 && a.bucket.backlog(now) == 0 && a.sessions.isEmpty()
	})
}
