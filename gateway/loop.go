package gateway

import (
	"sync"
	"sync/atomic"
	"time"

	"github.com/mortise-lock/mortise/gateway/core"
	"github.com/mortise-lock/mortise/proto/bootclock"
)

// maxInboxInputs bounds the inbox. Beyond it, post blocks.
const maxInboxInputs = 1 << 16

const (
	// maxInboxBytes bounds the client inputs in the inbox that are larger than smallInputBytes.
	maxInboxBytes = 16 << 20
	// smallInputBytes is the size up to which only maxInboxInputs applies, so that a client that sends large
	// frames does not delay the heartbeats of other clients.
	smallInputBytes = 2 << 10
)

// loop is the event loop that owns the core. It must not call post itself, which could deadlock.
type loop struct {
	g     *Gateway
	start time.Duration

	mu       sync.Mutex
	hasSpace sync.Cond // signalled when the inbox was emptied or the loop ended
	inbox    []core.Input
	bytes    int // total size of the inputs in inbox that exceed smallInputBytes
	closed   bool
	wake     chan struct{}

	fastOps atomic.Int64 // approximate number of fast operations in inbox; see shedFast
}

func newLoop(g *Gateway) *loop {
	l := &loop{g: g, start: bootclock.Now(), wake: make(chan struct{}, 1)}
	l.hasSpace.L = &l.mu
	return l
}

// now is the core's clock.
func (l *loop) now() core.Time { return bootclock.Now() - l.start }

// post queues an input for the core. It is a no-op after the loop has stopped.
func (l *loop) post(in core.Input) { l.postSized(in, 0) }

// postSized is like [loop.post] for a client's input, whose size in bytes counts against maxInboxBytes.
func (l *loop) postSized(in core.Input, size int) {
	if size <= smallInputBytes {
		size = 0
	}
	l.mu.Lock()
	for (len(l.inbox) >= maxInboxInputs || size > 0 && l.bytes >= maxInboxBytes) && !l.closed {
		l.hasSpace.Wait()
	}
	if l.closed {
		l.mu.Unlock()
		return
	}
	first := len(l.inbox) == 0
	l.inbox = append(l.inbox, in)
	l.bytes += size
	l.mu.Unlock()
	if first {
		wake(l.wake)
	}
}

// run steps the core until stop is closed.
func (l *loop) run(stop <-chan struct{}) {
	defer func() {
		l.mu.Lock()
		l.closed = true
		l.mu.Unlock()
		l.hasSpace.Broadcast()
	}()
	var (
		batch []core.Input
		out   core.Output
		tick  = core.Input{Kind: core.Tick}
		alarm bootclock.Alarm
	)
	defer alarm.Stop()
	for {
		l.mu.Lock()
		batch, l.inbox, l.bytes = l.inbox, batch[:0], 0
		l.fastOps.Store(0)
		l.mu.Unlock()
		if len(batch) > 0 {
			l.hasSpace.Broadcast()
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
		case <-due:
			alarm.Stop()
		}
	}
}
