// Package quota applies the cluster's quotas on clients and prefixes to the calls of one gateway. The logic of the
// quotas is in internal/tenancy/quota. The gateway's own capacity needs no quota: package core divides that capacity
// among the callers.
package quota

import (
	"math/rand/v2"
	"sync"
	"time"

	"github.com/mortise-lock/mortise/gateway/core"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/internal/tenancy/quota"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"github.com/mortise-lock/mortise/shard"
	"github.com/prometheus/client_golang/prometheus"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/protobuf/proto"
)

// Config configures an Enforcer. All fields but OutOfMemory are required.
type Config struct {
	Tokens core.TokenSigner
	// Conn returns the connection to a node's internal listener, without blocking.
	Conn     func(*placementv1.Node) grpc.ClientConnInterface
	Registry prometheus.Registerer
	// OutOfMemory reports whether to reject all new acquires of the strict tier, whose waits take the gateway's memory.
	OutOfMemory func() bool
}

// Enforcer enforces the quotas of clients and prefixes at one gateway. It is safe for concurrent use.
type Enforcer struct {
	cfg        Config
	start      time.Time
	rejections *prometheus.CounterVec
	syncErrors prometheus.Counter

	mu         sync.Mutex
	m          *placementv1.Map
	meter      *quota.Meter
	allowances quota.Buckets[allowance]
	silence    silence
}

// NewEnforcer returns an Enforcer without quotas. The caller must pass it each new map and call Run.
func NewEnforcer(cfg Config) *Enforcer {
	e := &Enforcer{
		cfg: cfg, start: time.Now(), meter: quota.NewMeter(rand.Uint64() | 1),
		rejections: prometheus.NewCounterVec(prometheus.CounterOpts{Name: "mortise_gateway_quota_rejected_total",
			Help: "Requests rejected by a quota, by the name of the limit."}, []string{"limit"}),
		syncErrors: prometheus.NewCounter(prometheus.CounterOpts{Name: "mortise_gateway_quota_sync_failures_total",
			Help: "Usage reports to which no node responded."}),
	}
	e.rejections.WithLabelValues("client_rate") // an empty vector is not exported
	cfg.Registry.MustRegister(e.rejections, e.syncErrors, prometheus.NewGaugeFunc(prometheus.GaugeOpts{
		Name: "mortise_gateway_quota_accounts", Help: "Active clients and prefixes that have a quota.",
	}, func() float64 {
		e.mu.Lock()
		defer e.mu.Unlock()
		return float64(e.meter.Accounts())
	}))
	return e
}

func (e *Enforcer) now() time.Duration { return time.Since(e.start) }

// SetMap applies the quotas and the nodes of a new placement map. Calls must not overlap.
func (e *Enforcer) SetMap(m *placementv1.Map) {
	e.mu.Lock()
	old := e.m
	e.m = m
	e.mu.Unlock()
	if quotas := m.GetSettings().GetQuotas(); !proto.Equal(quotas, old.GetSettings().GetQuotas()) {
		table := quota.NewTable(quotas)
		e.mu.Lock()
		defer e.mu.Unlock()
		e.meter.SetTable(table)
	}
}

func millis(ms uint64) time.Duration { return time.Duration(min(ms, 1<<32)) * time.Millisecond }

// lockName returns name, or "" if it is invalid, so that no report retains or displays it.
func lockName(name string) string {
	if shard.ValidateName(name) != nil {
		return ""
	}
	return name
}

func (e *Enforcer) admit(r *quota.Request) (rejection *lockv1.Failure, counted bool) {
	if r.Adds.Holds > 0 && e.cfg.OutOfMemory != nil && e.cfg.OutOfMemory() {
		return &lockv1.Failure{
			Code:    int32(codes.ResourceExhausted),
			Message: "this gateway is nearly out of memory; new locks are rejected until memory is freed",
			Detail:  &lockv1.ErrorDetail{Reason: reason.MemoryLow, RetryAfterMs: 1000},
		}, false
	}
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.meter.Admit(e.now(), r)
}

func (e *Enforcer) adjust(client, name string, change quota.Counts) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.meter.Adjust(client, name, change)
}

// countTraffic adds a request that Meter.Admit does not count, such as a failed release, to the traffic reports.
func (e *Enforcer) countTraffic(client string, overQuota bool) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.meter.Count(client, "", overQuota)
}

func (e *Enforcer) countRejection(f *lockv1.Failure) {
	if d := f.GetDetail(); d.GetReason() == reason.QuotaExceeded && d.LimitName != "" {
		e.rejections.WithLabelValues(d.LimitName).Inc()
	}
}
