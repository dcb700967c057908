// Package loop runs a gateway's core in one goroutine, the event loop, and connects the core to the streams of clients.
//
// The reader of each stream puts its input into the loop's inbox, and the writer sends what the loop has put into the
// stream's outbox. In each iteration, the loop takes a batch from the inbox, passes the batch to the core, and flushes
// one frame to each node and stream that has output. Batches grow with the load, up to a bound, so a busy gateway needs
// fewer writes per request. Package inbox decides what a batch contains. The replies to renewals overtake the other
// replies in an outbox.
//
// A slow client must neither stall the loop nor exhaust the memory. No goroutine therefore blocks while it holds a
// mutex, and every queue is bounded:
//
//   - If the inbox is full, renewals block their reader, and other calls are rejected.
//   - If an account's outboxes are full, the stream ends, and the client repeats its calls on another stream.
package loop

import (
	"sync"
	"time"

	"github.com/mortise-lock/mortise/gateway/core"
	"github.com/mortise-lock/mortise/gateway/inbox"
	"github.com/mortise-lock/mortise/internal/await"
	"github.com/mortise-lock/mortise/internal/tenancy/share"
	"github.com/mortise-lock/mortise/proto/bootclock"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/prometheus/client_golang/prometheus"
	"google.golang.org/protobuf/proto"
)

// maxEvents bounds the inputs in the inbox that are not from clients. Beyond it, Post blocks.
const maxEvents = 1 << 16

// Config configures a Loop. All fields are required.
type Config struct {
	// Core belongs to the loop once that runs. SendToNodes and AfterBatch run in the loop, and may use it too.
	Core *core.Core
	// Clock is monotonic, and must count the time for which the host is suspended.
	Clock func() time.Duration
	// SendToNodes executes the output of a batch that concerns the nodes.
	SendToNodes func(*core.Output, core.Time)
	// AfterBatch runs once the clients have their replies, for work that must not delay them.
	AfterBatch func([]core.Input, *core.Output, core.Time)
	// BacklogBytes bounds the replies that clients have not read.
	BacklogBytes int64
	Registry     prometheus.Registerer
}

// A Handler is the State of a core.Call. A call without a State needs no Finish, and must not be Blocking.
type Handler interface {
	// Serve computes the result of a Blocking call, in a goroutine of its own.
	Serve() (proto.Message, *lockv1.Failure)
	// Finish gets the final reply of a call on a Stream, exactly once unless the loop stops first, and may change it.
	// delivered is false if the client will not get the reply, and Finish must then not block.
	Finish(r *core.Reply, delivered bool)
}

// Loop is the event loop that owns the core. It is safe for concurrent use.
type Loop struct {
	cfg     Config
	start   time.Duration
	created time.Time // the inbox's clock counts from it, because time.Since is cheaper than cfg.Clock

	batchSize   prometheus.Histogram
	slowReaders prometheus.Counter

	receivers receiverTable
	backlogs  backlogPool

	mu       sync.Mutex
	hasSpace sync.Cond // signalled when a batch was taken or the loop ended
	inbox    *inbox.Inbox
	closed   bool
	done     chan struct{} // closed together with closed
	wake     chan struct{}
	sample   chan chan<- []share.Sample // requests for the core's resources
}

// New returns a Loop. The caller must call Run.
func New(cfg Config) *Loop {
	l := &Loop{
		cfg: cfg, start: cfg.Clock(), created: time.Now(), done: make(chan struct{}), wake: make(chan struct{}, 1),
		sample: make(chan chan<- []share.Sample), inbox: inbox.New(),
		batchSize: prometheus.NewHistogram(prometheus.HistogramOpts{Name: "mortise_gateway_loop_batch",
			Help:    "Inputs processed per iteration of the event loop.",
			Buckets: prometheus.ExponentialBuckets(1, 4, 8)}),
		slowReaders: prometheus.NewCounter(prometheus.CounterOpts{Name: "mortise_gateway_slow_readers_total",
			Help: "Clients disconnected because they did not read their stream."}),
	}
	cfg.Registry.MustRegister(l.batchSize, l.slowReaders)
	l.hasSpace.L = &l.mu
	l.receivers.byID, l.backlogs.Capacity = map[core.StreamID]receiver{}, cfg.BacklogBytes
	return l
}

// Now is the core's clock.
func (l *Loop) Now() core.Time { return l.cfg.Clock() - l.start }

// Post queues an input that is not from a client. It is a no-op after the loop has stopped. The loop itself
// must not call it, which could deadlock.
func (l *Loop) Post(in core.Input) {
	l.mu.Lock()
	for !l.closed && l.inbox.Events() >= maxEvents {
		l.hasSpace.Wait()
	}
	if !l.closed {
		l.inbox.PostEvent(in)
	}
	l.mu.Unlock()
	await.Notify(l.wake)
}

