package disk

import (
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/mortise-lock/mortise/internal/await"
)

// Stall describes a file operation that has been in flight for at least Options.StallThreshold.
type Stall struct {
	// Op is the operation, such as "syncing", and Path its file.
	Op, Path string
	// Duration is the time elapsed so far, excluding process pauses.
	Duration time.Duration
}

// String formats the stall with its duration in whole seconds.
func (s Stall) String() string {
	return fmt.Sprintf("%s %s has taken %v so far", s.Op, s.Path, s.Duration.Truncate(time.Second))
}

const (
	// stallCheckInterval is the longest interval between checks of the operations in flight.
	stallCheckInterval = 100 * time.Millisecond
	// stallLogInterval is the interval between warnings about one stall.
	stallLogInterval = 10 * time.Second
)

// stallDetector times file operations. Its clock advances by a bounded amount per tick, so that a process
// pause or host suspend is not mistaken for a disk stall.
type stallDetector struct {
	slowThreshold, stallThreshold, timeout time.Duration // see Options
	log                                    *slog.Logger
	onStall                                func(Stall)
	fail                                   func(error)

	clock      atomic.Int64 // ns
	slowOps    atomic.Uint64
	mu         sync.Mutex
	ops        []*operation // in flight, oldest first
	current    atomic.Pointer[Stall]
	lastLogged time.Duration // stall duration at the last warning; used only by stallDetector.run

	stop, done chan struct{}
}

type operation struct {
	op, path string
	start    int64
}

func newStallDetector(o *Options, fail func(error)) *stallDetector {
	return &stallDetector{slowThreshold: o.SlowThreshold, stallThreshold: o.StallThreshold, timeout: o.StallTimeout,
		log: o.Logger, onStall: o.OnStall, fail: fail,
		stop: make(chan struct{}), done: make(chan struct{})}
}

// begin registers a file operation. The caller must pass the result to stallDetector.end when it completes.
func (p *stallDetector) begin(op, path string) *operation {
	p.mu.Lock()
	defer p.mu.Unlock()
	o := &operation{op, path, p.clock.Load()}
	p.ops = append(p.ops, o)
	return o
}

func (p *stallDetector) end(o *operation) {
	p.mu.Lock()
	defer p.mu.Unlock()
	i := slices.Index(p.ops, o)
	p.ops = slices.Delete(p.ops, i, i+1)
	if time.Duration(p.clock.Load()-o.start) >= p.slowThreshold {
		p.slowOps.Add(1)
	}
}

// oldest returns the longest-running operation in flight, or the zero Stall.
func (p *stallDetector) oldest() Stall {
	p.mu.Lock()
	defer p.mu.Unlock()
	if len(p.ops) == 0 {
		return Stall{}
	}
	o := p.ops[0]
	return Stall{o.op, o.path, time.Duration(p.clock.Load() - o.start)}
}

// run calls tick periodically, until close is called or a stall fails the store.
func (p *stallDetector) run() {
	defer close(p.done)
	interval := max(min(stallCheckInterval, p.stallThreshold/4), time.Millisecond)
	for last := time.Now(); ; {
		select {
		case <-p.stop:
			return
		case <-await.Next(interval):
		}
		now := time.Now()
		if !p.tick(min(now.Sub(last), 2*interval)) {
			return
		}
		last = now
	}
}

// tick advances the clock and reports the start, continuation or end of a stall. If the stall has reached the
// timeout, it fails the store and returns false.
func (p *stallDetector) tick(passed time.Duration) bool {
	p.clock.Add(int64(passed))
	s := p.oldest()
	switch was := p.current.Load(); {
	case s.Duration >= p.stallThreshold:
		if was == nil || s.Duration >= p.lastLogged+stallLogInterval || s.Duration < p.lastLogged {
			p.lastLogged = s.Duration
			p.log.Warn("disk stall detected", "operation", s.Op, "file", s.Path,
				"duration", s.Duration.Round(100*time.Millisecond), "exit_after", p.timeout)
		}
		p.publish(&s)
	case was != nil:
		p.log.Info("disk stall ended")
		p.publish(nil)
	}
	if s.Duration < p.timeout {
		return true
	}
	p.fail(fmt.Errorf("%w: %v; check the disk, then restart the node (no acknowledged write is lost)", ErrStalled, s))
	return false
}

func (p *stallDetector) publish(s *Stall) {
	p.current.Store(s)
	if p.onStall == nil {
		return
	}
	if s == nil {
		s = &Stall{}
	}
	p.onStall(*s)
}

// close stops the detector's goroutine and waits for it to exit.
func (p *stallDetector) close() {
	close(p.stop)
	<-p.done
}

// FS returns the store's file system with stall detection, for other files on the same disk. A stall on those
// files also fails the store.
func (s *Store) FS() vfs.FS { return s.timed }
