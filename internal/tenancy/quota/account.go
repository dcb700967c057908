package quota

import (
	"slices"
	"time"

	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
)

// Counts is an amount, or a change, of the resources that shards store. Holds include waits.
type Counts struct{ Holds, Waiters int64 }

func (c Counts) plus(d Counts) Counts {
	return Counts{c.Holds + d.Holds, c.Waiters + d.Waiters}
}

// account is a gateway's estimate of the cluster-wide usage of one client or prefix.
type account struct {
	subject Subject
	limits  Limits
	used    bool // since the last report

	// bucket follows the ledgers' bucket. Between syncs, each local operation is charged weight times, on the
	// assumption that the other gateways admit their share too.
	bucket Bucket
	weight float64
	// offered and admitted count the operations since the last report.
	offered, admitted uint64
	// upkeep limits the requests of that kind, so that they never use up the rate of acquires.
	upkeep Bucket
	// reads limits the reads at this gateway, so that a client whose acquires are rejected can still see its locks.
	reads Bucket

	sessions meterSessions
	reserved int64 // sessions that are being opened
	// counted is the shards' total at the last sync. reported is this gateway's change until the report of a sync that
	// has not succeeded yet, and recent is the change since then.
	counted, reported, recent Counts
	// If incomplete is set, all syncs since incompleteSince may have lacked the counts of some shards.
	incomplete      bool
	incompleteSince time.Duration
}

// maxIncomplete bounds the time for which syncs cannot lower the counts, because holds also end by expiry or at other
// gateways.
const maxIncomplete = time.Minute

func (a *account) charge(now time.Duration, b *Bucket) {
	b.add(now, time.Duration(float64(a.limits.Pace().Cost)*a.weight))
}

// minReadRate allows for a few open pages of the console, whatever the rate of the quota.
const minReadRate = 20

func (a *account) readLimits() Limits {
	l := a.limits
	if l.Rate > 0 {
		l.Rate, l.Burst = max(l.Rate, minReadRate), max(l.Burst, minReadRate)
	}
	return l
}

// estimate returns the current counts. A client can fake releases, so local changes cannot bring an excess back under
// the limit before the shards confirm it.
func (a *account) estimate() Counts {
	c := a.counted.plus(a.reported).plus(a.recent)
	if a.counted.Holds > int64(a.limits.Holds) {
		c.Holds = max(c.Holds, a.counted.Holds)
	}
	return c
}

func (a *account) sessionCount() int64 { return a.sessions.count() + a.reserved }

// reached returns the counted resource of which r cannot get one more, or "".
func (a *account) reached(r *Request) Resource {
	l, c := &a.limits, a.estimate()
	switch {
	case r.Kind == Open && l.Sessions > 0 && a.sessionCount() >= int64(l.Sessions):
		return Sessions
	case r.Adds.Holds > 0 && l.Holds > 0 && c.Holds >= int64(l.Holds):
		return Holds
	case r.Adds.Waiters > 0 && l.Waiters > 0 && c.Waiters >= int64(l.Waiters):
		return Waiters
	}
	return ""
}

// check returns the rejection of r, or nil. It charges nothing.
func (a *account) check(now time.Duration, r *Request) *lockv1.Failure {
	b, limits := &a.bucket, a.limits
	a.used = true
	switch r.Kind {
	case Upkeep:
		b = &a.upkeep
	case Read:
		b, limits = &a.reads, a.readLimits()
	default:
		a.offered++
	}
	if f := CheckDurations(a.subject, a.limits, r.TTL, r.MinHold); f != nil {
		return f
	}
	if resource := a.reached(r); resource != "" {
		return Full(a.subject, a.limits, resource, r.Name)
	}
	if retryAfter := b.check(now, limits.Pace()); retryAfter > 0 {
		return Exceeded(a.subject, limits, Rate, retryAfter)
	}
	return nil
}

