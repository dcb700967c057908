package quota

import (
	"cmp"

	"github.com/mortise-lock/mortise/gateway/core"
	"github.com/mortise-lock/mortise/internal/tenancy/quota"
	"github.com/mortise-lock/mortise/proto/fast"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"google.golang.org/protobuf/proto"
)

// Charge is what the end of a call depends on. The zero value describes upkeep that changes no count.
type Charge struct {
	// reported is set if the call needs no entry in the traffic reports when it fails, usually because it has one.
	reported bool
	// name is set if a quota limits the holds or waiters of the call's lock or client.
	name string
	// adds are the resources that an acquire has taken.
	adds                    quota.Counts
	opens, releases, closes bool
	// reserves is set for an acquire that makes or claims a reservation. Its grant counts one more hold than it has
	// taken, because the reservation remains when the release subtracts one.
	reserves bool
}

// Begin charges a call of LockService to a client, and returns its rejection or nil. id is the call's session, or nil.
// The caller must pass the call's outcome to End in either case.
func (e *Enforcer) Begin(client string, id *core.Identity, req proto.Message) (Charge, *lockv1.Failure) {
	s := sessionOf(client, id)
	switch r := req.(type) {
	case *lockv1.OpenSessionRequest:
		f := e.reserveSession(client, r)
		return Charge{reported: true, opens: f == nil}, f
	case *lockv1.AcquireRequest:
		if r.Tier == lockv1.Tier_TIER_FAST {
			return e.beginFast(s.client, fast.Op{Verb: fast.Acquire, Name: r.Name, TTL: millis(r.GetTtlMs())})
		}
		return e.beginAcquire(s, r)
	case *lockv1.ReleaseRequest:
		if r.Tier == lockv1.Tier_TIER_FAST {
			return Charge{}, nil
		}
		upkeep := quota.Request{Kind: quota.Upkeep, Client: s.client, Name: lockName(r.Name)}
		f, counted := e.admit(&upkeep)
		if counted {
			return Charge{name: upkeep.Name, releases: true}, f
		}
		return Charge{}, f
	case *lockv1.CancelRequest:
		f, _ := e.admit(&quota.Request{Kind: quota.Upkeep, Client: s.client, Name: lockName(r.Name)})
		return Charge{}, f
	case *lockv1.SetMinHoldRequest:
		f, _ := e.admit(&quota.Request{Kind: quota.Upkeep, Client: s.client, Name: lockName(r.Name),
			MinHold: millis(r.MinHoldMs)})
		return Charge{}, f
	case *lockv1.TakeOverRequest: // it adds no lock, so only its duration is limited
		f, _ := e.admit(&quota.Request{Kind: quota.Upkeep, Client: s.client, Name: lockName(r.Name),
			MinHold: millis(r.MinHoldMs)})
		return Charge{}, f
	case *lockv1.ExtendRequest:
		op := fast.Op{Verb: fast.Extend, Name: r.Name, Token: r.Token, TTL: millis(r.GetTtlMs())}
		return e.beginFast(s.client, op)
	case *lockv1.KeepAliveRequest:
		key := allowance{kind: renewals, session: s.id}
		if len(r.Holds) > 0 {
			key.kind = namings
		}
		return e.beginRenewal(s.client, key, s.ttl)
	case *lockv1.CloseSessionRequest:
		p, f := e.beginRenewal(s.client, allowance{kind: closes, session: s.id}, s.ttl)
		p.closes = true
		return p, f
	case *lockv1.ForceReleaseRequest, *lockv1.RevokeSessionRequest: // the remedies for a client that is over quota
	case *lockv1.SetLimitRequest: // limited like all audited calls
	case *lockv1.ListStrictOnlyRequest: // served from the gateway's map
	default:
		read := quota.Request{Kind: quota.Read, Client: s.client}
		if named, ok := r.(interface{ GetName() string }); ok {
			read.Name = lockName(named.GetName())
		}
		f, _ := e.admit(&read)
		return Charge{reported: true}, f
	}
	return Charge{reported: true}, nil
}

