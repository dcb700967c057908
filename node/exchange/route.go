// Package exchange implements the node's side of the gateway stream, NodeService.Exchange, without I/O: it routes
// request frames to workers and packs their replies into response frames. Both real nodes and the simulator use the
// package. Its types are not safe for concurrent use.
package exchange

import (
	"time"

	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	"github.com/mortise-lock/mortise/node/eventloop"
	"github.com/mortise-lock/mortise/node/worker"
	"github.com/mortise-lock/mortise/shard"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

const (
	// IdleFrameInterval is how often a node sends a frame even if it has nothing queued.
	IdleFrameInterval = 2 * time.Second
	// maxFrameAge is the age above which a request frame is rejected before any of its requests is processed.
	maxFrameAge = 30 * time.Second
)

// CheckAge returns DEADLINE_EXCEEDED if frame f is older than maxFrameAge; the caller must then close the stream. A
// gateway echoes the latest node uptime that it has received, which bounds the age of its frames. Until it has received
// one, the age counts from openedMS, the node's uptime when the stream opened. nowMS is the current uptime.
func CheckAge(f *nodev1.ExchangeRequest, openedMS, nowMS uint64) error {
	if age := int64(nowMS) - int64(max(f.EchoMs, openedMS)); age > maxFrameAge.Milliseconds() {
		return status.Errorf(codes.DeadlineExceeded, "stale frame rejected: it is %d ms old, and the limit is %d ms",
			age, maxFrameAge.Milliseconds())
	}
	return nil
}

// Routed is the result of Route.
type Routed struct {
	// ByWorker has each worker's requests, in frame order.
	ByWorker [][]worker.Request
	// Locates are the IDs of the Locate requests, which go to every worker. Pass them to Outbox.ExpectLocates before
	// delivering ByWorker.
	Locates []uint64
}

// Route assigns a frame's requests to workers.
func Route(stream worker.StreamID, requests []*nodev1.Request, workers int) Routed {
	out := Routed{ByWorker: make([][]worker.Request, workers)}
	for _, q := range requests {
		r := worker.Request{Stream: stream, Req: q}
		if _, locate := q.Op.(*nodev1.Request_Locate); locate {
			out.Locates = append(out.Locates, q.Id)
			for i := range out.ByWorker {
				out.ByWorker[i] = append(out.ByWorker[i], r)
			}
		} else {
			i := eventloop.WorkerOf(shard.ID(q.Shard), workers)
			out.ByWorker[i] = append(out.ByWorker[i], r)
		}
	}
	return out
}
