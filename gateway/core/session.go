package core

import (
	"github.com/mortise-lock/mortise/gateway/core/internal/route"
	"github.com/mortise-lock/mortise/gateway/core/internal/timer"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
)

// sessionTable holds the calls of sessions that are in progress. Nothing about a session outlives its calls.
type sessionTable struct {
	*env
	admission *admission
	acquires  map[acquireKey]*acquireCall

	keepAlives map[callID]*keepAlive
	batches    map[uint64]*tagBatch // by Renew.number
	lastBatch  uint64
	// unforwarded has the KeepAlives that wait for forwardTimer. forwardedAt is when others were last forwarded.
	unforwarded  []*keepAlive
	forwardTimer timer.Timer
	forwardedAt  Time
	// resendTimer forwards the tags again after a change of routes. routeVersion is the last version that started it.
	resendTimer  timer.Timer
	routeVersion uint64
}

func (t *sessionTable) init(e *env, a *admission) {
	*t = sessionTable{env: e, admission: a, acquires: map[acquireKey]*acquireCall{},
		keepAlives: map[callID]*keepAlive{}, batches: map[uint64]*tagBatch{}}
	t.forwardTimer.Fire, t.resendTimer.Fire = t.forwardWaiting, t.resendTags
}

// open handles OpenSession (T1).
func (t *sessionTable) open(cl *call, r *lockv1.OpenSessionRequest) *lockv1.Failure {
	id, f := t.newIdentity(cl.reader.owner, r.Client, r.TtlMs)
	if f == nil {
		f = t.admission.admitSession(cl.account, cl.stream)
	}
	if f != nil {
		return f
	}
	token := t.cfg.Tokens.Mint(id)
	if u := t.admission.use(&id, token, cl.account, cl.stream); u != nil {
		u.newcomer = true
	}
	cl.respond(&lockv1.OpenSessionResponse{SessionId: token, TtlMs: millis(id.TTL)}, nil)
	return nil
}

// loaded reports whether the gateway has enough requests or renewals in flight to cause queueing.
func (t *sessionTable) loaded() bool {
	return t.routes.Busy() || len(t.keepAlives) >= route.MinInFlight
}
