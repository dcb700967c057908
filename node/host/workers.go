package host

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
	"github.com/mortise-lock/mortise/node/logstore"
	"github.com/mortise-lock/mortise/node/worker"
	"github.com/mortise-lock/mortise/shard"
)

const (
	// leaderPollInterval is the polling interval of waits for a leadership change.
	leaderPollInterval = 20 * time.Millisecond
	// captureTimeout bounds a replica's wait for the index at which to hash its state.
	captureTimeout = 2 * time.Second
)

// workerPool runs a node's workers and routes input to them by shard. It implements lifecycle.Workers and is safe for
// concurrent use.
type workerPool struct {
	proc  *process
	loops []*loop
	// calls has a channel for the result of each call that is awaited, by ID.
	calls      sync.Map
	lastCallID atomic.Uint64
}

func newWorkerPool(proc *process, workers []*worker.Worker) *workerPool {
	p := &workerPool{proc: proc}
	for _, w := range workers {
		p.loops = append(p.loops, newLoop(w))
	}
	return p
}

// stepHooks connect the workers to the node. Each loop calls them in its own goroutine, so they must not block.
type stepHooks struct {
	// prepare completes the input of a step.
	prepare func(*worker.Input)
	// dispatch executes its output.
	dispatch func(*loop, *worker.Output)
	// seconds receives its duration.
	seconds prometheus.Observer
}

// start starts the loops and their ticker.
func (p *workerPool) start(hooks stepHooks) {
	for _, l := range p.loops {
		go l.run(p.proc, hooks)
		await.Notify(l.wake)
	}
	p.tick()
}

// tick generates Raft ticks in the background until the node stops.
func (p *workerPool) tick() {
	// Ticks must fall due just before the timer fires. Otherwise its jitter could yield none, and then two.
	ticker := eventloop.Ticker{Last: p.proc.cfg.now() - await.Phase(eventloop.TickInterval)}
	p.proc.every(eventloop.TickInterval, func() {
		now, _, _ := p.proc.readClock()
		ticks := ticker.Advance(now)
		p.postAll(func(in *worker.Input) { in.Ticks += ticks })
	})
}

// repeatHeartbeats resends the heartbeats of stalled workers until the node stops. It must not share the goroutine of
// tick: waiting for a lock that a stalled worker holds would count as a process pause there.
func (p *workerPool) repeatHeartbeats(send func([]worker.RaftMessage)) {
	p.proc.every(eventloop.TickInterval, func() {
		for _, l := range p.loops {
			send(l.dueHeartbeats(p.proc.cfg.now()))
		}
	})
}

func (p *workerPool) Count() int { return len(p.loops) }

func (p *workerPool) Inspect(id shard.ID, f func(*worker.Worker)) bool { return p.loopOf(id).call(f) }

func (p *workerPool) loopOf(id shard.ID) *loop { return p.loops[eventloop.WorkerOf(id, len(p.loops))] }

func (p *workerPool) postAll(add func(*worker.Input)) {
	for _, l := range p.loops {
		l.post(add)
	}
}

// deliverSynced passes durable log writes to their workers, in order.
func (p *workerPool) deliverSynced(writes []logstore.Append) {
	byLoop := make([][]logstore.Append, len(p.loops))
	for _, a := range writes {
		i := eventloop.WorkerOf(a.Shard, len(p.loops))
		byLoop[i] = append(byLoop[i], a)
	}
	for i, as := range byLoop {
		if len(as) > 0 {
			p.loops[i].post(func(in *worker.Input) { in.Synced = append(in.Synced, as...) })
		}
	}
}

// deliver passes inbound Raft messages to their workers.
func (p *workerPool) deliver(ms []worker.RaftMessage) {
	byLoop := make([][]worker.RaftMessage, len(p.loops))
	for k := range ms {
		eventloop.Route(&ms[k], len(p.loops), func(i int, m worker.RaftMessage) { byLoop[i] = append(byLoop[i], m) })
	}
	for i, b := range byLoop {
		if len(b) > 0 {
			p.loops[i].post(func(in *worker.Input) { in.Messages = append(in.Messages, b...) })
		}
	}
}

// awaitDrained waits until all workers of a draining node have transferred their leaderships. It returns false if ctx
// ends first.
func (p *workerPool) awaitDrained(ctx context.Context) bool {
	for {
		drained := true
		for _, l := range p.loops {
			await.Notify(l.wake)
			drained = drained && l.drained.Load()
		}
		if drained || !await.Sleep(ctx, leaderPollInterval) {
			return drained
		}
	}
}

// transferLeader transfers the leadership of a shard that this node leads, and waits for the result.
func (p *workerPool) transferLeader(
	ctx context.Context, q *placementv1.TransferLeaderRequest,
) (*placementv1.TransferLeaderResponse, error) {
	done, err := p.call(ctx, worker.Call{Shard: shard.ID(q.Shard), TransferTo: worker.NodeID(q.ToNode)})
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

// call passes c to the worker of its shard under a new ID, and waits for the result. If ctx ends first, it returns a
// gRPC status error, and the result is worker.ErrOutcomeUnknown.
func (p *workerPool) call(ctx context.Context, c worker.Call) (worker.CallResult, error) {
	c.ID = p.lastCallID.Add(1)
	result := make(chan worker.CallResult, 1)
	p.calls.Store(c.ID, result)
	defer p.calls.Delete(c.ID)
	p.loopOf(c.Shard).post(func(in *worker.Input) { in.Calls = append(in.Calls, c) })
	select {
	case r := <-result:
		return r, nil
	case <-ctx.Done():
		return worker.CallResult{Err: worker.ErrOutcomeUnknown}, status.FromContextError(ctx.Err()).Err()
	}
}

// complete passes a result to its caller, if that is still waiting. It does not block.
func (p *workerPool) complete(r worker.CallResult) {
	if result, ok := p.calls.LoadAndDelete(r.ID); ok {
		result.(chan worker.CallResult) <- r
	}
}

// capture returns a view of a replica's state at index, or else the replica's applied index.
func (p *workerPool) capture(
	ctx context.Context, id shard.ID, replica, index uint64,
) (view worker.StateView, applied uint64, _ error) {
	done, found := make(chan struct{}), false
	c := &worker.Capture{Shard: id, Replica: replica, Index: index, Done: func(v worker.StateView) {
		view = v
		close(done)
	}}
	if !p.Inspect(id, func(w *worker.Worker) { applied, found = w.StartCapture(c) }) {
		return nil, 0, errStopping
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
