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
	"github.com/mortise-lock/mortise/placement"
)

// stopCheckInterval is the mean time between two checks of a node that waits to stop. Each queries every node.
const stopCheckInterval = 500 * time.Millisecond

// stopState delays the exit of a node until the cluster can do without it. It is safe for concurrent use.
type stopState struct {
	proc *process
	maps *mapStore
	// sample returns the status of each node of a map.
	sample func(context.Context, *placementv1.Map) []*placementv1.NodeStatus
	// onChange is called when the reason for the wait has changed.
	onChange func()

	// check is the latest result. It is nil until the node is asked to stop.
	check atomic.Pointer[stoprule.Result]
	// leaving tells the other nodes not to count on this one.
	leaving atomic.Bool
	// seenStopping maps the ID of a node to the time.Time of its last request as a stopping node.
	seenStopping sync.Map
}

// wait returns when the cluster can do without this node, or when ctx is done. The node must belong to a cluster. Call
// it at most once.
func (s *stopState) wait(ctx context.Context) {
	s.check.Store(new(stoprule.Result))
	for {
		check := s.checkStop(ctx)
		if check.Reason == "" {
			// Each node sets its flag before it reads those of the others. Of two nodes that get here together, at
			// least one therefore sees that the other is leaving, and they cannot both count on each other.
			s.leaving.Store(true)
			check = s.checkStop(ctx)
			if check.Reason == "" {
				return
			}
			s.leaving.Store(false)
		}
		if ctx.Err() != nil {
			return // a canceled sample shows healthy nodes as down
		}
		if s.check.Swap(&check).Reason != check.Reason {
			s.proc.log.Info("waiting to stop; SIGINT ends the wait", "reason", check.Reason)
			s.onChange()
		}
		// The delay is random, so that two nodes that have yielded to each other do not do so again.
		if !await.Sleep(ctx, stopCheckInterval/2+rand.N(stopCheckInterval)) {
			return
		}
	}
}

// checkStop applies stoprule.Check to a new sample of all nodes.
func (s *stopState) checkStop(ctx context.Context) stoprule.Result {
	nodes := s.sample(ctx, s.maps.get())
	var stopped []uint64
	for id, at := range s.seenStopping.Range {
		// A node answers probes for some seconds after its last request, while it transfers its leaders.
		if time.Since(at.(time.Time)) < 2*stoprule.Patience {
			stopped = append(stopped, id.(uint64))
		}
	}
	// The map is read again, because a replica move may have begun during the sample.
	return stoprule.Check(s.maps.get(), nodes, s.proc.self().Node, stopped)
}

// stopping reports whether the node has been asked to stop.
func (s *stopState) stopping() bool { return s.check.Load() != nil || s.proc.draining.Load() }

// result returns the latest result of the rule, or nil before Wait.
func (s *stopState) result() *stoprule.Result { return s.check.Load() }

// Leaving reports whether the other nodes must not count on this one.
func (s *stopState) Leaving() bool { return s.leaving.Load() }

// sawStopping records that a node has said that it is stopping. It ignores a node that is not in the map.
func (s *stopState) sawStopping(node uint64) {
	if placement.NodeByID(s.maps.get(), node) != nil {
		s.seenStopping.Store(node, time.Now())
	}
}
