// Package eventloop holds the deterministic parts of the loops that drive a node's workers: the assignment of shards
// to workers, Raft ticks and the detection of process pauses. Both real nodes and the simulator use the package.
package eventloop

import (
	"time"

	"github.com/mortise-lock/mortise/node/worker"
	"github.com/mortise-lock/mortise/shard"
)

const (
	// TickInterval is the length of a Raft tick.
	TickInterval = 100 * time.Millisecond
	// MaxTicksPerStep bounds the missed ticks that one step makes up for. After a pause, the messages queued in sockets
	// must be processed before an election timeout can fire.
	MaxTicksPerStep = 3
	// pauseThreshold is the gap between two clock readings above which the process is considered to have been paused.
	pauseThreshold = 500 * time.Millisecond
	// longPause is the longest election timeout. A leader outlasts such a pause only if no other voter can replace it.
	longPause = 2 * time.Second
	// pauseSpacing is how long the process must have run before another pause below longPause counts.
	pauseSpacing = 10 * time.Second
)

// WorkerOf returns the index of the worker that runs a shard.
func WorkerOf(id shard.ID, workers int) int { return int(id) % workers }

// Route passes an inbound message to deliver, with the index of its worker. It divides a message with beats among the
// workers of their shards, because nodes may have different numbers of workers.
func Route(m *worker.RaftMessage, workers int, deliver func(index int, m worker.RaftMessage)) {
	if m.Beats == nil || workers == 1 {
		deliver(WorkerOf(m.Shard, workers), *m)
		return
	}
	byWorker := make([][]worker.Beat, workers)
	for _, b := range m.Beats {
		i := WorkerOf(b.Shard, workers)
		byWorker[i] = append(byWorker[i], b)
	}
	for i, beats := range byWorker {
		if beats != nil {
			deliver(i, worker.RaftMessage{Peer: m.Peer, Msg: m.Msg, Beats: beats, WallMS: m.WallMS})
		}
	}
}

// NewWorkers distributes cfg.Replicas over the given number of new workers. It sets cfg.Tick.
func NewWorkers(cfg worker.Config, count int) (workers []*worker.Worker, err error) {
	byWorker := make([][]worker.Replica, count)
	for _, r := range cfg.Replicas {
		i := WorkerOf(r.Shard, count)
		byWorker[i] = append(byWorker[i], r)
	}
	workers = make([]*worker.Worker, count)
	for i := range workers {
		cfg.Tick, cfg.Replicas = TickInterval, byWorker[i]
		workers[i], err = worker.New(cfg)
		if err != nil {
			return nil, err
		}
	}
	return workers, nil
}

// ResetInput empties a worker's input for reuse. It keeps the capacity of the frequently used slices.
func ResetInput(in *worker.Input) {
	clear(in.Messages)
	clear(in.Requests)
	clear(in.Renewals)
	clear(in.Synced)
	*in = worker.Input{Messages: in.Messages[:0], Requests: in.Requests[:0], Renewals: in.Renewals[:0],
		StreamsClosed: in.StreamsClosed[:0], Synced: in.Synced[:0]}
}

// Ticker converts clock readings to Raft ticks, so that no tick is lost when a timer fires late.
type Ticker struct {
	// Last is the time of the last tick. Initialize it to the current time.
	Last worker.Time
}

// Advance returns the number of ticks that have become due.
func (t *Ticker) Advance(now worker.Time) int {
	ticks := (now - t.Last) / TickInterval
	t.Last += ticks * TickInterval
	return int(ticks)
}

// PauseDetector measures the time for which the whole process did not run. The ticker calls Observe every
// TickInterval, so a long worker step does not count as a pause. Workers call it too, since after a pause they may run
// before the ticker.
//
// Leases are extended by the result, so only the first of a series of short pauses counts. Otherwise a process that
// runs just often enough to keep its leaders would delay every expiry several times over (P4). No SDK loses a hold by
// that, because its own deadline is never extended.
//
// It is not safe for concurrent use.
type PauseDetector struct {
	last    worker.Time
	resumed worker.Time // the end of the latest pause, or 0
	total   time.Duration
	count   uint64
}

// Count returns the number of pauses so far, including those that have extended no lease.
func (p *PauseDetector) Count() uint64 { return p.count }

// Observe records a clock reading and returns the total length of the pauses that extend leases.
func (p *PauseDetector) Observe(now worker.Time) time.Duration {
	if gap := now - p.last; p.last != 0 && gap > pauseThreshold {
		if gap >= longPause || p.resumed == 0 || p.last-p.resumed >= pauseSpacing {
			p.total += gap - TickInterval
		}
		p.resumed = now
		p.count++
	}
	p.last = now
	return p.total
}
