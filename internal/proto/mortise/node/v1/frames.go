package nodev1

import (
	"github.com/mortise-lock/mortise/proto/wire"
)

// This file has the field lists of the frequent messages of a node stream; see package wire. A field that is added to
// one of these messages must be added here, too. TestFieldLists in that package fails otherwise.

// CodeFields is for internal use.
func (m *ExchangeRequest) CodeFields(c *wire.Coder) {
	wire.Varint(c, 1, &m.EchoMs)
	wire.String(c, 2, &m.ClusterId)
	wire.Repeated(c, 3, &m.Requests)
	wire.Nested(c, 4, &m.Renew)
	wire.String(c, 5, &m.Region)
	wire.Varint(c, 6, &m.Ping)
	wire.Repeated(c, 7, &m.Callers)
	wire.Varint(c, 8, &m.RttUs)
	wire.Nested(c, 30, &m.Version)
}

// CodeFields is for internal use.
func (m *Request) CodeFields(c *wire.Coder) {
	wire.Varint(c, 1, &m.Id)
	wire.Varint(c, 2, &m.Shard)
	wire.Bool(c, 5, &m.Shedding)
	wire.Nested(c, 50, &m.OverQuota)
	wire.String(c, 51, &m.Account)
	switch c.Next() {
	case 6:
		m.Op = NewAcquireOp()
	case 8:
		m.Op = NewReleaseOp()
	case 22:
		x, msg := wire.Pair[Request_Fast, Fast]()
		m.Op, x.Fast = x, msg
	}
	switch x := m.Op.(type) {
	case *Request_Acquire:
		wire.Case(c, 6, x.Acquire)
	case *Request_Release:
		wire.Case(c, 8, x.Release)
	case *Request_Fast:
		wire.Case(c, 22, x.Fast)
	default:
		c.Decline()
	}
}

// CodeFields is for internal use.
func (m *Acquire) CodeFields(c *wire.Coder) {
	wire.Nested(c, 1, &m.Header)
	wire.Nested(c, 2, &m.Id)
	wire.String(c, 3, &m.Name)
	wire.Varint(c, 4, &m.Mode)
	wire.Varint(c, 5, &m.Permits)
	wire.Varint(c, 6, &m.Limit)
	wire.Varint(c, 7, &m.WaitMs)
	wire.Bytes(c, 8, &m.Options)
	wire.Bool(c, 12, &m.Poll)
	wire.Bool(c, 15, &m.Provisional)
	wire.Varint(c, 16, &m.Token)
}

// CodeFields is for internal use.
func (m *Release) CodeFields(c *wire.Coder) {
	wire.Nested(c, 1, &m.Header)
	wire.Nested(c, 2, &m.Id)
	wire.String(c, 3, &m.Name)
	wire.Varint(c, 4, &m.Token)
	wire.Varint(c, 40, &m.Owner)
}

// CodeFields is for internal use.
func (m *SessionHeader) CodeFields(c *wire.Coder) {
	wire.Bytes(c, 1, &m.SessionId)
	wire.String(c, 2, &m.Client)
	wire.Varint(c, 3, &m.TtlMs)
	wire.Varint(c, 4, &m.FirstIncompleteSeq)
	wire.Varint(c, 5, &m.Nonce)
}

// CodeFields is for internal use.
func (m *AcquireId) CodeFields(c *wire.Coder) {
	wire.Varint(c, 1, &m.Seq)
	wire.Bytes(c, 2, &m.RequestId)
}

// CodeFields is for internal use.
func (m *Fast) CodeFields(c *wire.Coder) {
	wire.Varint(c, 1, &m.Verb)
	wire.String(c, 2, &m.Name)
	wire.Varint(c, 3, &m.Token)
	wire.Varint(c, 4, &m.TtlMs)
	wire.String(c, 5, &m.Client)
}

// CodeFields is for internal use.
func (m *ExchangeResponse) CodeFields(c *wire.Coder) {
	wire.Varint(c, 1, &m.NodeTimeMs)
	wire.Repeated(c, 2, &m.Responses)
	wire.Repeated(c, 3, &m.Renewed)
	wire.Repeated(c, 4, &m.Hints)
	wire.Repeated(c, 5, &m.Leaders)
	wire.String(c, 6, &m.KeyCheck)
	wire.Varint(c, 7, &m.Pong)
}

// CodeFields is for internal use.
func (m *Response) CodeFields(c *wire.Coder) {
	wire.Varint(c, 1, &m.Id)
	wire.Nested(c, 2, &m.Failure)
	wire.Nested(c, 3, &m.Leader)
	wire.Varint(c, 15, &m.MovedTo)
	switch c.Next() {
	case 5:
		x, msg := wire.Pair[Response_Acquire, AcquireResult]()
		m.Result, x.Acquire = x, msg
	case 6:
		x, msg := wire.Pair[Response_Done, Done]()
		m.Result, x.Done = x, msg
	case 22:
		x, msg := wire.Pair[Response_Fast, FastResult]()
		m.Result, x.Fast = x, msg
	}
	switch x := m.Result.(type) {
	case *Response_Acquire:
		wire.Case(c, 5, x.Acquire)
	case *Response_Done:
		wire.Case(c, 6, x.Done)
	case *Response_Fast:
		wire.Case(c, 22, x.Fast)
	default:
		c.Decline()
	}
}

// CodeFields is for internal use.
func (m *AcquireResult) CodeFields(c *wire.Coder) {
	switch c.Next() {
	case 1:
		x, msg := wire.Pair[AcquireResult_Granted, Granted]()
		m.State, x.Granted = x, msg
	}
	switch x := m.State.(type) {
	case *AcquireResult_Granted:
		wire.Case(c, 1, x.Granted)
	default:
		c.Decline()
	}
}

// CodeFields is for internal use.
func (m *Granted) CodeFields(c *wire.Coder) {
	wire.Varint(c, 1, &m.Token)
	wire.Varint(c, 2, &m.LeaseMs)
	wire.Varint(c, 3, &m.Shard)
	wire.Varint(c, 4, &m.Registration)
	wire.Varint(c, 5, &m.Epoch)
	wire.Nested(c, 6, &m.Reservation)
}

// CodeFields is for internal use.
func (*Done) CodeFields(*wire.Coder) {}

// NewAcquireOp returns an empty Acquire with an empty Header and Id, in one allocation.
func NewAcquireOp() *Request_Acquire {
	x := new(struct {
		op     Request_Acquire
		msg    Acquire
		header SessionHeader
		id     AcquireId
	})
	x.op.Acquire, x.msg.Header, x.msg.Id = &x.msg, &x.header, &x.id
	return &x.op
}

// NewReleaseOp returns an empty Release with an empty Header and Id, in one allocation.
func NewReleaseOp() *Request_Release {
	x := new(struct {
		op     Request_Release
		msg    Release
		header SessionHeader
		id     AcquireId
	})
	x.op.Release, x.msg.Header, x.msg.Id = &x.msg, &x.header, &x.id
	return &x.op
}

// CodeFields is for internal use.
func (m *FastResult) CodeFields(c *wire.Coder) {
	wire.Bool(c, 1, &m.Ok)
	wire.Nested(c, 2, &m.Holder)
}
