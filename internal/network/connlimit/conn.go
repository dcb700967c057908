package connlimit

import (
	"cmp"
	"context"
	"errors"
	"math"
	"net"
	"sync"
	"sync/atomic"
	"syscall"

	"google.golang.org/protobuf/proto"
)

// A byte that is read from the socket is charged at one of these weights, for the memory that it takes once parsed.
const (
	headerWeight = 8
	bodyWeight   = 2
)

// The stages of a connection.
const (
	silent      = iota
	handshaking // it has sent something, but not the headers of a request
	established
)

// busy is the value of conn.idleSince while the connection has a request.
const busy = math.MaxInt64

// conn is an accepted connection, below TLS.
type conn struct {
	net.Conn
	limiter  *Limiter
	accepted int64
	address  string // see addressOf

	stage     atomic.Int32
	idleSince atomic.Int64
	identity  atomic.Pointer[string] // its account once it is identified
	released  atomic.Bool            // it counts against no resource, because it is closed or belongs to a peer
	gone      chan struct{}          // is closed once released is set

	// credit is the work that the connection may still do before it needs another turn at the Gate. anonymousWork is
	// the total work of the turns that the connection got before it was identified.
	credit, anonymousWork atomic.Int64
	triedSignature        atomic.Bool // it has called Verify without an identity

	// These are guarded by limiter.mu.
	class   *class
	account string
	charged int64
	cancel  context.CancelFunc // ends the context of its HTTP requests; nil for other protocols

	mu     sync.Mutex // is taken before limiter.mu
	weight int64
	used   int64 // bytes, including freeBytes
}

// add changes the bytes in use, which may close the connection. The caller holds c.mu.
func (c *conn) add(bytes int64) {
	before := c.used
	c.used += bytes
	if c.used == 0 {
		c.idleSince.Store(now())
	} else if before == 0 {
		c.idleSince.Store(busy)
	}
	if bytes != 0 && max(before, c.used) > freeBytes {
		c.limiter.update(c, func() { c.charged = max(c.used-freeBytes, 0) })
	}
}

// hold is like add, but takes c.mu.
func (c *conn) hold(bytes int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.add(int64(bytes))
}

// reset replaces the bytes in use and the weight of further reads.
func (c *conn) reset(used, weight int64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.weight = weight
	c.add(used - c.used)
}

func (c *conn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	if n > 0 {
		c.stage.CompareAndSwap(silent, handshaking)
		c.mu.Lock()
		c.add(int64(n) * c.weight)
		c.mu.Unlock()
		c.awaitTurn(max(n, unitWork))
	}
	return n, err
}

// Write counts the response as work, which delays the connection's next read. Encoding a response can cost far more
// than reading its request did.
func (c *conn) Write(b []byte) (int, error) {
	c.credit.Add(-int64(max(len(b), unitWork)))
	return c.Conn.Write(b)
}

// awaitTurn returns when the Gate admits some work of the connection, or the connection is closed. The work of peers
// needs no turn.
func (c *conn) awaitTurn(work int) {
	debt := -c.credit.Add(-int64(work))
	if debt <= 0 || c.released.Load() {
		return
	}
	turn, gate := debt+turnWork, c.limiter.cfg.Gate
	c.credit.Add(turn)
	switch identity := c.identity.Load(); {
	case identity != nil:
		gate.await(&gate.others, *identity, int(turn), c.gone)
	case c.anonymousWork.Add(turn)-turn < newcomerWork:
		gate.await(&gate.newcomers, c.address, int(turn), c.gone)
	default:
		gate.await(&gate.others, strangers, int(turn), c.gone)
	}
}

func (c *conn) Close() error {
	c.forget()
	return c.Conn.Close()
}

// CloseWrite lets net/http deliver an error to a client that is still sending.
func (c *conn) CloseWrite() error {
	if tcp, ok := c.Conn.(*net.TCPConn); ok {
		return tcp.CloseWrite()
	}
	return nil
}

// SyscallConn lets the server's TLS configuration track the connection, to close it when its certificate is revoked.
func (c *conn) SyscallConn() (syscall.RawConn, error) {
	if socket, ok := c.Conn.(syscall.Conn); ok {
		return socket.SyscallConn()
	}
	return nil, errors.ErrUnsupported
}

func (c *conn) forget() { c.limiter.update(c, c.release) }

// release permanently returns the connection's resources, and ends the waits of its requests, which are no longer
// charged. The caller holds limiter.mu.
func (c *conn) release() {
	c.released.Store(true)
	close(c.gone)
	if c.cancel != nil {
		c.cancel()
	}
	c.leaveAccount()
}

func (c *conn) leaveAccount() {
	c.class.slots.set(c, 0)
	c.class.bytes.set(c, 0)
}

// request is the accounting of one HTTP request or gRPC call.
type request interface {
	connection() *conn
	// admitted refunds the charge for the request's goroutine.
	admitted()
	// reserve charges for a response that is about to be encoded.
	reserve(response proto.Message)
}

type requestKey struct{}

// Identify charges the connection of ctx's request to an account, such as an authenticated identity. The empty
// account stands for the source address. The first account of a connection is final. If the account has more than its
// share, Identify closes an idle connection, or else the newest connection. Identify then waits for the account's turn
// at the Gate.
//
// Like AwaitTurn, Admitted and Reserve, Identify does nothing if the request did not pass a Limiter.
func Identify(ctx context.Context, account string) {
	r, ok := ctx.Value(requestKey{}).(request)
	if !ok {
		return
	}
	c := r.connection()
	if c.identity.Load() != nil {
		return
	}
	identity := cmp.Or(account, c.address)
	if c.identity.CompareAndSwap(nil, &identity) {
		c.limiter.update(c, func() {
			c.leaveAccount()
			c.class, c.account = &c.limiter.identified, identity
		})
		c.credit.Store(0) // otherwise an account could avoid its turns with a new connection for each request
		c.awaitTurn(unitWork)
	}
}

// AwaitTurn returns when the connection of ctx's request may handle a frame of a stream with the given number of calls.
// A few bytes can encode many calls, so counting only the bytes that the connection reads would underestimate its work.
func AwaitTurn(ctx context.Context, calls int) {
	if r, ok := ctx.Value(requestKey{}).(request); ok {
		r.connection().awaitTurn(max(calls, 1) * unitWork)
	}
}

// Admitted reports that another limit now counts ctx's request, so the connection stays charged only for the request's
// bytes, and no longer for its goroutine.
func Admitted(ctx context.Context) {
	if r, ok := ctx.Value(requestKey{}).(request); ok {
		r.admitted()
	}
}

// Reserve charges for a response before it is encoded. If the result is false, the connection is closed and the
// response must be dropped.
func Reserve(ctx context.Context, response proto.Message) bool {
	r, ok := ctx.Value(requestKey{}).(request)
	if ok {
		r.reserve(response)
	}
	return !ok || !r.connection().released.Load()
}
