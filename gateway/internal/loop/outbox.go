package loop

import (
	"cmp"
	"slices"
	"sync"

	"github.com/mortise-lock/mortise/gateway/api"
	"github.com/mortise-lock/mortise/gateway/core"
	"github.com/mortise-lock/mortise/internal/tenancy/share"
	"github.com/mortise-lock/mortise/proto/codec"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
)

const (
	// freeBacklogBytes is the backlog that is not charged, so that a client that keeps up is never disconnected.
	freeBacklogBytes = 32 << 10
	// maxFrameBytes bounds a frame with several replies, and thus what the reply to a renewal can find ahead of it.
	maxFrameBytes = 128 << 10
	// smallReplyBytes estimates the memory of a reply and of its call's state, without their parts of variable size.
	smallReplyBytes = 512
)

// backlogPool divides the memory for unread replies, in bytes, among the accounts of all streams.
type backlogPool struct {
	sync.Mutex // is taken after outbox.mu
	share.Pool[string]
}

// outbox queues replies for the writer of one stream.
type outbox struct {
	pool *backlogPool

	mu       sync.Mutex
	hasFrame sync.Cond // signalled when there is something to take or the outbox is closed
	// The replies to renewals are sent before the others.
	renewals, others []core.Reply
	renew            []string
	wantCredential   bool
	window           uint32     // the latest
	end              *streamEnd // nil until the core has ended the stream
	bytes            int        // estimated size of the replies
	account          string     // from the latest frame
	charged          int64      // to account
	closed           bool
}

// streamEnd is the status with which the core has ended a stream.
type streamEnd struct{ *lockv1.Failure }

func (o *outbox) init(pool *backlogPool, account string) {
	o.pool, o.account, o.hasFrame.L = pool, account, &o.mu
}

// replyBytes estimates the memory of a reply, which retains its request.
func replyBytes(r *core.Reply) int {
	bytes := smallReplyBytes + r.Call.Bytes
	switch m := r.Response.(type) { // the frequent replies are small
	case nil:
		return bytes + r.Failure.SizeVT()
	case *lockv1.ReleaseResponse:
		return bytes
	case *lockv1.AcquireResponse:
		if len(m.Holders) == 0 && m.Reservation == nil {
			return bytes
		}
	}
	return bytes + codec.Size(r.Response)
}

// settle charges the backlog to an account. It returns false if the backlog has grown beyond the account's share. The
// caller holds o.mu.
func (o *outbox) settle(account string) bool {
	old, n := o.account, int64(max(o.bytes-freeBacklogBytes, 0))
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

// put queues a frame without blocking, unless the outbox is closed or has the stream's last frame. A client could
// otherwise prolong an ended stream with calls that Stream.Reject completes. fits is false if the backlog has grown
// beyond its account's share.
func (o *outbox) put(s *core.StreamSend) (queued, fits bool) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.closed || o.end != nil {
		return false, true
	}
	others := s.Replies[:0]
	for i := range s.Replies {
		r := &s.Replies[i]
		o.bytes += replyBytes(r)
		if r.Call.IsRenewal() {
			o.renewals = append(o.renewals, *r)
		} else {
			others = append(others, *r)
		}
	}
	clear(s.Replies[len(others):]) // an idle stream must not retain its latest renewal
	if len(o.others) == 0 {
		o.others = others
	} else {
		o.others = append(o.others, others...)
	}
	for _, token := range s.Renew {
		o.bytes, o.renew = o.bytes+len(token), append(o.renew, token)
	}
	o.window = cmp.Or(s.Window, o.window)
	if s.End {
		o.end = &streamEnd{s.Failure}
	}
	o.hasFrame.Signal()
	return true, o.settle(cmp.Or(s.Account, o.account))
}

// askForCredential sets WantCredential in the next frame.
func (o *outbox) askForCredential() {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.wantCredential = true
	o.hasFrame.Signal()
}

// take waits for the next frame, which may be empty. end is set if the stream ends after that frame, and ok is false if
// the outbox is closed.
func (o *outbox) take() (frame api.Frame, end *streamEnd, ok bool) {
	o.mu.Lock()
	defer o.mu.Unlock()
	for len(o.renewals)+len(o.others)+len(o.renew) == 0 && !o.wantCredential && o.end == nil && !o.closed {
		o.hasFrame.Wait()
	}
	if o.closed {
		return api.Frame{}, nil, false
	}
	queue := &o.others
	if len(o.renewals) > 0 {
		queue = &o.renewals
	}
	n, bytes := 0, 0
	for ; n < len(*queue) && bytes < maxFrameBytes; n++ {
		bytes += replyBytes(&(*queue)[n])
	}
	if n == len(*queue) {
		frame.Replies, *queue = *queue, nil
	} else {
		frame.Replies = slices.Clone((*queue)[:n])
		clear((*queue)[:n]) // the rest of the queue must not retain what is no longer charged
		*queue = (*queue)[n:]
	}
	for _, token := range o.renew {
		bytes += len(token)
	}
	frame.Renew, o.renew, o.bytes = o.renew, nil, o.bytes-bytes
	frame.Window, frame.WantCredential, o.wantCredential = o.window, o.wantCredential, false
	o.settle(o.account)
	if len(o.renewals)+len(o.others) == 0 {
		end = o.end
	}
	return frame, end, true
}

// close refuses all later frames, unblocks take, and returns the backlog.
func (o *outbox) close() []core.Reply {
	o.mu.Lock()
	defer o.mu.Unlock()
	backlog := append(o.others, o.renewals...)
	o.closed, o.renewals, o.others, o.renew, o.bytes = true, nil, nil, nil, 0
	o.settle(o.account)
	o.hasFrame.Signal()
	return backlog
}
