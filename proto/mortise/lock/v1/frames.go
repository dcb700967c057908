package lockv1

import (
	"github.com/mortise-lock/mortise/proto/wire"
	"google.golang.org/protobuf/reflect/protoreflect"
)

// This file has the field lists of the frequent messages of a stream; see package wire. A field that is added
// to one of these messages must be added here, too. TestFieldLists in that package fails otherwise.

// holdOptionsName names the message whose unknown fields a gateway must see, on streams and in unary calls.
const holdOptionsName = "mortise.lock.v1.HoldOptions"

// CodeFields is for internal use.
func (m *StreamRequest) CodeFields(c *wire.Coder) {
	wire.Repeated(c, 1, &m.Calls)
	wire.String(c, 2, &m.Authorization)
}

// KeepsUnknownFieldsOf is for internal use.
func (*StreamRequest) KeepsUnknownFieldsOf() protoreflect.FullName { return holdOptionsName }

// KeepsUnknownFieldsOf is for internal use.
func (*AcquireRequest) KeepsUnknownFieldsOf() protoreflect.FullName { return holdOptionsName }

// CodeFields is for internal use.
func (m *Call) CodeFields(c *wire.Coder) {
	wire.Varint(c, 1, &m.Id)
	wire.Bool(c, 3, &m.Abort)
	wire.Bool(c, 10, &m.FailFast) // the library encodes a oneof last
	switch c.Next() {
	case 5:
		x, msg := wire.Pair[Call_Acquire, AcquireRequest]()
		m.Request, x.Acquire = x, msg
	case 6:
		x, msg := wire.Pair[Call_Release, ReleaseRequest]()
		m.Request, x.Release = x, msg
	}
	switch x := m.Request.(type) {
	case *Call_Acquire:
		wire.Case(c, 5, x.Acquire)
	case *Call_Release:
		wire.Case(c, 6, x.Release)
	default:
		c.Decline()
	}
}

// CodeFields is for internal use.
func (m *AcquireRequest) CodeFields(c *wire.Coder) {
	wire.String(c, 1, &m.SessionId)
	wire.String(c, 2, &m.Name)
	wire.Varint(c, 3, &m.Mode)
	wire.Optional(c, 4, &m.Permits)
	wire.Optional(c, 5, &m.Limit)
	wire.Optional(c, 6, &m.WaitMs)
	wire.Nested(c, 7, &m.Options)
	wire.Varint(c, 8, &m.Tier)
	wire.String(c, 9, &m.RequestId)
	wire.Bool(c, 10, &m.Poll)
	wire.Optional(c, 11, &m.TtlMs)
	wire.Varint(c, 14, &m.Seq)
	wire.Varint(c, 15, &m.FirstIncompleteSeq)
	wire.Bool(c, 16, &m.FirstAttempt)
	wire.Bool(c, 17, &m.Provisional)
	wire.Optional(c, 18, &m.Token)
	wire.Varint(c, 19, &m.Nonce)
}

// CodeFields is for internal use.
func (m *ReleaseRequest) CodeFields(c *wire.Coder) {
	wire.String(c, 1, &m.Name)
	wire.Varint(c, 2, &m.Token)
	wire.String(c, 3, &m.SessionId)
	wire.String(c, 4, &m.RequestId)
	wire.Varint(c, 5, &m.Tier)
	wire.Varint(c, 6, &m.Seq)
	wire.Varint(c, 7, &m.FirstIncompleteSeq)
}

// CodeFields is for internal use.
func (m *StreamResponse) CodeFields(c *wire.Coder) {
	wire.Repeated(c, 1, &m.Replies)
	wire.Varint(c, 4, &m.Window)
	if len(m.Renew) > 0 || m.WantCredential {
		c.Decline()
	}
}

// CodeFields is for internal use.
func (m *Reply) CodeFields(c *wire.Coder) {
	wire.Varint(c, 1, &m.Id)
	wire.Bool(c, 2, &m.More)
	switch c.Next() {
	case 6:
		x, msg := wire.Pair[Reply_Acquire, AcquireResponse]()
		m.Result, x.Acquire = x, msg
	case 7:
		x, msg := wire.Pair[Reply_Release, ReleaseResponse]()
		m.Result, x.Release = x, msg
	}
	switch x := m.Result.(type) {
	case *Reply_Acquire:
		wire.Case(c, 6, x.Acquire)
	case *Reply_Release:
		wire.Case(c, 7, x.Release)
	default:
		c.Decline()
	}
}

// CodeFields is for internal use.
func (m *AcquireResponse) CodeFields(c *wire.Coder) {
	wire.Bool(c, 1, &m.Granted)
	wire.Varint(c, 2, &m.Token)
	wire.Varint(c, 3, &m.LeaseForMs)
	wire.Varint(c, 4, &m.LeaseUntilUnixMs)
	wire.Repeated(c, 5, &m.Holders)
	wire.Bool(c, 6, &m.Fenced)
	wire.Bool(c, 7, &m.Queued)
	wire.String(c, 8, &m.Tag)
	wire.Varint(c, 9, &m.Position)
	wire.Nested(c, 10, &m.Reservation)
}

// CodeFields is for internal use.
func (*ReleaseResponse) CodeFields(*wire.Coder) {}
