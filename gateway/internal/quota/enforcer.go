// Package quota limits the resources that one caller can use. Quotas are api.Service middleware, so they apply to gRPC
// and HTTP alike. Enforcer applies the cluster's quotas on clients and prefixes, whose logic is in
// placement/tenancy/quota. The gateway's own capacity needs no quota: package core divides it among the callers.
package quota

import (
	"cmp"
	"encoding/binary"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/mortise-lock/mortise/gateway/api"
	"github.com/mortise-lock/mortise/gateway/core"
	"github.com/mortise-lock/mortise/placement/tenancy/quota"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"github.com/mortise-lock/mortise/shard"
	"github.com/prometheus/client_golang/prometheus"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/protobuf/proto"
)

// A session may send renewalsPerTTL renewals per TTL, and as many at once, without using its client's quota. The SDK
// needs three.
const renewalsPerTTL = 10

// Config configures an Enforcer. All fields but OutOfMemory are required.
type Config struct {
	Tokens core.TokenSigner
	// Conn returns the connection to a node's internal address, without blocking.
	Conn     func(address string) grpc.ClientConnInterface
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

	mu       sync.Mutex
	m        *placementv1.Map
	meter    *quota.Meter
	renewals quota.Buckets[renewalKey]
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

// Wrap returns the middleware that enforces the quotas in front of next, and serves GetUsage.
func (e *Enforcer) Wrap(next api.Service) api.Service { return service{e, next} }

type service struct {
	*Enforcer
	next api.Service
}

// session is the part of a session that quotas depend on.
type session struct {
	client string
	ttl    time.Duration
	key    renewalKey
	// unary is set for a valid token from OpenSession. A stream's token may also appear in unary calls.
	unary bool
}

// metered describes a unary session to the meter.
func (s session) metered() quota.UnarySession {
	digest := binary.LittleEndian.Uint64(s.key.session[:]) // these bytes of the ID are random
	return quota.UnarySession{Client: s.client, Digest: digest, TTL: s.ttl}
}

// renewalKey identifies an allowance of renewals.
type renewalKey struct {
	session shard.SessionID
	// stream is set for a stream. Each begins with a renewal, so each needs its own allowance.
	stream uint64
	// close selects the allowance for closing a unary session, which renewals must not use up.
	close bool
	// name and token are set instead of the other fields for a fast hold.
	name  string
	token uint64
}

// newSession describes a session that the caller asks to open. An invalid request is charged to the caller's address.
func newSession(caller api.Caller, client string, ttlMS *uint64) session {
	if shard.ValidateClient(client) != nil {
		client = ""
	}
	s := session{client: cmp.Or(caller.Identity, client, caller.String()), ttl: lockv1.DefaultTTL}
	if ttlMS != nil {
		s.ttl = millis(*ttlMS)
	}
	return s
}

func millis(ms uint64) time.Duration { return time.Duration(min(ms, 1<<32)) * time.Millisecond }

// sessionOf describes the session of a token. Without a valid token, the client is the caller's identity or address.
func (e *Enforcer) sessionOf(caller api.Caller, token string) session {
	if token != "" {
		if id, err := e.cfg.Tokens.Verify(token); err == nil {
			return session{
				client: cmp.Or(caller.Identity, id.Client), ttl: id.TTL, key: renewalKey{session: id.Session},
				unary: id.Unary,
			}
		}
	}
	return session{client: caller.String()}
}

// lockName returns name, or "" if it is invalid, so that no report retains or displays it.
func lockName(name string) string {
	if shard.ValidateName(name) != nil {
		return ""
	}
	return name
}

// acquire is an AcquireOp or an AcquireRequest.
type acquire interface {
	GetName() string
	GetWaitMs() uint64
	GetMinHoldMs() uint64
}

func acquireRequest(s session, a acquire) quota.Request {
	return quota.Request{Client: s.client, Name: lockName(a.GetName()), TTL: s.ttl, MinHold: millis(a.GetMinHoldMs()),
		Adds: quota.Counts{Holds: 1, Waiters: int64(min(a.GetWaitMs(), 1))}}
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

// admitRenewal admits a renewal at the protocol's rate, and charges any other to the client's quota.
func (e *Enforcer) admitRenewal(s session) *lockv1.Failure {
	e.mu.Lock()
	defer e.mu.Unlock()
	now, pace := e.now(), quota.Pace{Cost: s.ttl / renewalsPerTTL, Burst: renewalsPerTTL}
	if s.ttl > 0 {
		if e.meter.Table().Limits(quota.Subject{Scope: quota.Client, Name: s.client}).Rate == 0 {
			return nil
		}
		if e.renewals.Take(now, s.key, pace) == 0 {
			return nil
		}
	}
	f, _ := e.meter.Admit(now, &quota.Request{Kind: quota.Upkeep, Client: s.client})
	e.meter.Count(s.client, "", f != nil)
	if f != nil && s.ttl > 0 { // a caller that honors the delay must not miss its next regular renewal
		f.Detail.RetryAfterMs = min(f.Detail.RetryAfterMs, uint64(pace.Cost.Milliseconds()))
	}
	return f
}

func (e *Enforcer) adjust(client, name string, change quota.Counts) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.meter.Adjust(client, name, change)
}

// observe passes a unary session to record, which is a method of the meter. It ignores any other session.
func (e *Enforcer) observe(s session, record func(*quota.Meter, time.Duration, quota.UnarySession)) {
	if !s.unary {
		return
	}
	e.mu.Lock()
	defer e.mu.Unlock()
	record(e.meter, e.now(), s.metered())
}

// countUpkeep adds a request that Meter.Admit does not count, such as a failed release, to the traffic reports.
func (e *Enforcer) countUpkeep(client string, overQuota bool) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.meter.Count(client, "", overQuota)
}

// acquireEnded returns the resources that an acquire gives back when it completes.
func acquireEnded(adds quota.Counts, granted bool) quota.Counts {
	if granted {
		adds.Holds = 0
	}
	return quota.Counts{Holds: -adds.Holds, Waiters: -adds.Waiters}
}
