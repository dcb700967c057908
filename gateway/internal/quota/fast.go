package quota

import (
	"cmp"

	"github.com/mortise-lock/mortise/placement/tenancy/quota"
	"github.com/mortise-lock/mortise/proto/fast"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
)

// admitFast applies the rates and the maximum TTL to an operation of the fast tier. Shards do not count fast holds, and
// the gateway cannot tell whether one is live. Releases therefore always pass, and extends at the protocol's rate.
func (e *Enforcer) admitFast(client string, op *lockv1.FastOp) *lockv1.Failure {
	r := quota.Request{Client: client, Name: lockName(op.GetName())}
	ttl := max(cmp.Or(millis(op.GetTtlMs()), fast.DefaultTTL), fast.MinTTL)
	switch op.GetVerb() {
	case fast.Release:
		return nil
	case fast.Extend:
		// The SDK extends a hold every third of its TTL or of the session's, whichever is shorter.
		key := renewalKey{name: r.Name, token: op.GetToken()}
		return e.admitRenewal(session{client: client, ttl: min(ttl, lockv1.MinTTL), key: key})
	case fast.Acquire:
		r.TTL = ttl
	default:
		r.Kind = quota.Read
	}
	f, _ := e.admit(&r)
	return f
}
