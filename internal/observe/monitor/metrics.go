package monitor

import (
	"time"

	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	"github.com/mortise-lock/mortise/internal/tenancy/quota"
	"github.com/mortise-lock/mortise/proto/reason"
	"github.com/mortise-lock/mortise/shard"
	"github.com/prometheus/client_golang/prometheus"
	"google.golang.org/grpc/codes"
)

// Tier is the tier of an acquire.
type Tier int

// The tiers.
const (
	Strict Tier = iota
	Fast
)

// Result is the outcome of an acquire.
type Result int

// The results. Busy includes a wait that timed out.
const (
	Granted Result = iota
	Busy
	Cancelled
	Rejected
	Failed
)

// The causes of a rejection.
const (
	overQuota = iota
	noCapacity
	denied
	invalid
)

// The reasons for a loss.
const (
	expired = iota
	forced
	revoked
	dropped
)

// These are the label values of the constants above.
var (
	tiers       = [...]string{"strict", "fast"}
	results     = [...]string{"granted", "busy", "cancelled", "rejected", "failed"}
	causes      = [...]string{"quota", "capacity", "denied", "invalid"}
	lossReasons = [...]string{"expired", "forced", "revoked", "dropped"}
)

type teamMetrics struct {
	registry                     *prometheus.Registry
	acquires, rejections, losses *prometheus.CounterVec
	holds, waiters               *prometheus.GaugeVec
	waitSeconds                  *prometheus.HistogramVec
}

// team has the series of one subject.
type team struct {
	quota.Subject
	acquires       [len(tiers)][len(results)]prometheus.Counter
	rejections     [len(causes)]prometheus.Counter
	losses         [len(lossReasons)]prometheus.Counter
	holds, waiters prometheus.Gauge
	waitSeconds    prometheus.Observer
	lines          lineBudget
}

func newTeamMetrics(hasShards bool) teamMetrics {
	const prefix = "mortise_team_"
	labels := func(more ...string) []string { return append([]string{"scope", "subject"}, more...) }
	counter := func(name, help string, more ...string) *prometheus.CounterVec {
		return prometheus.NewCounterVec(prometheus.CounterOpts{Name: prefix + name, Help: help}, labels(more...))
	}
	gauge := func(name, help string) *prometheus.GaugeVec {
		return prometheus.NewGaugeVec(prometheus.GaugeOpts{Name: prefix + name, Help: help}, labels())
	}
	reg := prometheus.NewRegistry()
	v := teamMetrics{
		registry:   reg,
		acquires:   counter("acquires_total", "Acquires that this gateway completed.", "tier", "result"),
		rejections: counter("rejections_total", "Rejected requests of any kind, at this gateway.", "cause"),
		losses:     counter("losses_total", "Holds that ended without a release.", "loss"),
		holds:      gauge("holds", "Strict holds in the shards that this node leads."),
		waiters:    gauge("waiters", "Queued acquires in the shards that this node leads."),
		waitSeconds: prometheus.NewHistogramVec(prometheus.HistogramOpts{
			Name: prefix + "wait_seconds", Help: "Time that acquires spent in the queue of a lock, granted or not.",
			Buckets: []float64{0.01, 0.1, 0.3, 1, 3, 10, 60, 600},
		}, labels()),
	}
	reg.MustRegister(v.acquires, v.rejections, v.losses)
	if hasShards {
		reg.MustRegister(v.holds, v.waiters, v.waitSeconds)
	}
	return v
}

func (v teamMetrics) add(s quota.Subject) *team {
	scope := quota.ScopeName(s.Scope)
	t := &team{
		Subject: s, holds: v.holds.WithLabelValues(scope, s.Name), waiters: v.waiters.WithLabelValues(scope, s.Name),
		waitSeconds: v.waitSeconds.WithLabelValues(scope, s.Name),
	}
	for i, tier := range tiers {
		for j, result := range results {
			t.acquires[i][j] = v.acquires.WithLabelValues(scope, s.Name, tier, result)
		}
	}
	for i, cause := range causes {
		t.rejections[i] = v.rejections.WithLabelValues(scope, s.Name, cause)
	}
	for i, loss := range lossReasons {
		t.losses[i] = v.losses.WithLabelValues(scope, s.Name, loss)
	}
	return t
}

