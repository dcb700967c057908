package core

import (
	"github.com/mortise-lock/mortise/gateway/core/internal/timer"
	"github.com/mortise-lock/mortise/shard"
)

// A sessionUse records that a session has recently called this gateway. It makes the session count for
// Limits.Sessions, and leads a node's hint to the session's client. No call depends on it (G3).
type sessionUse struct {
	account string
	until   Time
	timer   timer.Timer // runs at or before until
	// newcomer is set from the opening of the session until one of its acquires has been admitted.
	newcomer bool
	// stream is the lasting stream that has carried the session's latest call, or nil. token is from that call.
	stream *stream
	token  string
}

// Sessions returns the number of sessions that count for Limits.Sessions, and that limit.
func (c *Core) Sessions() (counted, limit int) { return len(c.admission.uses), c.cfg.Limits.Sessions }

// use counts a session until one TTL from now. Existing sessions are never rejected, so an account's count stops at its
// share, and use then returns nil. The account's sessions from other gateways would otherwise exclude the new sessions
// of all accounts (G15).
func (a *admission) use(session *Identity, token, account string, st *stream) *sessionUse {
	u, until := a.uses[session.Session], a.now()+min(session.TTL, maxSessionUse)
	if u == nil {
		if !a.byAccount.Take(account, 1) {
			return nil
		}
		id := session.Session
		u = &sessionUse{account: account}
		u.timer.Fire = func() { a.forgetIfUnused(id) }
		a.uses[id] = u
		a.timers.Set(&u.timer, until)
	}
	u.until = until
	if st.lasts() {
		u.token = token
		a.setStream(u, st)
	}
	return u
}

func (a *admission) setStream(u *sessionUse, st *stream) {
	if old := u.stream; old != nil && !old.ended {
		old.sessions--
		a.streaming--
	}
	u.stream = st
	if st != nil {
		st.sessions++
		a.streaming++
	}
}

// detach accounts for the end of a stream. It visits no session, so that a stream's end has a constant cost.
func (a *admission) detach(st *stream) { a.streaming -= st.sessions }

func (a *admission) forgetIfUnused(id shard.SessionID) {
	if u := a.uses[id]; u.until > a.now() {
		a.timers.Set(&u.timer, u.until)
	} else {
		a.forget(id)
	}
}

// forget stops counting a session.
func (a *admission) forget(id shard.SessionID) {
	if u := a.uses[id]; u != nil {
		delete(a.uses, id)
		a.byAccount.Charge(u.account, -1)
		a.timers.Stop(&u.timer)
		a.setStream(u, nil)
	}
}

// hintLoss asks the client of a session to renew.
func (a *admission) hintLoss(id shard.SessionID) {
	u := a.uses[id]
	if u == nil || u.stream == nil || u.stream.ended {
		return
	}
	// A node sends the hints for one session together.
	if frame := u.stream.frame(); len(frame.Renew) == 0 || frame.Renew[len(frame.Renew)-1] != u.token {
		frame.Renew = append(frame.Renew, u.token)
	}
}
