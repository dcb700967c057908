package core

import (
	"github.com/mortise-lock/mortise/gateway/core/internal/route"
	"github.com/mortise-lock/mortise/gateway/core/internal/timer"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
)

// sessionTable holds the calls of sessions that are in progress. Nothing about a session outlives its calls.
type sessionTable struct {
	*env
	unary    sessionCount
	acquires map[acquireKey]*acquireCall

	keepAlives map[CallID]*keepAlive
	batches    map[uint64]*tagBatch // by Renew.number
	lastBatch  uint64
	// resendTimer forwards the tags again after a change of routes. routeVersion is the last version that started it.
	resendTimer  timer.Timer
	routeVersion uint64
}

func (t *sessionTable) init(e *env) {
	*t = sessionTable{env: e, acquires: map[acquireKey]*acquireCall{},
		keepAlives: map[CallID]*keepAlive{}, batches: map[uint64]*tagBatch{}}
	t.resendTimer.Fire = t.resendTags
}

// open handles OpenSession (T1).
func (t *sessionTable) open(cl *call, r *lockv1.OpenSessionRequest) *lockv1.Failure {
	id, f := t.newIdentity(cl.owner, r.Client, r.TtlMs)
	if f == nil {
		f = t.admitter.admitSession(cl.account, 0)
	}
	if f != nil {
		return f
	}
	t.unary.add(t.now())
	cl.respond(&lockv1.OpenSessionResponse{SessionId: t.cfg.Tokens.Mint(id), TtlMs: millis(id.TTL)}, nil)
	return nil
}

// loaded reports whether the gateway has enough requests or renewals in flight to cause queueing.
func (t *sessionTable) loaded() bool {
	return t.routes.Busy() || len(t.keepAlives) >= route.MinInFlight
}

// sessionCountPeriod is the interval between the renewals of a session with the default TTL.
const sessionCountPeriod = lockv1.DefaultTTL / 3

// sessionCount estimates the number of sessions that use unary calls from their opens and renewals. A session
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
