package gateway

import (
	"sync"
	"time"

	"github.com/mortise-lock/mortise/gateway/core"
	"github.com/mortise-lock/mortise/internal/await"
	"github.com/mortise-lock/mortise/internal/tenancy/share"
	"github.com/mortise-lock/mortise/proto/bootclock"
)

const (
	// maxEvents bounds the inputs in the inbox that are not from clients. Beyond it, post blocks.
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

// loop is the event loop that owns the core. It must not call post itself, which could deadlock.
//
// Its time is divided equally among the accounts that have inputs waiting, by the inputs' sizes. An account with little
// work therefore waits for one batch and at most one input of each other account, however much those have queued.
type loop struct {
	g     *Gateway
	start time.Duration

	mu       sync.Mutex
	hasSpace sync.Cond    // signalled when events was emptied or the loop ended
	events   []core.Input // not from clients; each batch takes all
	clients  share.Queue[clientInput]
	bytes    share.Pool[string] // of the inputs in clients whose senders do not wait
	closed   bool
	done     chan struct{} // closed together with closed
	wake     chan struct{}
	sample   chan chan<- []share.Sample // requests for the core's resources
}

// sender keeps the inputs of one stream or call in order, even if its account changes. loop.mu guards it.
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

func newLoop(g *Gateway) *loop {
	l := &loop{g: g, start: bootclock.Now(), done: make(chan struct{}), wake: make(chan struct{}, 1),
		sample: make(chan chan<- []share.Sample)}
	l.hasSpace.L, l.bytes.Capacity, l.clients.MinWork = &l.mu, maxInboxBytes, turnBytes
	return l
}

// now is the core's clock.
func (l *loop) now() core.Time { return bootclock.Now() - l.start }

// post queues an input that is not from a client. It is a no-op after the loop has stopped.
func (l *loop) post(in core.Input) {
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

// postFor is like [loop.post] for a client's input. size estimates its memory and work, in bytes. If the account has
// used up its share of the inbox, postFor waits for the input's turn.
func (l *loop) postFor(from *sender, account string, in core.Input, size int) {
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

// take removes the next batch from the inbox. It reuses the memory of the previous one.
func (l *loop) take(previous []core.Input) (batch []core.Input) {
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
func (l *loop) close() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.closed = true
	l.hasSpace.Broadcast()
	close(l.done)
}

// run steps the core until stop is closed.
func (l *loop) run(stop <-chan struct{}) {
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
			l.g.metrics.batch.Observe(float64(len(batch)))
		}
		now := l.now()
		began := time.Now() // time.Since is cheaper than l.now, which is a system call
		for i := range batch {
			l.g.core.Step(&batch[i], now, &out)
		}
		if at, ok := l.g.core.Next(); ok {
			if later := now + time.Since(began); at <= later {
				l.g.core.Step(&tick, later, &out)
			}
		}
		l.g.dispatch(&out, now)
		l.g.grants.observe(batch, out.Nodes, now)
		l.g.metrics.tiers.observeFast(out.FastOutcomes)
		l.g.fastNames.observe(out.FastOutcomes, now)
		clear(batch)
		out.Reset()

		var due <-chan time.Time
		if at, ok := l.g.core.Next(); ok {
			due = alarm.Set(at, now+time.Since(began))
		}
		select {
		case <-stop:
			return
		case <-l.wake:
		case reply := <-l.sample:
			reply <- l.g.core.SampleResources()
		case <-due:
			alarm.Stop()
		}
	}
}