// postFor is like [Loop.Post] for a client's input. It waits while the sender is blocked, and returns the
// overflow; see inbox.Inbox.Post.
func (l *Loop) postFor(from *inbox.Sender, in core.Input) (overflow []*core.Call) {
	l.mu.Lock()
	if l.closed {
		l.mu.Unlock()
		return nil
	}
	overflow = l.inbox.Post(from, in, time.Since(l.created))
	var unblocked chan struct{}
	if from.Blocked() {
		unblocked = make(chan struct{})
		from.OnUnblocked(func() { close(unblocked) })
	}
	l.mu.Unlock()
	await.Notify(l.wake)
	if unblocked != nil {
		select {
		case <-unblocked:
		case <-l.done:
		}
	}
	return overflow
}

// take removes the next batch from the inbox. It reuses the memory of the previous batch.
func (l *Loop) take(previous []core.Input) (batch []core.Input) {
	l.mu.Lock()
	defer l.mu.Unlock()
	batch = l.inbox.Take(previous, time.Since(l.created))
	l.hasSpace.Broadcast()
	if l.inbox.Len() > 0 {
		await.Notify(l.wake)
	}
	return batch
}

// close drops all later inputs, and unblocks their senders.
func (l *Loop) close() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.closed = true
	l.hasSpace.Broadcast()
	close(l.done)
}

// Run steps the core until stop is closed.
func (l *Loop) Run(stop <-chan struct{}) {
	defer l.close()
	var (
		batch []core.Input
		out   core.Output
		tick  = core.Input{Kind: core.Tick}
		alarm bootclock.Alarm
	)
	defer alarm.Stop()
	for {
		if batch = l.take(batch); len(batch) > 0 {
			l.batchSize.Observe(float64(len(batch)))
		}
		now := l.Now()
		began := time.Now() // time.Since is cheaper than l.Now, which is a system call
		for i := range batch {
			l.cfg.Core.Step(&batch[i], now, &out)
		}
		if at, ok := l.cfg.Core.Next(); ok {
			if later := now + time.Since(began); at <= later {
				l.cfg.Core.Step(&tick, later, &out)
			}
		}
		l.cfg.SendToNodes(&out, now)
		l.dispatch(&out)
		l.cfg.AfterBatch(batch, &out, now)
		clear(batch)
		out.Reset()

		var due <-chan time.Time
		if at, ok := l.cfg.Core.Next(); ok {
			due = alarm.Set(at, now+time.Since(began))
		}
		select {
		case <-stop:
			return
		case <-l.wake:
		case reply := <-l.sample:
			reply <- l.cfg.Core.SampleResources()
		case <-due:
			alarm.Stop()
		}
	}
}

// dispatch executes the output that concerns the clients.
func (l *Loop) dispatch(out *core.Output) {
	for i := range out.Streams {
		if s := &out.Streams[i]; !l.receivers.get(s.Stream).put(s) {
			l.discard(s.Replies)
		}
	}
	l.discard(out.Undeliverable)
	for _, c := range out.Blocking {
		go func() {
			r := &core.Reply{Call: c}
			r.Response, r.Failure = c.State.(Handler).Serve()
			l.Post(core.Input{Kind: core.CallServed, Reply: r})
		}()
	}
}

// discard completes the calls whose replies no client will get. It does not block.
func (l *Loop) discard(replies []core.Reply) {
	for i := range replies {
		if r := &replies[i]; !r.More {
			l.Undo(*r)
			if h, ok := r.Call.State.(Handler); ok {
				h.Finish(r, false)
			}
		}
	}
}

// Undo cancels the grant in a reply that its client did not get, if the client could not do so itself (G8). It does not
// block: the inputs are bounded by the calls that the core has admitted.
func (l *Loop) Undo(r core.Reply) {
	if !r.NeedsUndo() {
		return
	}
	l.mu.Lock()
	l.inbox.PostEvent(core.Input{Kind: core.CallUndelivered, Reply: new(r)})
	l.mu.Unlock()
	await.Notify(l.wake)
}

// SampleResources is like core.Core.SampleResources, but includes the inbox and the outboxes. It waits for the loop,
// and returns nil if that has stopped.
func (l *Loop) SampleResources() (samples []share.Sample) {
	reply := make(chan []share.Sample, 1)
	select {
	case l.sample <- reply:
		samples = <-reply
	case <-l.done:
		return nil
	}
	l.mu.Lock()
	samples = append(samples, l.inbox.SampleResources()...)
	l.mu.Unlock()
	l.backlogs.Lock()
	defer l.backlogs.Unlock()
	return append(samples, l.backlogs.Sample("gateway_unread_replies", func(account string) string { return account }))
}
