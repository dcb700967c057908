package workerpool

import (
	"context"
	"sync"
	"time"

	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	"github.com/mortise-lock/mortise/node/internal/directory"
	"github.com/mortise-lock/mortise/node/internal/process"
	"github.com/mortise-lock/mortise/node/internal/storage"
	"github.com/mortise-lock/mortise/node/peerrpc"
	"github.com/mortise-lock/mortise/node/worker"
)

// StepRelay sends the migration steps of local source shards to the leaders of their destination shards.
type StepRelay struct {
	Proc    *process.Process
	Maps    *storage.Maps
	Peers   *directory.Directory
	Leaders *Leaders
	Workers *Pool
	Node    worker.NodeID

	mu     sync.Mutex // guards router and its deliveries
	Router *peerrpc.StepRouter
}

// Send delivers a step in the background and posts the result to l.
func (r *StepRelay) Send(l *Loop, s worker.Call) {
	r.Proc.Work.Go(func() {
		result := r.Deliver(s)
		l.Post(func(in *worker.Input) { in.StepResults = append(in.StepResults, result) })
	})
}

// Deliver tries the nodes of the step's shard until the router gives up or one has a result.
func (r *StepRelay) Deliver(s worker.Call) worker.CallResult {
	r.mu.Lock()
	defer r.mu.Unlock()
	d := r.Router.Start(r.Proc.Uptime(), r.Maps.Get(), s, r.Leaders.Get(s.Shard).Leader)
	for {
		to, timeout := d.Next(r.Proc.Uptime(), r.Maps.Get())
		if to == 0 || r.Proc.Ctx.Err() != nil {
			return d.Result
		}
		r.mu.Unlock()
		result := r.attempt(to, timeout, s)
		r.mu.Lock()
		d.Record(r.Proc.Uptime(), result)
	}
}

func (r *StepRelay) attempt(to worker.NodeID, timeout time.Duration, s worker.Call) worker.CallResult {
	ctx, cancel := context.WithTimeout(r.Proc.Ctx, timeout)
	defer cancel()
	if to == r.Node {
		result, _ := r.Workers.Call(ctx, s)
		return result
	}
	client := nodev1.NewPeerServiceClient(r.Peers.ConnByID(uint64(to)))
	return peerrpc.DecodeStepResult(client.MigrationStep(ctx, peerrpc.EncodeStep(r.Maps.Get().ClusterId, s)))
}
