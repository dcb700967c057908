package quota

import (
	"time"

	"github.com/mortise-lock/mortise/internal/tenancy/quota"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/shard"
)

// An allowance is a number of calls that pass without using the client's quota, because a lease depends on them.
type allowance struct {
	kind    allowanceKind
	session shard.SessionID
	// name and token identify a fast hold, instead of session.
	name  string
	token uint64
}

type allowanceKind uint8

const (
	renewals allowanceKind = iota // KeepAlives that name no hold
	namings                       // the other KeepAlives
	closes
	extends
)

// callsPerTTL is the size of an allowance per TTL, and also its burst.
var callsPerTTL = [...]uint32{
	// A late renewal, an early one for a stale grant, and one after a hint can each occur nine times per TTL (H5).
	renewals: 30,
	// A migration can affect all holds of a session at once, and an SDK names about a thousand in one call (H6).
	namings: 100,
	closes:  10,
	extends: 10,
}

// beginRenewal admits a call within its allowance, and charges any other to the client's quota. ttl is 0 if the
// session is invalid.
func (e *Enforcer) beginRenewal(client string, key allowance, ttl time.Duration) (Charge, *lockv1.Failure) {
	e.mu.Lock()
	defer e.mu.Unlock()
	n := callsPerTTL[key.kind]
	now, pace := e.now(), quota.Pace{Cost: ttl / time.Duration(n), Burst: n}
	if ttl > 0 {
		unlimited := e.meter.Table().Limits(quota.Subject{Scope: quota.Client, Name: client}).Rate == 0
		if unlimited || e.allowances.Take(now, key, pace) == 0 {
			return Charge{}, nil
		}
	}
	f, _ := e.meter.Admit(now, &quota.Request{Kind: quota.Upkeep, Client: client})
	e.meter.Count(client, "", f != nil)
	if f != nil && ttl > 0 { // a caller that honors the delay must not miss its next regular renewal
		f.Detail.RetryAfterMs = min(f.Detail.RetryAfterMs, uint64(pace.Cost.Milliseconds()))
	}
	return Charge{reported: true}, f
}
