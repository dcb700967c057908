package core

import (
	"fmt"
	"time"

	"github.com/mortise-lock/mortise/gateway/core/internal/timer"
	"github.com/mortise-lock/mortise/internal/tenancy/share"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/shard"
)

// maxRetrySpread spreads the retries of rejected sessions. A rejection costs as much as several renewals, and a fleet
// can have many times more clients than the limit.
const maxRetrySpread = 30 * time.Second

// sessionUses counts the sessions that use the gateway. Renewals cannot be shed, so a cluster can avoid their load only
// by rejecting a session before the session holds any lock.
type sessionUses struct {
	*env
	byID      map[shard.SessionID]*sessionUse
	byAccount share.Pool[string]
}

func (a *sessionUses) init(e *env) {
	*a = sessionUses{env: e, byID: map[shard.SessionID]*sessionUse{}}
	a.byAccount.Capacity = int64(e.cfg.Limits.Sessions)
}

// admit returns the rejection of an account's new session, or nil.
func (a *sessionUses) admit(account string) *lockv1.Failure {
	limit := a.cfg.Limits.Sessions
	free := int64(limit - len(a.byID))
	if share.Admits(a.byAccount.UsedBy(account), 1, free) {
		return nil
	}
	cause := fmt.Sprintf("this gateway's limit of %d sessions is reached", limit)
	if free > 0 {
		cause = fmt.Sprintf("%q has its share of this gateway's limit of %d sessions", account, limit)
	}
	return overloaded(cause, time.Millisecond+time.Duration(a.cfg.Random()%uint64(maxRetrySpread)))
}

// A sessionUse records that a session has recently called this gateway. It makes the session count for
// Limits.Sessions, and leads a node's hint to the session's client. No call depends on it (G3).
type sessionUse struct {
	account string
	until   Time
	timer   timer.Timer // runs at or before until
	// stream is the lasting stream that has carried the session's latest call, or nil. token is from that call.
	stream *stream
	token  string
}

// Sessions returns the number of sessions that count for Limits.Sessions, and that limit.
func (c *Core) Sessions() (counted, limit int) { return len(c.uses.byID), c.cfg.Limits.Sessions }

// use counts a session until one TTL from now. Existing sessions are never rejected, so an account's count stops at its
// share. The account's sessions from other gateways would otherwise exclude the new sessions of all accounts (G15).
func (a *sessionUses) use(session *Identity, token, account string, st *stream) {
	u, until := a.byID[session.Session], a.now()+min(session.TTL, maxSessionUse)
	if u == nil {
		if !a.byAccount.Take(account, 1) {
			return
		}
		id := session.Session
		u = &sessionUse{account: account}
		u.timer.Fire = func() { a.forgetIfUnused(id) }
		a.byID[id] = u
		a.timers.Set(&u.timer, until)
	}
	u.until = until
	if st.lasts() {
		u.token, u.stream = token, st
	}
}

func (a *sessionUses) forgetIfUnused(id shard.SessionID) {
	if u := a.byID[id]; u.until > a.now() {
		a.timers.Set(&u.timer, u.until)
	} else {
		a.forget(id)
	}
}

// forget stops counting a session.
func (a *sessionUses) forget(id shard.SessionID) {
	if u := a.byID[id]; u != nil {
		delete(a.byID, id)
		a.byAccount.Charge(u.account, -1)
		a.timers.Stop(&u.timer)
	}
}

// hintLoss asks the client of a session to renew.
func (a *sessionUses) hintLoss(id shard.SessionID) {
	u := a.byID[id]
	if u == nil || u.stream == nil || u.stream.ended {
		return
	}
	// A node sends the hints for one session together.
	if frame := u.stream.frame(); len(frame.Renew) == 0 || frame.Renew[len(frame.Renew)-1] != u.token {
		frame.Renew = append(frame.Renew, u.token)
	}
}
