package quota

import (
	"cmp"
	"encoding/binary"
	"time"

	"github.com/mortise-lock/mortise/gateway/api"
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

// newSession describes a session that the caller asks to open. An invalid request is charged to the caller's address.
func newSession(caller api.Caller, r *lockv1.OpenSessionRequest) session {
	s := session{client: caller.String(), ttl: lockv1.DefaultTTL}
	if shard.ValidateClient(r.Client) == nil {
		s.client = cmp.Or(caller.Identity, r.Client)
	}
	if r.TtlMs != nil {
		s.ttl = millis(*r.TtlMs)
	}
	return s
}

// sessionOf describes the session of a token. Without a valid token, the client is the caller's identity or address.
func (e *Enforcer) sessionOf(caller api.Caller, token string) session {
	if token != "" {
		if id, err := e.cfg.Tokens.Verify(token); err == nil {
			return session{client: cmp.Or(caller.Identity, id.Client), ttl: id.TTL, id: id.Session}
		}
	}
	return session{client: caller.String()}
}

// reserveSession admits a new session. It counts before it has an ID, so that concurrent opens cannot exceed the limit.
func (e *Enforcer) reserveSession(s session) *lockv1.Failure {
	e.mu.Lock()
	defer e.mu.Unlock()
	f, _ := e.meter.Admit(e.now(), &quota.Request{Kind: quota.Open, Client: s.client, TTL: s.ttl})
	if f == nil {
		e.meter.ReserveSessions(s.client, 1)
	}
	return f
}

// endReservation replaces a client's reservation with the session that was opened, if any.
func (e *Enforcer) endReservation(client string, opened session) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.meter.ReserveSessions(client, -1)
	if opened.hasID() {
		e.meter.SessionOpened(e.now(), opened.metered())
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
