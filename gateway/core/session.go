package core

import (
	"github.com/mortise-lock/mortise/gateway/core/internal/timer"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
)

// sessionTable holds the calls of sessions that are in progress. Nothing about a session outlives its calls.
type sessionTable struct {
	*env
	uses     *sessionUses
	acquires map[acquireKey]*acquireCall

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

func (t *sessionTable) init(e *env, uses *sessionUses) {
	*t = sessionTable{env: e, uses: uses, acquires: map[acquireKey]*acquireCall{},
		keepAlives: map[callID]*keepAlive{}, batches: map[uint64]*tagBatch{}}
	t.forwardTimer.Fire, t.resendTimer.Fire = t.forwardWaiting, t.resendTags
}

// open handles OpenSession (T1).
func (t *sessionTable) open(cl *call, r *lockv1.OpenSessionRequest) *lockv1.Failure {
	id, f := t.newIdentity(cl.reader.owner, r.Client, r.TtlMs)
	if f == nil {
		f = t.uses.admit(cl.account)
	}
	if f != nil {
		return f
	}
	token := t.cfg.Tokens.Mint(id)
	t.uses.use(&id, token, cl.account, cl.stream)
	cl.respond(&lockv1.OpenSessionResponse{SessionId: token, TtlMs: millis(id.TTL)}, nil)
	return nil
}
