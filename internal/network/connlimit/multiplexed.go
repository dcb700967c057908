package connlimit

import "context"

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
