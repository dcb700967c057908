package workerpool

import (
	"sync"
	"sync/atomic"
	"time"

	"github.com/mortise-lock/mortise/internal/await"
	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	"github.com/mortise-lock/mortise/node/eventloop"
	"github.com/mortise-lock/mortise/node/internal/process"
	"github.com/mortise-lock/mortise/node/worker"
	"github.com/mortise-lock/mortise/proto/bootclock"
)

// Limits of a loop's inbox. The readers of gateway streams block when one is reached. Each step empties the inbox.
const (
	maxInboxRequests       = 1 << 16
	maxInboxRenewalBatches = 1 << 10
)

// slowStep is the duration above which a worker step is logged. It is half of the election timeout.
const slowStep = 500 * time.Millisecond

// Loop runs one worker in a goroutine. Its methods are safe for concurrent use, but those that block must not be called
// from that goroutine.
type Loop struct {
	w *worker.Worker

	mu      sync.Mutex
	notFull sync.Cond // signaled when the inbox is emptied or the loop ends
	inbox   *worker.Input
	calls   []func(*worker.Worker)
	ended   bool
	wake    chan struct{}
	stop    chan struct{}
	done    chan struct{}
	// busy is the total duration of the steps. Only the loop's goroutine uses it.
	busy time.Duration

	// These are from the Output of the latest step.
	drained    atomic.Bool
	impairment atomic.Uint32

	repeaterMu sync.Mutex
	repeater   eventloop.Repeater
}

func newLoop(w *worker.Worker) *Loop {
	l := &Loop{
		w: w, inbox: new(worker.Input), wake: make(chan struct{}, 1), stop: make(chan struct{}),
		done: make(chan struct{}),
	}
	l.notFull.L = &l.mu
	return l
}

// Post calls the given function, under the lock, to add events to the input of the next step. It does nothing after the
// loop has ended.
func (l *Loop) Post(add func(*worker.Input)) {
	l.postUnless(func(*worker.Input) bool { return false }, add)
}

// postUnless is like Post, but blocks while the inbox is full.
func (l *Loop) postUnless(full func(*worker.Input) bool, add func(*worker.Input)) {
	l.mu.Lock()
	for !l.ended && full(l.inbox) {
		l.notFull.Wait()
	}
	if !l.ended {
		add(l.inbox)
	}
	l.mu.Unlock()
	await.Notify(l.wake)
}

// PostRequests blocks while the inbox is full.
func (l *Loop) PostRequests(rs []worker.Request) {
	l.postUnless(func(in *worker.Input) bool { return len(in.Requests) >= maxInboxRequests },
		func(in *worker.Input) { in.Requests = append(in.Requests, rs...) })
}

// PostRenewals may block without harm to a lease, since a worker with such a backlog acknowledges no renewals anyway.
func (l *Loop) PostRenewals(r worker.Renewals) {
	l.postUnless(func(in *worker.Input) bool { return len(in.Renewals) >= maxInboxRenewalBatches },
		func(in *worker.Input) { in.Renewals = append(in.Renewals, r) })
}

// Call runs f between two steps and waits for it. It returns false if the loop has ended.
func (l *Loop) Call(f func(*worker.Worker)) bool {
	ran := make(chan struct{})
	l.mu.Lock()
	if l.ended {
		l.mu.Unlock()
		return false
	}
	l.calls = append(l.calls, func(w *worker.Worker) { f(w); close(ran) })
	l.mu.Unlock()
	await.Notify(l.wake)
	select {
	case <-ran:
		return true
	case <-l.done:
		return false
	}
}

// AddLoad adds the worker's part to a node's load report.
func (l *Loop) AddLoad(r *nodev1.LoadResponse) {
	l.Call(func(w *worker.Worker) { w.AddLoad(r, l.busy) })
}

// dueHeartbeats returns the heartbeats to resend because the worker is stalled.
func (l *Loop) dueHeartbeats(now worker.Time) []worker.RaftMessage {
	l.repeaterMu.Lock()
	defer l.repeaterMu.Unlock()
	return l.repeater.Due(now)
}

// Close ends the loop and waits for it.
func (l *Loop) Close() {
	close(l.stop)
	<-l.done
}

func (l *Loop) run(proc *process.Process, hooks Hooks) {
	defer close(l.done)
	spare, out := new(worker.Input), new(worker.Output)
	var alarm bootclock.Alarm
	defer alarm.Stop()
	var due <-chan time.Time
	_, paused := proc.ReadClock()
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
		l.inbox, l.calls = spare, nil
		l.mu.Unlock()
		l.notFull.Broadcast()

		now, total := proc.ReadClock()
		in.Now, in.ProcessPause, paused = now, int64(total-paused), total
		wall := time.Now()
		in.WallMS = proc.Config.Wall().UnixMilli()
		if in.ProcessPause > 0 {
			proc.Log.Warn("process pause detected; extending lease deadlines",
				"for", time.Duration(in.ProcessPause).Round(time.Millisecond))
		}
		in.Ticks = min(in.Ticks, eventloop.MaxTicksPerStep)
		hooks.Prepare(in)
		l.w.Step(in, out)
		hooks.Dispatch(l, out)
		l.drained.Store(out.Drained)
		l.impairment.Store(uint32(out.Impairment))
		l.repeaterMu.Lock()
		l.repeater.Record(now+time.Since(wall), in.Ticks, out.Messages)
		l.repeaterMu.Unlock()
		for _, f := range calls {
			f(l.w)
		}
		elapsed := time.Since(wall)
		l.busy += elapsed
		hooks.Seconds.Observe(elapsed.Seconds())
		if elapsed > slowStep {
			proc.Log.Warn("slow worker step; the node may be short of CPU",
				"duration", elapsed.Round(time.Millisecond), "requests", len(in.Requests), "messages", len(in.Messages),
				"snapshots", len(out.Snapshots))
		}
		eventloop.ResetInput(in)
		spare = in
		if out.Next != 0 {
			// Measure the step's duration with time.Since, because ReadClock costs a system call.
			due = alarm.Set(time.Duration(out.Next), time.Duration(now)+time.Since(wall))
		}
	}
}
