package host

import (
	"context"
	"sync"
	"time"

	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	"github.com/mortise-lock/mortise/node/peerrpc"
	"github.com/mortise-lock/mortise/node/worker"
)

// stepRelay sends the migration steps of local source shards to the leaders of their destination shards.
type stepRelay struct {
	proc    *process
	maps    *mapStore
	peers   *peerDirectory
	leaders *leaderTable
	workers *workerPool
	node    worker.NodeID

	mu     sync.Mutex // guards router and its deliveries
	router *peerrpc.StepRouter
}

// send delivers a step in the background and posts the result to l.
func (r *stepRelay) send(l *loop, s worker.Call) {
	r.proc.work.Go(func() {
		result := r.deliver(s)
		l.post(func(in *worker.Input) { in.StepResults = append(in.StepResults, result) })
	})
}

func (r *stepRelay) deliver(s worker.Call) worker.CallResult {
	r.mu.Lock()
	defer r.mu.Unlock()
	d := r.router.Start(r.proc.uptime(), r.maps.get(), s, r.leaders.get(s.Shard).Leader)
	for {
		to, timeout := d.Next(r.proc.uptime(), r.maps.get())
		if to == 0 || r.proc.ctx.Err() != nil {
			return d.Result
		}
		r.mu.Unlock()
		result := r.attempt(to, timeout, s)
		r.mu.Lock()
		d.Record(r.proc.uptime(), result)
	}
}

func (r *stepRelay) attempt(to worker.NodeID, timeout time.Duration, s worker.Call) worker.CallResult {
	ctx, cancel := context.WithTimeout(r.proc.ctx, timeout)
	defer cancel()
	if to == r.node {
		result, _ := r.workers.call(ctx, s)
		return result
	}
	client := nodev1.NewPeerServiceClient(r.peers.connByID(uint64(to)))
	return peerrpc.DecodeStepResult(client.MigrationStep(ctx, peerrpc.EncodeStep(r.maps.get().ClusterId, s)))
}
