package workerpool

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/mortise-lock/mortise/internal/await"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/node/eventloop"
	"github.com/mortise-lock/mortise/node/internal/process"
	"github.com/mortise-lock/mortise/node/logstore"
	"github.com/mortise-lock/mortise/node/worker"
	"github.com/mortise-lock/mortise/placement/load"
	"github.com/mortise-lock/mortise/shard"
)

const (
	// LeaderPollInterval is the polling interval of waits for a leadership change.
	LeaderPollInterval = 20 * time.Millisecond
	// captureTimeout bounds a replica's wait for the index at which to hash its state.
	captureTimeout = 2 * time.Second
)

// Pool runs a node's workers and routes input to them by shard. It implements lifecycle.Workers and is safe for
// concurrent use.
type Pool struct {
	proc  *process.Process
	Loops []*Loop
	// calls has a channel for the result of each call that is awaited, by ID.
	calls      sync.Map
	lastCallID atomic.Uint64
}

// New returns a pool that queues input until Start.
func New(proc *process.Process, workers []*worker.Worker) *Pool {
	p := &Pool{proc: proc}
	for _, w := range workers {
		p.Loops = append(p.Loops, newLoop(w))
	}
	return p
}

// Hooks connect the workers to the node. Each loop calls them in its own goroutine, so they must not block.
type Hooks struct {
	// Prepare completes the input of a step.
	Prepare func(*worker.Input)
	// Dispatch executes its output.
	Dispatch func(*Loop, *worker.Output)
	// Seconds receives its duration.
	Seconds prometheus.Observer
}

// Start starts the loops and their ticker.
func (p *Pool) Start(hooks Hooks) {
	for _, l := range p.Loops {
		go l.run(p.proc, hooks)
		await.Notify(l.wake)
	}
	p.tick()
}

// tick generates Raft ticks in the background until the node stops.
func (p *Pool) tick() {
	// Ticks must fall due just before the timer fires. Otherwise its jitter could yield none, and then two.
	ticker := eventloop.Ticker{Last: p.proc.Config.Now() - await.Phase(eventloop.TickInterval)}
	p.proc.Every(eventloop.TickInterval, func() {
		now, _ := p.proc.ReadClock()
		ticks := ticker.Advance(now)
		p.PostAll(func(in *worker.Input) { in.Ticks += ticks })
	})
}

// RepeatHeartbeats resends the heartbeats of stalled workers until the node stops. It must not share the goroutine of
// tick: waiting for a lock that a stalled worker holds would count as a process pause there.
func (p *Pool) RepeatHeartbeats(send func([]worker.RaftMessage)) {
	p.proc.Every(eventloop.TickInterval, func() {
		for _, l := range p.Loops {
			send(l.dueHeartbeats(p.proc.Config.Now()))
		}
	})
}

func (p *Pool) Count() int { return len(p.Loops) }

func (p *Pool) Inspect(id shard.ID, f func(*worker.Worker)) bool { return p.LoopOf(id).Call(f) }

// LoopOf returns the loop whose worker runs a shard's replica.
func (p *Pool) LoopOf(id shard.ID) *Loop { return p.Loops[eventloop.WorkerOf(id, len(p.Loops))] }

// PostAll calls Post on every loop.
func (p *Pool) PostAll(add func(*worker.Input)) {
	for _, l := range p.Loops {
		l.Post(add)
	}
}

// DeliverSynced passes durable log writes to their workers, in order.
func (p *Pool) DeliverSynced(writes []logstore.Append) {
	byLoop := make([][]logstore.Append, len(p.Loops))
	for _, a := range writes {
		i := eventloop.WorkerOf(a.Shard, len(p.Loops))
		byLoop[i] = append(byLoop[i], a)
	}
	for i, as := range byLoop {
		if len(as) > 0 {
			p.Loops[i].Post(func(in *worker.Input) { in.Synced = append(in.Synced, as...) })
		}
	}
}

