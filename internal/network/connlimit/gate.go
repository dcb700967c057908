package connlimit

import (
	"runtime"
	"sync"
	"sync/atomic"

	"github.com/mortise-lock/mortise/internal/tenancy/share"
)

// Work is measured in bytes that are read or written. Small units of work count for more than their bytes.
const (
	// unitWork is the minimum work of a read or a write, and also the work of a call on a stream.
	unitWork = 256
	// requestWork is the work of an HTTP request or a gRPC call.
	requestWork = 4 * unitWork
	// turnWork is the extra work that each turn allows a connection, so that the connection can handle a few calls
	// without waiting for another turn.
	turnWork = 8 * unitWork
	// passWork is the work that a Gate admits for each processor in one pass. This much work takes about a millisecond.
	passWork = 8 << 10
	// newcomerWork suffices for a TLS handshake and the request that identifies the connection.
	newcomerWork = 16 << 10
	// acceptsPerTurn lets a listener, which gets at most one turn in a pass, keep up with thousands of connections per
	// second. A much higher value would start handshakes faster than they can finish.
	acceptsPerTurn = 4
	// newcomerDivisor reserves a quarter of each pass for new connections, because a client may need a new connection
	// to renew its leases.
	newcomerDivisor = 4
)

// strangers is the account of all connections that have not identified themselves within newcomerWork. Addresses are
// too easy to obtain for each address to get a share of its own. No identity or address has this name.
const strangers = ""

// A Gate divides a saturated process's CPU time among the accounts of its connections.
//
// Go's scheduler gives every runnable goroutine an equal turn, so with 300 busy connections a Raft worker would get one
// turn in 300. A Gate therefore admits only a little work at a time, and parks the readers of the other connections.
// The Gate admits more work after each pass, which is the time in which every runnable goroutine runs once. With CPU
// time to spare, a pass takes microseconds.
//
// The accounts take turns, and so do the connections of one account. A process's listeners for clients share one Gate.
// The zero value is ready to use, and is safe for concurrent use.
type Gate struct {
	// budget is the work that may start before the next pass. It is not positive while a reader is parked.
	budget atomic.Int64

	mu sync.Mutex
	// newcomers has the readers of new connections by address, and others has the remaining readers by account.
	newcomers, others share.Queue[parkedReader]
	passing           bool // a goroutine runs makePasses

	verifications turnTable // see Verify
}

type parkedReader struct {
	work  int
	ready chan struct{}
	gone  <-chan struct{}
}

// await returns when the work may start, or when gone is closed. queue is g.newcomers or g.others.
func (g *Gate) await(queue *share.Queue[parkedReader], account string, work int, gone <-chan struct{}) {
	if g.budget.Add(-int64(work)) >= 0 {
		return
	}
	reader := parkedReader{work, make(chan struct{}), gone}
	g.mu.Lock()
	queue.Push(account, reader)
	if !g.passing {
		g.passing = true
		go g.makePasses()
	}
	g.mu.Unlock()
	select {
	case <-reader.ready:
	case <-gone:
	}
}

// makePasses resumes the parked readers, a few in each pass, until none is left.
func (g *Gate) makePasses() {
	for more := true; more; {
		runtime.Gosched()
		more = g.resumeSome()
	}
}

// resumeSome admits the work of one pass, and reports whether any reader remains parked.
func (g *Gate) resumeSome() (more bool) {
	g.mu.Lock()
	defer g.mu.Unlock()
	total := passWork * runtime.GOMAXPROCS(0)
	left := total
	resume := func(r *parkedReader) (work int, done bool) {
		select {
		case <-r.gone: // closed connections must not accumulate in the queue
			return 0, true
		default:
		}
		close(r.ready)
		left -= r.work
		return r.work, true
	}
	g.newcomers.Serve(0, total/newcomerDivisor, resume)
	g.others.Serve(0, max(left, total-total/newcomerDivisor), resume)
	g.newcomers.Serve(0, left, resume)
	g.passing = g.newcomers.Len()+g.others.Len() > 0
	if !g.passing {
		g.budget.Store(int64(left))
	}
	return g.passing
}
