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
	// Renewal is not rejected for its bytes. Beyond the account's share, they close a connection like any others.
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

// Limit is the reason for the rejection of a call.
type Limit struct {
	// Name starts with that of the listener.
	Name  string
	Value int64
}

// Start charges for a call. It returns nil and a limit if the call must be rejected.
func (m Multiplexed) Start(requestBytes int, p Priority) (*Call, Limit) {
	c, l := m.conn, m.conn.limiter
	call := &Call{conn: c, pool: &l.calls[p], bytes: callBytes + bodyWeight*requestBytes}
	c.mu.Lock()
	defer c.mu.Unlock()
	if exceeded := l.admitCall(call, p); exceeded != (Limit{}) {
		return nil, exceeded
	}
	c.add(int64(call.bytes))
	return call, Limit{}
}

// admitCall counts a call, or returns the limit that it exceeds. The caller holds the connection's mu.
func (l *Limiter) admitCall(call *Call, p Priority) (exceeded Limit) {
	l.mu.Lock()
	defer l.mu.Unlock()
	c, bytes := call.conn, int64(call.bytes)
	r, ratio := &c.class.bytes, int64(share.Ratio/4)
	if p == Upkeep {
		ratio = share.Ratio / 2
	}
	fits := c.used+bytes <= freeBytes || r.UsedBy(c.account)+bytes <= ratio*(r.Capacity-r.Used()-bytes)
	if c.released.Load() || p != Renewal && !fits {
		r.Deny(c.account)
		return Limit{l.cfg.Name + "_" + r.name, r.Capacity}
	}
	call.account = c.account
	if !call.pool.Take(call.account, 1) {
		return Limit{l.cfg.Name + "_calls", call.pool.Capacity}
	}
	return Limit{}
}

// Call is the charge for one call of a Multiplexed connection. It counts against Config.MaxCalls until End, even if the
// connection is closed sooner, because its goroutine remains. It is not safe for concurrent use.
type Call struct {
	conn    *conn
	pool    *share.Pool[string]
	account string
	bytes   int
}

// Context returns a child of ctx with which Identify and Reserve apply to the call.
func (c *Call) Context(ctx context.Context) context.Context {
	return context.WithValue(ctx, requestKey{}, c)
}

// End returns the call's charge. It must be called once.
func (c *Call) End() {
	c.hold(-c.bytes)
	l := c.conn.limiter
	l.mu.Lock()
	defer l.mu.Unlock()
	c.pool.Charge(c.account, -1)
}

func (c *Call) connection() *conn { return c.conn }

func (*Call) admitted() {} // the goroutine is counted, not charged

func (c *Call) reserve(response proto.Message) { c.hold(encodingWeight * proto.Size(response)) }

func (c *Call) hold(bytes int) {
	c.bytes += bytes
	c.conn.hold(bytes)
}