// Deliver passes inbound Raft messages to their workers.
func (p *Pool) Deliver(ms []worker.RaftMessage) {
	byLoop := make([][]worker.RaftMessage, len(p.Loops))
	for k := range ms {
		eventloop.Route(&ms[k], len(p.Loops), func(i int, m worker.RaftMessage) { byLoop[i] = append(byLoop[i], m) })
	}
	for i, b := range byLoop {
		if len(b) > 0 {
			p.Loops[i].Post(func(in *worker.Input) { in.Messages = append(in.Messages, b...) })
		}
	}
}

// Impairment returns the highest impairment that a worker reports. It does not block.
func (p *Pool) Impairment() (highest load.Impairment) {
	for _, l := range p.Loops {
		highest = max(highest, load.Impairment(l.impairment.Load()))
	}
	return highest
}

// AwaitDrained waits until all workers of a draining node have transferred their leaderships. It returns false if ctx
// ends first.
func (p *Pool) AwaitDrained(ctx context.Context) bool {
	for {
		drained := true
		for _, l := range p.Loops {
			await.Notify(l.wake)
			drained = drained && l.drained.Load()
		}
		if drained || !await.Sleep(ctx, LeaderPollInterval) {
			return drained
		}
	}
}

// TransferLeader transfers the leadership of a shard that this node leads, and waits for the result.
func (p *Pool) TransferLeader(
	ctx context.Context, q *placementv1.TransferLeaderRequest,
) (*placementv1.TransferLeaderResponse, error) {
	done, err := p.Call(ctx, worker.Call{Shard: shard.ID(q.Shard), TransferTo: worker.NodeID(q.ToNode)})
	switch {
	case err != nil:
		return nil, err
	case done.Err == nil:
		return &placementv1.TransferLeaderResponse{LeaderNode: uint64(done.Leader)}, nil
	case errors.Is(done.Err, worker.ErrTransferTarget), errors.Is(done.Err, worker.ErrTransferImpaired):
		return nil, status.Errorf(codes.FailedPrecondition, "to_node: %v", done.Err)
	default:
		return nil, status.Errorf(codes.Unavailable, "shard %d: %v; try again", q.Shard, done.Err)
	}
}

// Call passes c to the worker of its shard under a new ID, and waits for the result. If ctx ends first, it returns a
// gRPC status error, and the result is worker.ErrOutcomeUnknown.
func (p *Pool) Call(ctx context.Context, c worker.Call) (worker.CallResult, error) {
	c.ID = p.lastCallID.Add(1)
	result := make(chan worker.CallResult, 1)
	p.calls.Store(c.ID, result)
	defer p.calls.Delete(c.ID)
	p.LoopOf(c.Shard).Post(func(in *worker.Input) { in.Calls = append(in.Calls, c) })
	select {
	case r := <-result:
		return r, nil
	case <-ctx.Done():
		return worker.CallResult{Err: worker.ErrOutcomeUnknown}, status.FromContextError(ctx.Err()).Err()
	}
}

// Complete passes a result to its caller, if that is still waiting. It does not block.
func (p *Pool) Complete(r worker.CallResult) {
	if result, ok := p.calls.LoadAndDelete(r.ID); ok {
		result.(chan worker.CallResult) <- r
	}
}

// Capture returns a view of a replica's state at index, or else the replica's applied index.
func (p *Pool) Capture(
	ctx context.Context, id shard.ID, replica, index uint64,
) (view worker.StateView, applied uint64, _ error) {
	done, found := make(chan struct{}), false
	c := &worker.Capture{Shard: id, Replica: replica, Index: index, Done: func(v worker.StateView) {
		view = v
		close(done)
	}}
	if !p.Inspect(id, func(w *worker.Worker) { applied, found = w.StartCapture(c) }) {
		return nil, 0, process.ErrStopping
	}
	if !found {
		return nil, 0, status.Error(codes.NotFound, "the replica has no state yet, or was removed")
	}
	if applied < index {
		select {
		case <-done:
		case <-ctx.Done():
		case <-time.After(captureTimeout):
		}
	}
	// Done cannot run after this call, whether or not the loop has ended.
	p.Inspect(id, func(w *worker.Worker) { w.StopCapture(c); applied = w.Applied(id) })
	return view, applied, nil
}
