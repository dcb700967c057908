// Package loop runs a gateway's core in one goroutine, the event loop, and connects it to the streams of clients.
//
// Readers put their input into the loop's inbox, and each writer sends what the loop has put into its outbox. In each
// iteration, the loop takes a batch from the inbox, passes it to the core, and flushes one frame to each node and
// stream that has output. Batches grow with the load, up to a bound, so a busy gateway needs fewer writes per request.
// Accounts take turns in the inbox, so that one caller's flood does not queue ahead of all other callers. Renewals
// overtake their stream's other calls in the inbox, and its other replies in the outbox.
//
// A slow client must neither stall the loop nor exhaust the memory. No goroutine therefore blocks while it holds a
// mutex, and every queue is bounded:
//
//   - If the inbox is full, its producers block.
//   - If an account's outboxes are full, the stream ends, and the client repeats its calls on another stream.
package loop

import (
	"strings"
	"sync"
	"time"

	"github.com/mortise-lock/mortise/gateway/core"
	"github.com/mortise-lock/mortise/internal/await"
	"github.com/mortise-lock/mortise/internal/tenancy/share"
	"github.com/mortise-lock/mortise/proto/bootclock"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/prometheus/client_golang/prometheus"
	"google.golang.org/protobuf/proto"
)

const (
	// maxEvents bounds the inputs in the inbox that are not from clients. Beyond it, Post blocks.
	maxEvents = 1 << 16
	// maxInboxBytes bounds the clients' inputs that wait in the inbox while their senders continue.
	maxInboxBytes = 4 << 20
	// batchBytes bounds the clients' inputs in one batch, and with them the time that it takes, except for turnBytes.
	batchBytes = 256 << 10
	// turnBytes is the part of each account's inputs that a batch takes even beyond batchBytes. On a saturated
	// machine the loop runs about as often as each stream's reader, so batches of a fixed size would fall behind many
	// modest accounts.
	turnBytes = 16 << 10
	// inputBytes is the charge for an input apart from its content.
	inputBytes = 512
)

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
//
// Its time is divided equally among the accounts that have inputs waiting, by the inputs' sizes. An account with little
// work therefore waits for one batch and at most one input of each other account, however much those have queued.
type Loop struct {
	cfg   Config
	start time.Duration

	batchSize   prometheus.Histogram
	slowReaders prometheus.Counter

	receivers receiverTable
	backlogs  backlogPool

	mu       sync.Mutex
	hasSpace sync.Cond    // signalled when a batch was taken or the loop ended
	events   []core.Input // not from clients; each batch takes all
	clients  share.Queue[clientInput]
	bytes    share.Pool[string] // of the inputs in clients whose senders do not wait
	closed   bool
	done     chan struct{} // closed together with closed
	wake     chan struct{}
	sample   chan chan<- []share.Sample // requests for the core's resources
}

// sender keeps the inputs of one lane of a stream in order, even if its account changes. Loop.mu guards it.
type sender struct {
	account string // of the queued inputs
	queued  int
}

// clientInput is an input that waits for its account's turn.
type clientInput struct {
	core.Input
	from  *sender
	bytes int64
	taken chan struct{} // not nil if the sender waits until the input is in a batch
}

// New returns a Loop. The caller must call Run.
func New(cfg Config) *Loop {
	l := &Loop{
		cfg: cfg, start: cfg.Clock(), done: make(chan struct{}), wake: make(chan struct{}, 1),
		sample: make(chan chan<- []share.Sample),
		batchSize: prometheus.NewHistogram(prometheus.HistogramOpts{Name: "mortise_gateway_loop_batch",
			Help:    "Inputs processed per iteration of the event loop.",
			Buckets: prometheus.ExponentialBuckets(1, 4, 8)}),
		slowReaders: prometheus.NewCounter(prometheus.CounterOpts{Name: "mortise_gateway_slow_readers_total",
			Help: "Clients disconnected because they did not read their stream."}),
	}
	cfg.Registry.MustRegister(l.batchSize, l.slowReaders)
	l.hasSpace.L, l.bytes.Capacity, l.clients.MinWork = &l.mu, maxInboxBytes, turnBytes
	l.receivers.byID, l.backlogs.Capacity = map[core.StreamID]receiver{}, cfg.BacklogBytes
	return l
}

// Now is the core's clock.
func (l *Loop) Now() core.Time { return l.cfg.Clock() - l.start }

// Post queues an input that is not from a client. It is a no-op after the loop has stopped. The loop itself
// must not call it, which could deadlock.
func (l *Loop) Post(in core.Input) {
	l.mu.Lock()
	for !l.closed && len(l.events) >= maxEvents {
		l.hasSpace.Wait()
	}
	if !l.closed {
		l.events = append(l.events, in)
	}
	l.mu.Unlock()
	await.Notify(l.wake)
}

// postFor is like [Loop.Post] for a client's input. size estimates its memory and work, in bytes. If the account has
// used up its share of the inbox, postFor waits for the input's turn.
func (l *Loop) postFor(from *sender, account string, in core.Input, size int) {
	c := clientInput{Input: in, from: from, bytes: int64(inputBytes + size)}
	l.mu.Lock()
	if l.closed {
		l.mu.Unlock()
		return
	}
	from.queued++
	if from.queued == 1 {
		from.account = account
	}
	if from.account != account || !l.bytes.Take(account, c.bytes) {
		c.taken = make(chan struct{})
	}
	l.clients.Push(from.account, c)
	l.mu.Unlock()
	await.Notify(l.wake)
	if c.taken != nil {
		select {
		case <-c.taken:
		case <-l.done:
		}
	}
}

// awaitQueued returns when the inputs that a sender has queued are in a batch.
func (l *Loop) awaitQueued(from *sender) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for !l.closed && from.queued > 0 {
		l.hasSpace.Wait()
	}
}

// take removes the next batch from the inbox. It reuses the memory of the previous one.
func (l *Loop) take(previous []core.Input) (batch []core.Input) {
	l.mu.Lock()
	defer l.mu.Unlock()
	batch, l.events = l.events, previous[:0]
	l.hasSpace.Broadcast()
	l.clients.Serve(0, batchBytes, func(c *clientInput) (int, bool) {
		batch = append(batch, c.Input)
		c.from.queued--
		if c.taken != nil {
			close(c.taken)
		} else {
			l.bytes.Charge(c.from.account, -c.bytes)
		}
		return int(c.bytes), true
	})
	if l.clients.Len() > 0 {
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
	l.events = append(l.events, core.Input{Kind: core.CallUndelivered, Reply: new(r)})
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
	name := func(account string) string { return strings.TrimSuffix(account, renewalsSuffix) }
	l.mu.Lock()
	samples = append(samples, l.bytes.Sample("gateway_inbox", name))
	l.mu.Unlock()
	l.backlogs.Lock()
	defer l.backlogs.Unlock()
	return append(samples, l.backlogs.Sample("gateway_unread_replies", name))
}
