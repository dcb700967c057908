package memservice

import (
	"cmp"
	"time"

	"github.com/mortise-lock/mortise/proto/fast"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
)

// fastLock is a hold in the fast tier. An expired one is removed by the next operation on its name.
type fastLock struct {
	token    uint64
	client   string
	ttl      time.Duration
	deadline Time
}

// fastOp applies an operation with the semantics of fast.Backend.
func (m *Model) fastOp(s *session, op *lockv1.FastOp) *lockv1.FastResult {
	l, held := m.fastLocks[op.Name]
	if held && l.deadline < m.now {
		delete(m.fastLocks, op.Name)
		held = false
	}
	own := held && l.token == op.Token
	e := &lockv1.FastResult{}
	switch {
	case op.Verb == fast.Acquire && (own || !held), op.Verb == fast.Extend && own:
		ttl := cmp.Or(fromMillis(op.TtlMs), fast.DefaultTTL)
		m.fastLocks[op.Name] = fastLock{token: op.Token, client: s.client, ttl: ttl, deadline: m.now + ttl}
		e.Ok = true
	case op.Verb == fast.Release && own:
		delete(m.fastLocks, op.Name)
		e.Ok = true
	case held && (op.Verb == fast.Acquire || op.Verb == fast.Describe):
		e.Ok = op.Verb == fast.Describe
		e.Holder = &lockv1.Holder{Client: l.client, Mode: lockv1.Mode_MODE_EXCLUSIVE, Permits: 1}
		if own {
			e.Holder.Token = l.token
		}
	}
	return e
}
