package gateway

import (
	"slices"
	"sync"
	"sync/atomic"

	"google.golang.org/protobuf/proto"

	"github.com/mortise-lock/mortise/gateway/core"
	"github.com/mortise-lock/mortise/internal/await"
	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	"github.com/mortise-lock/mortise/internal/tenancy/share"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
)

const (
	// maxStreamBacklog bounds the replies queued for one client. A client that exceeds it is disconnected.
	maxStreamBacklog = 1 << 16
	// freeStreamBytes is the backlog that is not charged, so that a client that keeps up is never disconnected.
	freeStreamBytes = 32 << 10
	// pauseStreamBytes is the backlog above which the gateway stops reading from the client, as backpressure.
	pauseStreamBytes = 4 << 20
	// maxFrameReplies and maxFrameBytes bound one frame to a client.
	maxFrameReplies = 2048
	maxFrameBytes   = 1 << 20
	// maxFrameRequests bounds one frame to a node.
	maxFrameRequests = 4096
	// maxNodeQueueBytes bounds the requests queued for one node and, separately, the renewals.
	maxNodeQueueBytes = 16 << 20
	// numberBytes estimates the encoding of an operation without its strings. It saves the reflection of proto.Size.
	numberBytes = 32
)

// backlogPool divides the memory for unread replies, in bytes, among the accounts of all streams.
type backlogPool struct {
	sync.Mutex // is taken after clientOutbox.mu
	share.Pool[string]
}

// clientOutbox queues replies from the loop for the writer of one session stream.
type clientOutbox struct {
	mu       sync.Mutex
	replies  []*lockv1.Reply
	bytes    int // estimated size of replies
	pool     *backlogPool
	account  string // from the latest frame
	charged  int64  // to account
	closed   bool
	hasSpace sync.Cond // signalled when bytes decreases or the outbox is closed
	renew    bool      // as in SessionResponse
	end      bool
	failure  *lockv1.Failure
	hasFrame sync.Cond // signalled when there is something to take or the outbox is closed
	// disconnect ends the stream of a slow reader, and abortSend also makes a blocked Send return. Neither blocks.
	disconnect, abortSend func()

	throttle throttle
	// sendChecks is 0 between Sends, and otherwise 1 plus the number of sweeps that found the current Send blocked.
	sendChecks atomic.Int32
}

func newClientOutbox(pool *backlogPool) *clientOutbox {
	o := &clientOutbox{pool: pool}
	o.hasSpace.L, o.hasFrame.L = &o.mu, &o.mu
	return o
}

// replySize estimates a reply's size in bytes, on the wire and in memory.
func replySize(r *lockv1.Reply) int {
	const small = 192
	// proto.Size is too slow for the frequent replies, which have no part of variable size.
	if r.GetFailure() != nil || r.GetKeepAlive() != nil || len(r.GetAcquire().GetHolders()) > 0 ||
		r.GetFast().GetHolder() != nil {
		return small + proto.Size(r)
	}
	return small
}

// waitForSpace blocks while the backlog exceeds pauseStreamBytes and the outbox is open.
func (o *clientOutbox) waitForSpace() {
	o.mu.Lock()
	defer o.mu.Unlock()
	for o.bytes > pauseStreamBytes && !o.closed {
		o.hasSpace.Wait()
	}
}

// waitForFrame blocks until take has a result. It returns false if the outbox is closed.
func (o *clientOutbox) waitForFrame() bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	for len(o.replies) == 0 && !o.renew && !o.end && !o.closed {
		o.hasFrame.Wait()
	}
	return !o.closed
}

// currentAccount returns the stream's account, or "" before the first frame.
func (o *clientOutbox) currentAccount() string {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.account
}

// settle charges the backlog to an account. It returns false if the backlog has grown beyond the account's share. The
// caller holds o.mu.
func (o *clientOutbox) settle(account string) bool {
	old, n := o.account, int64(max(o.bytes-freeStreamBytes, 0))
	o.account = account
	if n == 0 && o.charged == 0 {
		return true
	}
	o.pool.Lock()
	defer o.pool.Unlock()
	kept := min(n, o.charged)
	o.pool.Charge(old, -o.charged)
	o.pool.Charge(account, kept)
	o.charged = kept
	if n > kept && o.pool.Take(account, n-kept) {
		o.charged = n
	}
	return o.charged == n
}

// close drops the backlog and all later frames, and unblocks waitForSpace and waitForFrame.
func (o *clientOutbox) close() {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.discard()
}

// discard is close for a caller that holds o.mu.
func (o *clientOutbox) discard() {
	o.closed, o.replies, o.bytes, o.renew, o.end = true, nil, 0, false, false
	o.settle(o.account)
	o.hasSpace.Broadcast()
	o.hasFrame.Signal()
}

// put queues a frame without blocking. It takes ownership of s.Replies.
func (o *clientOutbox) put(s *core.StreamSend) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.closed {
		return
	}
	if o.replies == nil {
		o.replies = s.Replies
	} else {
		o.replies = append(o.replies, s.Replies...)
	}
	for _, r := range s.Replies {
		o.bytes += replySize(r)
	}
	o.throttle.wasted.Add(int64(s.Wasted))
	o.renew = o.renew || s.Renew
	if s.End {
		o.end, o.failure = true, s.Failure
	}
	if !o.settle(s.Account) || len(o.replies) > maxStreamBacklog {
		o.discard()
		o.disconnect()
	}
	o.hasFrame.Signal()
}