func (e *Enforcer) beginAcquire(s session, a *lockv1.AcquireRequest) (Charge, *lockv1.Failure) {
	r := quota.Request{Client: s.client, Name: lockName(a.Name), TTL: s.ttl,
		MinHold: millis(a.GetOptions().GetMinHoldMs()),
		Adds:    quota.Counts{Holds: 1, Waiters: int64(min(a.GetWaitMs(), 1))}}
	// An acquire below its own watermark is the repeated poll of a wait, or else stale (T2). Like a confirmation,
	// it starts nothing new.
	if a.Seq != 0 && a.Seq < a.FirstIncompleteSeq || a.Token != nil {
		r.Kind = quota.Upkeep
	}
	keyed := a.GetOptions().GetReservationKey() != 0
	if a.Token != nil || keyed && a.Options.Claim != 0 { // the hold or the reservation is counted already
		r.Adds = quota.Counts{}
	}
	p := Charge{reported: r.Kind != quota.Upkeep}
	f, counted := e.admit(&r)
	if counted && f == nil {
		p.name, p.adds, p.reserves = r.Name, r.Adds, keyed && a.Token == nil
	}
	return p, f
}

// beginFast applies the rates and the maximum TTL to an operation of the fast tier. Shards do not count fast holds, and
// the gateway cannot tell whether one is live. Releases therefore always pass, and extends at the protocol's rate.
func (e *Enforcer) beginFast(client string, op fast.Op) (Charge, *lockv1.Failure) {
	r := quota.Request{Client: client, Name: lockName(op.Name)}
	ttl := max(cmp.Or(op.TTL, fast.DefaultTTL), fast.MinTTL)
	if op.Verb == fast.Extend {
		// The SDK extends a hold every third of its TTL or of the session's, whichever is shorter.
		return e.beginRenewal(client, allowance{kind: extends, name: r.Name, token: op.Token}, min(ttl, lockv1.MinTTL))
	}
	r.TTL = ttl
	f, _ := e.admit(&r)
	return Charge{reported: true}, f
}

// MayConcernHold reports whether a request can refer to an existing hold or wait of the strict tier. Only the lock's
// leader can tell, so the rejection of such a request must be passed on as core.Call.OverQuota.
func MayConcernHold(req proto.Message) bool {
	switch r := req.(type) {
	case *lockv1.AcquireRequest:
		return r.Tier != lockv1.Tier_TIER_FAST && (r.RequestId != "" || r.Seq != 0)
	case *lockv1.ReleaseRequest, *lockv1.CancelRequest:
		return true
	}
	return false
}

// End records the final outcome of a call, which is f or else resp. client and id are as in Begin.
func (e *Enforcer) End(client string, id *core.Identity, p Charge, resp proto.Message, f *lockv1.Failure) {
	s := sessionOf(client, id)
	e.countRejection(f)
	if !p.reported && f != nil { // it passed on the assumption that its hold is live
		e.countTraffic(s.client, reason.Of(f) == reason.QuotaExceeded)
	}
	switch {
	case p.adds != quota.Counts{} || p.reserves:
		// A poll returns its resources even if it is still queued, because the next one takes them again.
		change := quota.Counts{Holds: -p.adds.Holds, Waiters: -p.adds.Waiters}
		if result, _ := resp.(*lockv1.AcquireResponse); result.GetGranted() {
			change.Holds = 0
			if p.reserves {
				change.Holds = 1
			}
		}
		e.adjust(s.client, p.name, change)
	case p.opens:
		opened, _ := resp.(*lockv1.OpenSessionResponse)
		e.endReservation(client, opened)
	case p.releases && f == nil:
		e.adjust(s.client, p.name, quota.Counts{Holds: -1})
	case p.closes && f == nil:
		e.observe(s, (*quota.Meter).SessionClosed)
	}
}
