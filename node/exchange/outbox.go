package exchange

import (
	"slices"
	"strings"

	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	"github.com/mortise-lock/mortise/internal/tenancy/share"
	"github.com/mortise-lock/mortise/node/worker"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

const (
	// A gateway is disconnected if its unsent replies exceed either of these limits.
	maxOutboxReplies = 1 << 18
	maxOutboxBytes   = 512 << 20
	// maxBulkBytes bounds the large results of reads and renewals. Those of an account that has used its
	// share are replaced with a retryable error, so that they cannot get a gateway disconnected.
	maxBulkBytes = 80 << 20
	// maxSmallBytes is the size above which the result of a read counts as large. With the values of 1,000 holders, the
	// description of a lock exceeds 1 MiB.
	maxSmallBytes = 4 << 10
	// deferredBytesPerBatch bounds the large results in a batch, and thereby the time that they delay the next one.
	deferredBytesPerBatch = 256 << 10
	// A frame is closed when it reaches either of these limits. Gateways accept frames of up to 64 MiB.
	maxFrameReplies = 4096
	maxFrameBytes   = 4 << 20
)

// Outbox queues the output for one gateway stream.
type Outbox struct {
	mapGeneration func() uint64
	queued        Batch
	bytes         int                       // estimated size of queued.replies
	locates       map[uint64]*pendingLocate // by request ID
	overflowed    bool

	// bulk divides maxBulkBytes among accounts. Results that a lease depends on are charged to accounts of their own.
	bulk share.Pool[string]
	// deferred holds the large results, which other replies overtake.
	deferred share.Queue[bulkReply]
}

// bulkReply is a reply that is charged to Outbox.bulk.
type bulkReply struct {
	worker.Reply
	account string
	size    int
}

// pendingLocate accumulates the workers' responses to one Locate.
type pendingLocate struct {
	missing int
	merged  *nodev1.Response
}

// NewOutbox returns an empty outbox. mapGeneration returns the generation of the node's current map.
func NewOutbox(mapGeneration func() uint64) *Outbox {
	return &Outbox{mapGeneration: mapGeneration, locates: map[uint64]*pendingLocate{},
		bulk: share.Pool[string]{Capacity: maxBulkBytes}}
}

// ExpectLocates makes Put merge the responses of all workers to each of these requests.
func (o *Outbox) ExpectLocates(ids []uint64, workers int) {
	for _, id := range ids {
		o.locates[id] = &pendingLocate{
			workers, &nodev1.Response{Id: id, Result: &nodev1.Response_Locate{Locate: &nodev1.LocateResult{}}},
		}
	}
}

// Put queues replies. On overflow it returns RESOURCE_EXHAUSTED, once, and drops all queued and future replies; the
// caller must close the stream.
func (o *Outbox) Put(replies []worker.Reply) error {
	if o.overflowed {
		return nil
	}
	o.queued.replies = slices.Grow(o.queued.replies, len(replies))
	for _, r := range replies {
		if r.Response != nil {
			r.Response = o.mergeLocate(r.Response)
			if r.Response == nil {
				continue
			}
		}
		size, bulk := replySize(&r)
		if bulk {
			if account := bulkAccount(&r); o.bulk.Take(account, int64(size)) {
				o.deferred.Push(account, bulkReply{r, account, size})
				continue
			}
			shrink(&r)
			size, _ = replySize(&r)
		}
		o.bytes += size
		o.queued.replies = append(o.queued.replies, r)
	}
	if len(o.queued.replies) > maxOutboxReplies || o.bytes > maxOutboxBytes {
		o.overflowed, o.queued.replies, o.deferred = true, nil, share.Queue[bulkReply]{}
		return status.Errorf(codes.ResourceExhausted, "the gateway reads too slowly: more than %d replies or %d "+
			"bytes are queued", maxOutboxReplies, maxOutboxBytes)
	}
	return nil
}

// shrink replaces a large result with a retryable error, and drops the details of a renewal's tags.
func shrink(r *worker.Reply) {
	if r.Response != nil {
		r.Response = &nodev1.Response{Id: r.Response.Id, Failure: bulkRejected(r.Response)}
	}
	for _, tag := range r.Renewed.GetTags() {
		if len(tag.Affected) > 0 {
			tag.Epoch = 0 // all are affected
		}
		tag.Affected, tag.Orphans = nil, nil
	}
}

// PutLeaders queues leader hints.
func (o *Outbox) PutLeaders(hints []*nodev1.LeaderHint) {
	o.queued.leaders = append(o.queued.leaders, hints...)
}

// PutPong queues the response to a ping, replacing any unsent one.
func (o *Outbox) PutPong(ping uint64) { o.queued.pong = ping }

// Sample describes the use of the outbox by large results, and resets its count of denials.
func (o *Outbox) Sample() share.Sample {
	name := func(account string) string { return strings.TrimSuffix(account, leaseSuffix) }
	return o.bulk.Sample("outbox_bytes", name)
}

// Take removes all output except for some large results. If force is set, the batch yields a frame even if nothing
// was queued.
func (o *Outbox) Take(force bool) Batch {
	b := o.queued
	o.deferred.Serve(0, deferredBytesPerBatch, func(r *bulkReply) (int, bool) {
		o.bulk.Charge(r.account, -int64(r.size))
		b.replies = append(b.replies, r.Reply)
		return r.size, true
	})
	b.More = o.deferred.Len() > 0
	b.force, o.queued, o.bytes = force, Batch{}, 0
	return b
}

// mergeLocate returns the response to send for r. For a Locate that is the merged response of all workers, or nil while
// some are outstanding.
func (o *Outbox) mergeLocate(r *nodev1.Response) *nodev1.Response {
	l := o.locates[r.Id]
	if l == nil {
		return r
	}
	switch {
	case r.Failure != nil:
		l.merged.Failure, l.merged.Leader = r.Failure, r.Leader
	default:
		merged := l.merged.GetLocate()
		merged.Located = append(merged.Located, r.GetLocate().GetLocated()...)
		merged.LeaderHints = append(merged.LeaderHints, r.GetLocate().GetLeaderHints()...)
	}
	l.missing--
	if l.missing > 0 {
		return nil
	}
	delete(o.locates, r.Id)
	if l.merged.Failure != nil {
		l.merged.Result = nil
	} else {
		l.merged.GetLocate().MapGeneration = o.mapGeneration()
	}
	return l.merged
}

// replySize estimates a reply's size in bytes. bulk reports whether it is a large result of a read or renewal.
func replySize(r *worker.Reply) (size int, bulk bool) {
	const overhead = 128
	switch r.Response.GetResult().(type) {
	case *nodev1.Response_Describe, *nodev1.Response_List, *nodev1.Response_ListRegistrations,
		*nodev1.Response_HoldCheck, *nodev1.Response_FindFree:
		size = overhead + r.Response.SizeVT()
		return size, size > maxSmallBytes
	case *nodev1.Response_ForceRelease, *nodev1.Response_TakeOver, *nodev1.Response_Close:
		return overhead + r.Response.SizeVT(), false
	}
	a := r.Response.GetAcquire()
	if g := a.GetGranted(); a != nil && (g == nil || g.Reservation != nil) || r.Response.GetFailure() != nil {
		return overhead + r.Response.SizeVT(), false // it may list holders and a value
	}
	for _, tag := range r.Renewed.GetTags() {
		size += tag.SizeVT()
	}
	return overhead + size, size > maxSmallBytes
}

// leaseSuffix cannot be part of an account's name.
const leaseSuffix = "\x00"

func concernsLease(r *nodev1.Response) bool { return r.GetHoldCheck() != nil }

func bulkAccount(r *worker.Reply) string {
	if r.Renewed != nil || concernsLease(r.Response) {
		return r.Account + leaseSuffix
	}
	return r.Account
}

func bulkRejected(r *nodev1.Response) *lockv1.Failure {
	cause := reason.LimitReached
	if concernsLease(r) {
		cause = reason.ShardOverloaded // the gateway retries
	}
	return &lockv1.Failure{Code: int32(codes.ResourceExhausted),
		Message: "this client has used its share of the node's outbox for this gateway; retry later",
		Detail: &lockv1.ErrorDetail{
			Reason: cause, LimitName: "outbox_bytes", LimitValue: maxBulkBytes, RetryAfterMs: 100,
		}}
}

// Batch is output taken from an Outbox. It shares no state with the outbox, so it can be sent without holding a lock.
type Batch struct {
	// More is set if the outbox has further output, so that Take must be called again.
	More bool

	replies []worker.Reply
	leaders []*nodev1.LeaderHint
	pong    uint64
	force   bool
}

// NextFrame removes and returns the next frame, or nil if none is left. The caller sets NodeTimeMs. A pong goes in the
// first frame, which then carries no replies, because their transmission would inflate the RTT that the gateway
// measures.
func (b *Batch) NextFrame() *nodev1.ExchangeResponse {
	if len(b.replies) == 0 && len(b.leaders) == 0 && b.pong == 0 && !b.force {
		return nil
	}
	f := &nodev1.ExchangeResponse{Leaders: b.leaders, Pong: b.pong}
	if b.pong == 0 {
		f.Responses = slices.Grow(f.Responses, min(len(b.replies), maxFrameReplies))
	}
	k := 0
	for size := 0; b.pong == 0 && k < min(len(b.replies), maxFrameReplies) && size < maxFrameBytes; k++ {
		r := &b.replies[k]
		part, _ := replySize(r)
		size += part
		switch {
		case r.Response != nil:
			f.Responses = append(f.Responses, r.Response)
		case r.Renewed != nil:
			f.Renewed = append(f.Renewed, r.Renewed)
		case r.Hint != nil:
			f.Hints = append(f.Hints, r.Hint)
		}
	}
	*b = Batch{More: b.More, replies: b.replies[k:]}
	return f
}