// take returns the next frame, if any, and whether the stream ends after it.
func (o *clientOutbox) take() (f *lockv1.SessionResponse, end bool, failure *lockv1.Failure) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if len(o.replies) > 0 || o.renew {
		n, size := 0, 0
		for n < len(o.replies) && n < maxFrameReplies && (n == 0 || size < maxFrameBytes) {
			size += replySize(o.replies[n])
			n++
		}
		f = &lockv1.SessionResponse{Replies: o.replies[:n:n], Renew: o.renew}
		o.replies, o.renew = o.replies[n:], false
		o.bytes -= size
		o.settle(o.account)
		o.hasSpace.Broadcast()
		if len(o.replies) > 0 {
			return f, false, nil
		}
		o.replies = nil
	}
	return f, o.end, o.failure
}

// wireSize estimates the encoded size of a message to a node.
func wireSize(m proto.Message) int {
	if q, ok := m.(*nodev1.Request); ok && q.OverQuota == nil {
		switch op := q.Op.(type) {
		case *nodev1.Request_Acquire:
			return numberBytes + len(op.Acquire.Name) + len(op.Acquire.Options)
		case *nodev1.Request_Release:
			return numberBytes + len(op.Release.Name)
		case *nodev1.Request_Fast:
			return numberBytes + len(op.Fast.Name) + len(op.Fast.Client)
		}
	}
	return proto.Size(m)
}

// messageQueue is a FIFO queue of at most maxNodeQueueBytes, which accounts share.
type messageQueue[M accountedMessage] struct {
	messages []M
	sizes    []int64
	bytes    share.Pool[string]
}

type accountedMessage interface {
	proto.Message
	GetAccount() string
}

// push appends each account's messages until its share is used up, and returns the rest.
func (q *messageQueue[M]) push(messages []M) (rejected []M) {
	const overhead = 256 // estimated bytes that a message takes in memory beyond its wire size
	q.messages = slices.Grow(q.messages, min(len(messages), maxFrameRequests))
	full := map[string]bool{} // a small message must not overtake a rejected one
	for _, m := range messages {
		account, size := m.GetAccount(), int64(overhead+wireSize(m))
		if full[account] || !q.bytes.Take(account, size) {
			full[account], rejected = true, append(rejected, m)
		} else {
			q.messages, q.sizes = append(q.messages, m), append(q.sizes, size)
		}
	}
	return rejected
}

// pop removes the messages for one frame.
func (q *messageQueue[M]) pop() []M {
	n := 0
	for size := int64(0); n < len(q.messages) && n < maxFrameRequests && size < maxFrameBytes; n++ {
		size += q.sizes[n]
	}
	frame := q.messages[:n:n]
	if n == len(q.messages) {
		q.messages, q.sizes = nil, q.sizes[:0]
		q.bytes.Clear()
		return frame
	}
	for i, m := range frame {
		q.bytes.Charge(m.GetAccount(), -q.sizes[i])
	}
	q.messages, q.sizes = q.messages[n:], q.sizes[n:]
	return frame
}

// nodeOutbox queues requests and renewals from the loop for the writer of one node stream.
type nodeOutbox struct {
	mu       sync.Mutex
	requests messageQueue[*nodev1.Request]
	renew    messageQueue[*nodev1.Renew]
	callers  []*nodev1.CallerSample
	echo     uint64
	pending  bool
	wake     chan struct{}
}

func newNodeOutbox() *nodeOutbox {
	o := &nodeOutbox{wake: make(chan struct{}, 1)}
	o.requests.bytes.Capacity, o.renew.bytes.Capacity = maxNodeQueueBytes, maxNodeQueueBytes
	return o
}

// put queues a frame and returns the requests that did not fit. Renewals that do not fit are dropped: their
// clients repeat the tags that get no result.
func (o *nodeOutbox) put(s *core.NodeSend, callers []*nodev1.CallerSample) (rejected []*nodev1.Request) {
	o.mu.Lock()
	rejected = o.requests.push(s.Requests)
	o.renew.push(s.Renew)
	if len(o.callers) == 0 {
		o.callers = callers // while one report is queued, later ones are dropped: they are only statistics
	}
	o.echo, o.pending = s.Echo, true
	o.mu.Unlock()
	await.Notify(o.wake)
	return rejected
}

func (o *nodeOutbox) take() *nodev1.ExchangeRequest {
	o.mu.Lock()
	defer o.mu.Unlock()
	if !o.pending {
		return nil
	}
	f := &nodev1.ExchangeRequest{EchoMs: o.echo, Requests: o.requests.pop(), Callers: o.callers}
	o.callers = nil
	if renewals := o.renew.pop(); len(renewals) > 0 {
		f.Renew = &nodev1.RenewBatch{Renewals: renewals}
	}
	o.pending = len(o.requests.messages)+len(o.renew.messages) > 0
	return f
}
