package core

import (
	"github.com/mortise-lock/mortise/gateway/core/internal/timer"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
)

// unaryTable holds the calls of unary sessions that are in progress. Nothing about a session outlives its calls.
type unaryTable struct {
	*env
	renewals *renewals // of streams, which share the measure of load
	sessions sessionCount
	acquires map[acquireKey]*acquireCall

	keepAlives map[CallID]*keepAlive
	batches    map[uint64]*tagBatch // by Renew.number
	lastBatch  uint64
	// resendTimer forwards the tags again after a change of routes. routeVersion is the last version that started it.
	resendTimer  timer.Timer
	routeVersion uint64
}

func (t *unaryTable) init(e *env, r *renewals) {
	*t = unaryTable{env: e, renewals: r, acquires: map[acquireKey]*acquireCall{},
		keepAlives: map[CallID]*keepAlive{}, batches: map[uint64]*tagBatch{}}
	t.resendTimer.Fire = t.resendTags
}

// open handles OpenSession (T1).
func (t *unaryTable) open(cl *call, r *lockv1.OpenSessionRequest) *lockv1.Failure {
	id, f := t.newIdentity(cl.owner, r.Client, r.TtlMs)
	if f == nil {
		f = t.admitter.admitSession(cl.account)
	}
	if f != nil {
		return f
	}
	t.sessions.add(t.now())
	id.Unary = true
	cl.respond(&lockv1.OpenSessionResponse{SessionId: t.cfg.Tokens.Mint(id), TtlMs: millis(id.TTL)}, nil)
	return nil
}

// verifyUnary is like verify, but rejects the token of a stream session.
func (t *unaryTable) verifyUnary(token string) (Identity, *lockv1.Failure) {
	id, f := t.verify(token)
	if f == nil && !id.Unary {
		f = invalid("session_id", "must come from OpenSession; a stream's session acquires and renews on its stream")
	}
	return id, f
}

// sessionCountPeriod is the interval between the renewals of a session with the default TTL.
const sessionCountPeriod = lockv1.DefaultTTL / 3

// sessionCount estimates the number of unary sessions that use this gateway from their opens and renewals. A session
// with a shorter TTL counts several times, as does its load. The zero value is ready to use.
type sessionCount struct {
	period           Time // index of the current one
	current, earlier int
}

func (c *sessionCount) advance(now Time) {
	for range min(now/sessionCountPeriod-c.period, 2) {
		c.current, c.earlier = 0, c.current
	}
	c.period = now / sessionCountPeriod
}

func (c *sessionCount) add(now Time) {
	c.advance(now)
	c.current++
}

func (c *sessionCount) estimate(now Time) int {
	c.advance(now)
	return max(c.current, c.earlier)
}
