package connlimit

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/mortise-lock/mortise/proto/rpc"
	"google.golang.org/grpc"
	"google.golang.org/grpc/peer"
	"google.golang.org/protobuf/proto"
)

const (
	// A response is overdue after readTimeout, or after shortReadTimeout if it was queued while the listener had more
	// than maxUnreadBytes. Rejecting calls instead would let one client block all others.
	readTimeout      = 20 * time.Second
	shortReadTimeout = 2 * time.Second
	maxUnreadBytes   = 256 << 20
	// maxOverdueBytes is the backlog at which a connection is closed. It is not zero, because gRPC can discard a
	// response without reporting it.
	maxOverdueBytes = 4 << 20
	// responseOverhead estimates the memory that a queued response keeps alive, such as its call's headers.
	responseOverhead = 16 << 10
)

// unreadResponses closes the gRPC connections whose clients do not read. gRPC keeps the responses of finished calls for
// as long as their connection lives, and no limit on calls counts them.
type unreadResponses struct {
	timeout time.Duration
	bytes   atomic.Int64 // not overdue yet
}

// queued starts the timeout of a response, and returns the function that reports its delivery.
func (u *unreadResponses) queued(c *conn, size int) (done func()) {
	cost, timeout := int64(size+responseOverhead), u.timeout
	if u.bytes.Add(cost) > maxUnreadBytes {
		timeout = min(timeout, shortReadTimeout)
	}
	timer := time.AfterFunc(timeout, func() {
		if u.bytes.Add(-cost); c.overdueBytes.Add(cost) > maxOverdueBytes {
			_ = c.tcp.Close()
		}
	})
	return func() {
		if timer.Stop() {
			u.bytes.Add(-cost)
		} else {
			c.overdueBytes.Add(-cost)
		}
	}
}

// watcher returns the function that prepares the responses of a call for sending.
func (l *Limiter) watcher(ctx context.Context) func(response any) any {
	var c *conn
	if p, ok := peer.FromContext(ctx); ok {
		l.mu.Lock()
		c = l.conns[p.Addr]
		l.mu.Unlock()
	}
	queued := func(size int) func() { return l.unread.queued(c, size) }
	return func(response any) any {
		if m, ok := response.(proto.Message); ok && c != nil {
			return rpc.Watched{Message: m, Queued: queued}
		}
		return response
	}
}

type watchedStream struct {
	grpc.ServerStream
	watch func(any) any
}

func (s watchedStream) SendMsg(m any) error { return s.ServerStream.SendMsg(s.watch(m)) }
