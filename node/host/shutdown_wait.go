package host

import (
	"context"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"

	"github.com/mortise-lock/mortise/internal/await"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/node/stoprule"
)

// stopCheckInterval is the mean time between two checks of a node that waits to stop. Each queries every node.
const stopCheckInterval = 500 * time.Millisecond

// stopState is the state of a node that waits until the cluster can do without it.
type stopState struct {
	// check is the latest result. It is nil until the node is asked to stop.
	check atomic.Pointer[stoprule.Result]
	// leaving tells the other nodes not to count on this one.
	leaving atomic.Bool
	// seenStopping maps the ID of a node to the time.Time of its last request as a stopping node.
	seenStopping sync.Map
}

// AwaitDispensable returns when the cluster can do without this node (see stoprule.Check), or when ctx is done. The
// node keeps serving meanwhile. Call it at most once, and then Shutdown.
func (n *Node) AwaitDispensable(ctx context.Context) {
	if n.member.Load() == nil {
		return
	}
	s := &n.stopState
	s.check.Store(new(stoprule.Result))
	for {
		check := n.checkStop(ctx)
		if check.Reason == "" {
			// Each node sets its flag before it reads those of the others. Of two nodes that get here together, at
			// least one therefore sees that the other is leaving, and they cannot both count on each other.
			s.leaving.Store(true)
			check = n.checkStop(ctx)
			if check.Reason == "" {
				return
			}
			s.leaving.Store(false)
		}
		if ctx.Err() != nil {
			return // a canceled sample shows healthy nodes as down
		}
		if s.check.Swap(&check).Reason != check.Reason {
			n.proc.log.Info("waiting to stop; SIGINT ends the wait", "reason", check.Reason)
			n.updateHealth()
		}
		// The delay is random, so that two nodes that have yielded to each other do not do so again.
		if !await.Sleep(ctx, stopCheckInterval/2+rand.N(stopCheckInterval)) {
			return
		}
	}
}

// checkStop applies stoprule.Check to a new sample of all nodes.
func (n *Node) checkStop(ctx context.Context) stoprule.Result {
	m := n.maps.get()
	nodes := make([]*placementv1.NodeStatus, len(m.GetNodes()))
	placementService{n: n}.refreshStatus(ctx, m, nodes)
	var stopped []uint64
	for id, at := range n.stopState.seenStopping.Range {
		// A node answers probes for some seconds after its last request, while it transfers its leaders.
		if time.Since(at.(time.Time)) < 2*stoprule.Patience {
			stopped = append(stopped, id.(uint64))
		}
	}
	// The map is read again, because a replica move may have begun during the sample.
	return stoprule.Check(n.maps.get(), nodes, uint64(n.member.Load().node), stopped)
}

// stopping reports whether the node has been asked to stop.
func (n *Node) stopping() bool { return n.stopState.check.Load() != nil || n.proc.draining.Load() }
