package lockv1

import "github.com/mortise-lock/mortise/proto/internal/wire"

// This file has the field lists of the frequent messages of a session stream; see package wire. A field that is added
// to one of these messages must be added here, too. TestFieldLists in that package fails otherwise.

// CodeFields is for internal use.
func (m *SessionRequest) CodeFields(c *wire.Coder) {
	wire.Varint(c, 1, &m.EchoMs)
	wire.Varint(c, 2, &m.FirstIncompleteSeq)
	wire.Repeated(c, 3, &m.Ops)
}

// CodeFields is for internal use.
func (m *SessionOp) CodeFields(c *wire.Coder) {
	switch c.Next() {
	case 4:
		x, msg := wire.Pair[SessionOp_Acquire, AcquireOp]()
		m.Op, x.Acquire = x, msg
	case 6:
		x, msg := wire.Pair[SessionOp_Release, ReleaseOp]()
		m.Op, x.Release = x, msg
	case 9:
		x, msg := wire.Pair[SessionOp_Fast, FastOp]()
		m.Op, x.Fast = x, msg
	}
	switch x := m.Op.(type) {
	case *SessionOp_Acquire:
		wire.Case(c, 4, x.Acquire)
	case *SessionOp_Release:
		wire.Case(c, 6, x.Release)
	case *SessionOp_Fast:
		wire.Case(c, 9, x.Fast)
	default:
		c.Decline()
	}
}

// CodeFields is for internal use.
func (m *AcquireOp) CodeFields(c *wire.Coder) {
	wire.Varint(c, 1, &m.Seq)
	wire.String(c, 2, &m.Name)
	wire.Varint(c, 3, &m.Mode)
	wire.Optional(c, 4, &m.Permits)
	wire.Optional(c, 5, &m.Limit)
	wire.Optional(c, 6, &m.WaitMs)
	wire.Optional(c, 7, &m.LockDelayMs)
	wire.String(c, 12, &m.Value)
	wire.Optional(c, 13, &m.MinHoldMs)
	wire.Bool(c, 15, &m.Resent)
}

// CodeFields is for internal use.
func (m *ReleaseOp) CodeFields(c *wire.Coder) {
	wire.Varint(c, 1, &m.Seq)
	wire.String(c, 2, &m.Name)
	wire.Varint(c, 3, &m.Token)
}

// CodeFields is for internal use.
func (m *FastOp) CodeFields(c *wire.Coder) {
	wire.Varint(c, 1, &m.Id)
	wire.Varint(c, 2, &m.Verb)
	wire.String(c, 3, &m.Name)
	wire.Varint(c, 4, &m.Token)
	wire.Varint(c, 5, &m.TtlMs)
}

// CodeFields is for internal use.
func (m *SessionResponse) CodeFields(c *wire.Coder) {
	wire.Varint(c, 1, &m.ServerTimeMs)
	wire.Repeated(c, 2, &m.Events)
}

// CodeFields is for internal use.
func (m *SessionEvent) CodeFields(c *wire.Coder) {
	switch c.Next() {
	case 4:
		x, msg := wire.Pair[SessionEvent_Granted, GrantedEvent]()
		m.Event, x.Granted = x, msg
	case 8:
		x, msg := wire.Pair[SessionEvent_Released, ReleasedEvent]()
		m.Event, x.Released = x, msg
	case 15:
		x, msg := wire.Pair[SessionEvent_Fast, FastEvent]()
		m.Event, x.Fast = x, msg
	}
	switch x := m.Event.(type) {
	case *SessionEvent_Granted:
		wire.Case(c, 4, x.Granted)
	case *SessionEvent_Released:
		wire.Case(c, 8, x.Released)
	case *SessionEvent_Fast:
		wire.Case(c, 15, x.Fast)
	default:
		c.Decline()
	}
}

// CodeFields is for internal use.
func (m *GrantedEvent) CodeFields(c *wire.Coder) {
	wire.Varint(c, 1, &m.Seq)
	wire.Varint(c, 2, &m.Token)
	wire.Varint(c, 3, &m.LeaseMs)
	wire.Varint(c, 4, &m.Shard)
	wire.Varint(c, 5, &m.Registration)
	wire.Varint(c, 6, &m.Epoch)
}

// CodeFields is for internal use.
func (m *ReleasedEvent) CodeFields(c *wire.Coder) {
	wire.Varint(c, 1, &m.Seq)
	wire.Nested(c, 2, &m.Failure)
}

// CodeFields is for internal use.
func (m *FastEvent) CodeFields(c *wire.Coder) {
	wire.Varint(c, 1, &m.Id)
	wire.Bool(c, 2, &m.Ok)
	wire.Nested(c, 3, &m.Holder)
	wire.Nested(c, 4, &m.Failure)
	wire.Bool(c, 5, &m.External)
}
