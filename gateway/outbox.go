package gateway

import (
	"slices"
	"sync"
	"sync/atomic"

	"github.com/mortise-lock/mortise/gateway/core"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	nodev1 "github.com/mortise-lock/mortise/proto/mortise/node/v1"
	"google.golang.org/protobuf/proto"
)

const (
	// maxStreamBacklog and maxStreamBytes bound the events queued for one client. A client that exceeds
	// either is disconnected.
	maxStreamBacklog = 1 << 16
	maxStreamBytes   = 256 << 20
	// pauseStreamBytes is the backlog above which the gateway stops reading from the client, as backpressure.
	pauseStreamBytes = 4 << 20
	// maxFrameEvents and maxFrameBytes bound one frame to a client.
	maxFrameEvents = 2048
	maxFrameBytes  = 1 << 20
	// maxFrameRequests bounds one frame to a node.
	maxFrameRequests = 4096
	// maxNodeQueueBytes bounds the requests queued for one node and, separately, the renewals.
	maxNodeQueueBytes = 16 << 20
	// numberBytes estimates the encoding of an operation without its strings. It saves the reflection of proto.Size.
	numberBytes = 32
)

// clientOutbox queues events from the loop for the writer of one session stream.
type clientOutbox struct {
	mu       sync.Mutex
	events   []*lockv1.SessionEvent
	bytes    int // estimated size of events
	closed   bool
	hasSpace sync.Cond // signalled when bytes decreases or the outbox is closed
	time     uint64
	pending  bool // a frame is due even without events
	end      bool
	failure  *lockv1.Failure
	wake     chan struct{}
	slow     chan struct{} // signalled when the backlog exceeds its limits or a Send times out
	throttle throttle
	// sendChecks is 0 between Sends, and otherwise 1 plus the number of sweeps that found the current Send blocked.
	sendChecks atomic.Int32
}

func newClientOutbox() *clientOutbox {
	o := &clientOutbox{wake: make(chan struct{}, 1), slow: make(chan struct{}, 1)}
	o.hasSpace.L = &o.mu
	return o
}

// eventSize estimates an event's size in bytes, on the wire and in memory.
func eventSize(e *lockv1.SessionEvent) int {
	const small = 128
	switch v := e.Event.(type) {
	case *lockv1.SessionEvent_Inventory, *lockv1.SessionEvent_Failed, *lockv1.SessionEvent_Ended,
		*lockv1.SessionEvent_Waiting:
		return small + proto.Size(e)
	case *lockv1.SessionEvent_Renewed:
		n := small
		for _, c := range v.Renewed.Acks {
			n += 32 + small*len(c.Events) + inventorySize(c.Inventory)
		}
		return n
	}
	return small
}

func inventorySize(e *lockv1.InventoryEvent) int {
	if e == nil {
		return 0 // without the cost of proto.Size
	}
	return proto.Size(e)
}

// waitForSpace blocks while the backlog exceeds pauseStreamBytes and the outbox is open.
func (o *clientOutbox) waitForSpace() {
	o.mu.Lock()
	for o.bytes > pauseStreamBytes && !o.closed {
		o.hasSpace.Wait()
	}
	o.mu.Unlock()
}

// close unblocks waitForSpace.
func (o *clientOutbox) close() {
	o.mu.Lock()
	o.closed = true
	o.mu.Unlock()
	o.hasSpace.Broadcast()
}

// put queues a frame without blocking. It takes ownership of s.Events.
func (o *clientOutbox) put(s *core.StreamSend) {
	o.mu.Lock()
	if o.events == nil {
		o.events = s.Events
	} else {
		o.events = append(o.events, s.Events...)
	}
	for _, e := range s.Events {
		o.bytes += eventSize(e)
	}
	o.throttle.observe(s)
	o.time, o.pending = s.Time, true
	if s.End {
		o.end, o.failure = true, s.Failure
	}
	slow := len(o.events) > maxStreamBacklog || o.bytes > maxStreamBytes
	o.mu.Unlock()
	if slow {
		wake(o.slow)
	}
	wake(o.wake)
}

// take returns the next frame, if any, and whether the stream ends after it.
func (o *clientOutbox) take() (f *lockv1.SessionResponse, end bool, failure *lockv1.Failure) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.pending {
		n, size := 0, 0
		for n < len(o.events) && n < maxFrameEvents && (n == 0 || size < maxFrameBytes) {
			size += eventSize(o.events[n])
			n++
		}
		f = &lockv1.SessionResponse{ServerTimeMs: o.time, Events: o.events[:n:n]}
		o.events = o.events[n:]
		o.bytes -= size
		o.hasSpace.Broadcast()
		if len(o.events) > 0 {
			return f, false, nil
		}
		o.events, o.pending = nil, false
	}
	return f, o.end, o.failure
}

// wireSize estimates the encoded size of a message to a node.
func wireSize(m proto.Message) int {
	if q, ok := m.(*nodev1.Request); ok && q.OverQuota == nil {
		switch op := q.Op.(type) {
		case *nodev1.Request_Acquire:
			return numberBytes + len(op.Acquire.Name) + len(op.Acquire.Value)
		case *nodev1.Request_Release:
			return numberBytes + len(op.Release.Name)
		case *nodev1.Request_Fast:
			return numberBytes + len(op.Fast.Name) + len(op.Fast.Client)
		}
	}
	return proto.Size(m)
}

// messageQueue is a FIFO queue of at most maxNodeQueueBytes, plus one message.
type messageQueue[M proto.Message] struct {
	messages []M
	sizes    []int
	bytes    int
}

// push appends messages until the queue is full and returns the rest.
func (q *messageQueue[M]) push(messages []M) (rejected []M) {
	const overhead = 256 // estimated bytes that a message takes in memory beyond its wire size
	q.messages = slices.Grow(q.messages, min(len(messages), maxFrameRequests))
	for i, m := range messages {
		if q.bytes >= maxNodeQueueBytes {
			return messages[i:]
		}
		size := overhead + wireSize(m)
		q.messages, q.sizes, q.bytes = append(q.messages, m), append(q.sizes, size), q.bytes+size
	}
	return nil
}

// pop removes the messages for one frame.
func (q *messageQueue[M]) pop() []M {
	n, size := 0, 0
	for ; n < len(q.messages) && n < maxFrameRequests && size < maxFrameBytes; n++ {
		size += q.sizes[n]
	}
	frame := q.messages[:n:n]
	if n == len(q.messages) {
		q.messages, q.sizes = nil, q.sizes[:0]
	} else {
		q.messages, q.sizes = q.messages[n:], q.sizes[n:]
	}
	q.bytes -= size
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

func newNodeOutbox() *nodeOutbox { return &nodeOutbox{wake: make(chan struct{}, 1)} }

// put queues a frame and returns the requests that did not fit. Renewals that do not fit are dropped: the core
// resends them until they are acknowledged.
func (o *nodeOutbox) put(s *core.NodeSend, callers []*nodev1.CallerSample) (rejected []*nodev1.Request) {
	o.mu.Lock()
	rejected = o.requests.push(s.Requests)
	o.renew.push(s.Renew)
	if len(o.callers) == 0 {
		o.callers = callers // while one report is queued, later ones are dropped: they are only statistics
	}
	o.echo, o.pending = s.Echo, true
	o.mu.Unlock()
	wake(o.wake)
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
	o.pending = o.requests.bytes+o.renew.bytes > 0
	return f
}

func wake(c chan struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}
