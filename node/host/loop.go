package host

import (
	"sync"
	"sync/atomic"
	"time"

	"github.com/mortise-lock/mortise/node/eventloop"
	"github.com/mortise-lock/mortise/node/worker"
	"github.com/mortise-lock/mortise/proto/bootclock"
	"github.com/prometheus/client_golang/prometheus"
)

// Limits of a loop's inbox. The readers of gateway streams block when one is reached.
const (
	maxInboxRequests       = 1 << 16
	maxInboxRenewalBatches = 1 << 10
)

// slowStep is the duration above which a worker step is logged. It is half of the election timeout.
const slowStep = 500 * time.Millisecond

// loop runs one worker in a goroutine. Its methods are safe for concurrent use, but those that block must not be called
// from that goroutine.
type loop struct {
	w *worker.Worker

	mu      sync.Mutex
	notFull sync.Cond // signaled when the inbox is emptied or the loop ends
	inbox   *worker.Input
	calls   []func(*worker.Worker)
	// backlog counts the requests taken from the inbox that the worker may still have queued.
	backlog int
	ended   bool
	wake    chan struct{}
	stop    chan struct{}
	done    chan struct{}
	pauses  atomic.Uint64
	// drained is Output.Drained of the latest step.
	drained atomic.Bool

	repeaterMu sync.Mutex
	repeater   eventloop.Repeater
}

func newLoop(w *worker.Worker) *loop {
	l := &loop{
		w: w, inbox: new(worker.Input), wake: make(chan struct{}, 1), stop: make(chan struct{}),
		done: make(chan struct{}),
	}
	l.notFull.L = &l.mu
	return l
}

// post calls the given function, under the lock, to add events to the input of the next step. It does nothing after the
// loop has ended.
func (l *loop) post(add func(*worker.Input)) {
	l.mu.Lock()
	if !l.ended {
		add(l.inbox)
	}
	l.mu.Unlock()
	notify(l.wake)
}

// postRequests queues requests, and blocks while the inbox is full.
func (l *loop) postRequests(rs []worker.Request) {
	l.mu.Lock()
	for len(l.inbox.Requests)+l.backlog >= maxInboxRequests && !l.ended {
		l.notFull.Wait()
	}
	if !l.ended {
		l.inbox.Requests = append(l.inbox.Requests, rs...)
	}
	l.mu.Unlock()
	notify(l.wake)
}

// postRenewals queues renewals, and blocks while the inbox is full. Blocking harms no lease, since a worker with such a
// backlog is not acknowledging renewals anyway.
func (l *loop) postRenewals(r worker.Renewals) {
	l.mu.Lock()
	for len(l.inbox.Renewals) >= maxInboxRenewalBatches && !l.ended {
		l.notFull.Wait()
	}
	if !l.ended {
		l.inbox.Renewals = append(l.inbox.Renewals, r)
	}
	l.mu.Unlock()
	notify(l.wake)
}

// call runs f between two steps and waits for it. It returns false if the loop has ended.
func (l *loop) call(f func(*worker.Worker)) bool {
	ran := make(chan struct{})
	l.mu.Lock()
	if l.ended {
		l.mu.Unlock()
		return false
	}
	l.calls = append(l.calls, func(w *worker.Worker) { f(w); close(ran) })
	l.mu.Unlock()
	notify(l.wake)
	select {
	case <-ran:
		return true
	case <-l.done:
		return false
	}
}

// dueHeartbeats returns the heartbeats to resend because the worker is stalled.
func (l *loop) dueHeartbeats(now worker.Time) []worker.RaftMessage {
	l.repeaterMu.Lock()
	defer l.repeaterMu.Unlock()
	return l.repeater.Due(now)
}

// close ends the loop and waits for it.
func (l *loop) close() {
	close(l.stop)
	<-l.done
}

func (l *loop) run(proc *process, dispatch func(*loop, *worker.Output), stepSeconds prometheus.Observer) {
	defer close(l.done)
	spare, out := new(worker.Input), new(worker.Output)
	var alarm bootclock.Alarm
	defer alarm.Stop()
	var due <-chan time.Time
	_, paused := proc.readClock()
	for {
		select {
		case <-l.stop:
			l.mu.Lock()
			l.ended = true
			l.mu.Unlock()
			l.notFull.Broadcast()
			return
		case <-l.wake:
		case <-due:
			alarm.Stop()
		}
		l.mu.Lock()
		in, calls := l.inbox, l.calls
		l.inbox, l.calls, l.backlog = spare, nil, l.w.Backlog()+len(in.Requests)
		l.mu.Unlock()
		l.notFull.Broadcast()

		now, total := proc.readClock()
		in.Now, in.ProcessPause, paused = now, int64(total-paused), total
		wall := time.Now()
		in.WallMS = wall.UnixMilli()
		if in.ProcessPause > 0 {
			l.pauses.Add(1)
			proc.log.Warn("process pause detected; extending lease deadlines",
				"for", time.Duration(in.ProcessPause).Round(time.Millisecond))
		}
		in.Ticks = min(in.Ticks, eventloop.MaxTicksPerStep)
		in.Draining = proc.draining.Load()
		in.DiskStalled = proc.diskStall.Load() != nil
		l.w.Step(in, out)
		dispatch(l, out)
		l.repeaterMu.Lock()
		l.repeater.Record(now+worker.Time(time.Since(wall)), in.Ticks, out.Messages)
		l.repeaterMu.Unlock()
		for _, f := range calls {
			f(l.w)
		}
		elapsed := time.Since(wall)
		stepSeconds.Observe(elapsed.Seconds())
		if elapsed > slowStep {
			proc.log.Warn("slow worker step; the node may be short of CPU",
				"duration", elapsed.Round(time.Millisecond), "requests", len(in.Requests), "messages", len(in.Messages),
				"snapshots", len(out.Snapshots))
		}
		eventloop.ResetInput(in)
		spare = in
		if out.Next != 0 {
			// Measure the step's duration with time.Since, because readClock costs a system call.
			due = alarm.Set(time.Duration(out.Next), time.Duration(now)+time.Since(wall))
		}
	}
}