// remove deletes each series by its labels. DeletePartialMatch would scan the series of all teams, while the caller
// holds up a worker.
func (v teamMetrics) remove(s quota.Subject) {
	scope := quota.ScopeName(s.Scope)
	v.holds.DeleteLabelValues(scope, s.Name)
	v.waiters.DeleteLabelValues(scope, s.Name)
	v.waitSeconds.DeleteLabelValues(scope, s.Name)
	for _, tier := range tiers {
		for _, result := range results {
			v.acquires.DeleteLabelValues(scope, s.Name, tier, result)
		}
	}
	for _, cause := range causes {
		v.rejections.DeleteLabelValues(scope, s.Name, cause)
	}
	for _, loss := range lossReasons {
		v.losses.DeleteLabelValues(scope, s.Name, loss)
	}
}

// Request describes a client's request.
type Request struct {
	// Client is the caller's identity, or without one its client name.
	Client string
	// Lock is empty if the request names none.
	Lock string
	// Acquire is set for an acquire, which has a Tier.
	Acquire bool
	Tier    Tier
}

// Completed counts the result of an acquire.
func (m *Monitor) Completed(r Request, result Result) {
	x := m.teams.Load()
	for t := range x.withPrefixes(x.client(r.Client), r.Lock) {
		t.acquires[r.Tier][result].Inc()
	}
}

// Failed counts a request that ended with an error, whose reason is from package reason. A request that is denied or
// invalid does not count for a prefix, which may be another team's.
func (m *Monitor) Failed(r Request, code codes.Code, why string) {
	result, cause := Rejected, noCapacity
	switch {
	case why == reason.QuotaExceeded:
		cause = overQuota
	case code == codes.ResourceExhausted:
	case code == codes.PermissionDenied:
		cause, r.Lock = denied, ""
	case code == codes.InvalidArgument || why == reason.StrictOnly:
		cause, r.Lock = invalid, ""
	case code == codes.Canceled || why == reason.Cancelled:
		result = Cancelled
	default:
		result = Failed
	}
	if r.Acquire {
		m.Completed(r, result)
	}
	if x := m.teams.Load(); result == Rejected {
		for t := range x.withPrefixes(x.client(r.Client), r.Lock) {
			t.rejections[cause].Inc()
		}
	}
}

// Waited records the time that an acquire spent in the queue of a lock. Only the lock's leader may call it.
func (m *Monitor) Waited(a shard.Account, lock string, d time.Duration) {
	x := m.teams.Load()
	for t := range x.withPrefixes(x.account(a), lock) {
		t.waitSeconds.Observe(d.Seconds())
	}
}

// CountLocks updates the holds and waiters of all teams. count must add those of each account to the total with the
// same index, and return the sums over all clients.
func (m *Monitor) CountLocks(count func([]*nodev1.AccountReport, []*nodev1.AccountTotal) (holds, waits uint64)) {
	x := m.teams.Load()
	var teams []*team
	var accounts []*nodev1.AccountReport
	var totals []*nodev1.AccountTotal
	for s, t := range x.bySubject {
		if t != x.other {
			teams, totals = append(teams, t), append(totals, new(nodev1.AccountTotal))
			accounts = append(accounts, &nodev1.AccountReport{Subject: s.Encode(), WantCounts: true})
		}
	}
	holds, waits := count(accounts, totals)
	x.all.holds.Set(float64(holds))
	x.all.waiters.Set(float64(waits))
	for i, t := range teams {
		t.holds.Set(float64(totals[i].Holds))
		t.waiters.Set(float64(totals[i].Waits))
		if t.Scope == quota.Client {
			holds, waits = holds-min(holds, totals[i].Holds), waits-min(waits, totals[i].Waits)
		}
	}
	x.other.holds.Set(float64(holds))
	x.other.waiters.Set(float64(waits))
}
