package quota

import (
	"encoding/binary"
	"time"

	"github.com/mortise-lock/mortise/gateway/core"
	"github.com/mortise-lock/mortise/internal/tenancy/quota"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/shard"
)

// session is the part of a session that quotas depend on.
type session struct {
	client string
	ttl    time.Duration
	id     shard.SessionID // zero without a valid token
}

func (s session) hasID() bool { return s.id != shard.SessionID{} }

// metered describes the session to the meter.
func (s session) metered() quota.Session {
	digest := binary.LittleEndian.Uint64(s.id[:]) // these bytes of the ID are random
	return quota.Session{Client: s.client, Digest: digest, TTL: s.ttl}
}

// sessionOf describes a client's session, which is nil if the call has no valid token.
func sessionOf(client string, id *core.Identity) session {
	if id == nil {
		return session{client: client}
	}
	return session{client: client, ttl: id.TTL, id: id.Session}
}

// SessionUsed keeps a session in the count of its client.
func (e *Enforcer) SessionUsed(client string, id *core.Identity) {
	e.observe(sessionOf(client, id), (*quota.Meter).SessionUsed)
}

// reserveSession admits a new session. It counts before it has an ID, so that concurrent opens cannot exceed the limit.
func (e *Enforcer) reserveSession(client string, r *lockv1.OpenSessionRequest) *lockv1.Failure {
	ttl := lockv1.DefaultTTL
	if r.TtlMs != nil {
		ttl = millis(*r.TtlMs)
	}
	e.mu.Lock()
	defer e.mu.Unlock()
	f, _ := e.meter.Admit(e.now(), &quota.Request{Kind: quota.Open, Client: client, TTL: ttl})
	if f == nil {
		e.meter.ReserveSessions(client, 1)
	}
	return f
}

// endReservation replaces a client's reservation with the session that was opened, if any.
func (e *Enforcer) endReservation(client string, resp *lockv1.OpenSessionResponse) {
	id, err := e.cfg.Tokens.Verify(resp.GetSessionId())
	e.mu.Lock()
	defer e.mu.Unlock()
	e.meter.ReserveSessions(client, -1)
	if err == nil {
		e.meter.SessionOpened(e.now(), sessionOf(client, &id).metered())
	}
}

// observe passes a session to record, which is a method of the meter. It ignores a session without an ID.
func (e *Enforcer) observe(s session, record func(*quota.Meter, time.Duration, quota.Session)) {
	if !s.hasID() {
		return
	}
	e.mu.Lock()
	defer e.mu.Unlock()
	record(e.meter, e.now(), s.metered())
}