func (a *account) admit(now time.Duration, r *Request) {
	a.recent = a.recent.plus(r.Adds)
	switch r.Kind {
	case Upkeep:
		a.charge(now, &a.upkeep)
	case Read:
		a.reads.add(now, a.readLimits().Pace().Cost)
	default:
		a.charge(now, &a.bucket)
		a.admitted++
	}
}

// needsSync reports whether the ledgers or the shards have state that concerns the account, or should get some.
func (a *account) needsSync(now time.Duration) bool {
	c := a.estimate()
	return a.used || a.bucket.backlog(now) > 0 || a.limits.countsLocks() && c.Holds > 0 ||
		a.limits.Sessions > 0 && (a.sessionCount() > 0 || len(a.sessions.seen.byDigest) > 0)
}

// report returns the activity since the previous call, with at most maxSessions sessions.
func (a *account) report(now time.Duration, maxSessions int) *nodev1.AccountReport {
	r := &nodev1.AccountReport{
		Subject: a.subject.Encode(), Rate: a.limits.Rate, Offered: a.offered, Admitted: a.admitted,
		WantCounts: a.limits.countsLocks(), WantSessions: a.limits.Sessions > 0,
		Sessions: a.sessions.report(now, maxSessions),
		Exhausted: a.bucket.wait(now, a.limits.Pace()) > 0 ||
			a.reached(&Request{Kind: Open, Adds: Counts{Holds: 1, Waiters: 1}}) != "",
	}
	a.used, a.offered, a.admitted = false, 0, 0
	a.reported, a.recent = a.reported.plus(a.recent), Counts{}
	return r
}

// sync applies the nodes' combined response to a report. complete is as in Meter.Sync.
func (a *account) sync(reportedAt time.Duration, report *nodev1.AccountReport, t *nodev1.AccountTotal, complete bool) {
	// A gateway with most of the traffic may use most of the rate, and every gateway at least an equal share.
	a.weight = min(float64(t.OtherGateways+1), 1+float64(t.OtherOffered)/float64(max(report.Offered, 1)))
	if report.Rate == a.limits.Rate {
		a.bucket.emptyAt = reportedAt + time.Duration(t.BacklogUs)*time.Microsecond +
			time.Duration(float64(a.limits.Pace().Cost)*a.weight*float64(a.admitted))
	}
	last := a.counted.plus(a.reported)
	a.counted, a.reported = countsOf(t), Counts{}
	if complete || !a.incomplete {
		a.incompleteSince = reportedAt
	}
	a.incomplete = !complete
	if !complete && reportedAt-a.incompleteSince < maxIncomplete {
		a.counted = Counts{max(a.counted.Holds, last.Holds), max(a.counted.Waiters, last.Waiters)}
	}
	if t.Sessions != nil {
		a.sessions.sync(reportedAt, report.Sessions, t.GetSessions())
	}
}

func countsOf(t *nodev1.AccountTotal) Counts {
	return Counts{int64(t.Holds + t.Waits), int64(t.Waits)}
}

// combine merges the nodes' responses on account i. The ledgers are redundant, whereas the nodes' counts are disjoint.
func combine(responses []*nodev1.SyncUsageResponse, i int) *nodev1.AccountTotal {
	sum := new(nodev1.AccountTotal)
	var sessions []uint64
	for _, r := range responses {
		if i >= len(r.Accounts) {
			continue
		}
		t := r.Accounts[i]
		sum.BacklogUs = max(sum.BacklogUs, t.BacklogUs)
		sum.OtherGateways = max(sum.OtherGateways, t.OtherGateways)
		sum.OtherOffered = max(sum.OtherOffered, t.OtherOffered)
		sum.Holds += t.Holds
		sum.Waits += t.Waits
		if t.Sessions != nil {
			sessions = append(sessions, t.GetSessions())
		}
	}
	if len(sessions) > 0 {
		// A ledger counts too few sessions after a restart, and too many after it has missed a close.
		slices.Sort(sessions)
		sum.Sessions = &sessions[(len(sessions)-1)/2]
	}
	return sum
}
