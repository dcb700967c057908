package connlimit

import (
	"context"

	"github.com/mortise-lock/mortise/internal/tenancy/share"
	"google.golang.org/protobuf/proto"
)

// Priority determines how much of its account's share of bytes a call may find in use. Each priority leaves room for
// the higher ones, and for the replies to rejected calls.
type Priority int

const (
	// NewWork is rejected once the account uses as much as is free: half of the capacity if the account is alone.
	NewWork Priority = iota
	// Upkeep ends or changes earlier work. It is rejected once the account uses twice as much as is free.
	Upkeep
	// Renewal is never rejected. Beyond the account's share, it closes a connection like any other charge.
	Renewal
)

// Multiplexed accounts for a hijacked HTTP connection that carries concurrent calls. Such a connection never becomes
// idle for net/http, so its reads are not charged, and its server must charge whatever it keeps. It is safe for
// concurrent use.
type Multiplexed struct{ conn *conn }

// Multiplex takes over the accounting of a connection that the handler of ctx's request has hijacked. The server must
// have been set up with ConfigureHTTP. kept is the length in bytes of the headers that outlive the handler.
func Multiplex(ctx context.Context, kept int) Multiplexed {
	c := ctx.Value(requestKey{}).(httpRequest).conn
	c.reset(max(int64(kept)-freeBytes/2, 0), 0) // ordinary headers must not make the connection look busy
	return Multiplexed{c}
}

// Hold adds bytes, which may be negative, to the connection's charge. It returns false if the connection is closed.
func (m Multiplexed) Hold(bytes int) bool {
	m.conn.hold(bytes)
	return !m.conn.released.Load()
}

// Capacity returns Config.BufferBytes.
func (m Multiplexed) Capacity() int64 { return m.conn.limiter.cfg.BufferBytes }

// Start charges for a call and its goroutine. It returns nil if the call must be rejected.
func (m Multiplexed) Start(requestBytes int, p Priority) *Call {
	c, bytes := m.conn, callBytes+goroutineBytes+bodyWeight*requestBytes
	c.mu.Lock()
	defer c.mu.Unlock()
	if p != Renewal && c.used+int64(bytes) > freeBytes && !c.limiter.hasRoom(c, int64(bytes), p) {
		return nil
	}
	c.add(int64(bytes))
	return &Call{conn: c, bytes: bytes}
}

// hasRoom reports whether c's account can take more bytes at a priority below Renewal, and records a denial if not.
func (l *Limiter) hasRoom(c *conn, bytes int64, p Priority) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	r, ratio := &c.class.bytes, int64(share.Ratio/4)
	if p == Upkeep {
		ratio = share.Ratio / 2
	}
	ok := r.UsedBy(c.account)+bytes <= ratio*(r.Capacity-r.Used()-bytes)
	if !ok {
		r.Deny(c.account)
	}
	return ok
}

// Call is the charge for one call of a Multiplexed connection. It is not safe for concurrent use.
type Call struct {
	conn       *conn
	bytes      int
	isAdmitted bool
}

// Context returns a child of ctx with which Identify, Admitted and Reserve apply to the call.
func (c *Call) Context(ctx context.Context) context.Context {
	return context.WithValue(ctx, requestKey{}, c)
}

// End returns the call's charge.
func (c *Call) End() { c.hold(-c.bytes) }

func (c *Call) connection() *conn { return c.conn }

func (c *Call) admitted() {
	if !c.isAdmitted {
		c.isAdmitted = true
		c.hold(-goroutineBytes)
	}
}

func (c *Call) reserve(response proto.Message) { c.hold(encodingWeight * proto.Size(response)) }

func (c *Call) hold(bytes int) {
	c.bytes += bytes
	c.conn.hold(bytes)
}
