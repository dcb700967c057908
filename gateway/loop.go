package gateway

import (
	"sync"
	"time"

	"github.com/mortise-lock/mortise/gateway/core"
	"github.com/mortise-lock/mortise/proto/bootclock"
)

// inboxMax bounds the inputs that wait for the loop; posters wait beyond it.
const inboxMax = 1 << 16

const (
	// maxInboxBytes bounds the client inputs in the inbox that are larger than smallInputBytes.
	maxInboxBytes = 16 << 20
	// smallInputBytes is the size up to which only inboxMax applies, so that a client that sends large frames does
	// not delay the heartbeats of other clients.
	smallInputBytes = 2 << 10
)

// loop runs the core. post may be called by anybody but the loop itself.
type loop struct {
	g     *Gateway
	start time.Duration

	mu     sync.Mutex
	room   sync.Cond // signalled when the inbox was emptied or the loop ended
	inbox  []core.Input
	bytes  int // of the large inputs in inbox
	closed bool
	wake   chan struct{}
}

func newLoop(g *Gateway) *loop {
	l := &loop{g: g, start: bootclock.Now(), wake: make(chan struct{}, 1)}
	l.room.L = &l.mu
	return l
}

// now is the core's clock.
func (l *loop) now() core.Time { return bootclock.Now() - l.start }

// post hands an input to the loop. After the loop's end it does nothing.
func (l *loop) post(in core.Input) { l.postSized(in, 0) }

// postSized is post for an input whose size, in bytes, a client controls.
func (l *loop) postSized(in core.Input, size int) {
	if size <= smallInputBytes {
		size = 0
	}
	l.mu.Lock()
	for (len(l.inbox) >= inboxMax || size > 0 && l.bytes >= maxInboxBytes) && !l.closed {
		l.room.Wait()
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
		select {
		case l.wake <- struct{}{}:
		default:
		}
	}
}

// run steps the core until stop is closed.
func (l *loop) run(stop <-chan struct{}) {
	defer func() {
		l.mu.Lock()
		l.closed = true
		l.mu.Unlock()
		l.room.Broadcast()
	}()
	var (
		batch []core.Input
		out   core.Output
		tick  = core.Input{Kind: core.Tick}
		timer = time.NewTimer(time.Hour)
	)
	defer timer.Stop()
	for {
		l.mu.Lock()
		batch, l.inbox, l.bytes = l.inbox, batch[:0], 0
		l.mu.Unlock()
		if len(batch) > 0 {
			l.room.Broadcast()
			l.g.metrics.batch.Observe(float64(len(batch)))
		}
		now := l.now()
		began := time.Now() // l.now is a system call, time.Since none
		for i := range batch {
			l.g.core.Step(&batch[i], now, &out)
		}
		if at, ok := l.g.core.Next(); ok {
			if later := now + time.Since(began); at <= later {
				l.g.core.Step(&tick, later, &out)
			}
		}
		l.g.carryOut(&out, now)
		l.g.grants.follow(batch, out.Nodes, now)
		clear(batch)
		out.Reset()

		d := time.Hour
		if at, ok := l.g.core.Next(); ok {
			d = at - now - time.Since(began)
		}
		if d <= 0 {
			select {
			case <-stop:
				return
			default:
				continue
			}
		}
		timer.Reset(d)
		select {
		case <-stop:
			return
		case <-l.wake:
		case <-timer.C:
		}
	}
}
