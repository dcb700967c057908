package stopwait

import (
	"context"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"

	"github.com/mortise-lock/mortise/internal/await"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/node/internal/process"
	"github.com/mortise-lock/mortise/node/internal/storage"
	"github.com/mortise-lock/mortise/node/stoprule"
	"github.com/mortise-lock/mortise/placement"
)

// stopCheckInterval is the mean time between two checks of a node that waits to stop. Each queries every node.
const stopCheckInterval = 500 * time.Millisecond

// Waiter delays the exit of a node until the cluster can do without it. It is safe for concurrent use.
type Waiter struct {
	Proc *process.Process
	Maps *storage.Maps
	// Sample returns the status of each node of a map.
	Sample func(context.Context, *placementv1.Map) []*placementv1.NodeStatus
	// OnChange is called when the reason for the wait has changed.
	OnChange func()

	// check is the latest result. It is nil until the node is asked to stop.
	check atomic.Pointer[stoprule.Result]
	// leaving tells the other nodes not to count on this one.
	leaving atomic.Bool
	// seenStopping maps the ID of a node to the time.Time of its last request as a stopping node.
	seenStopping sync.Map
}

// Wait returns when the cluster can do without this node, or when ctx is done. The node must belong to a cluster. Call
// it at most once.
func (s *Waiter) Wait(ctx context.Context) {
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
			s.Proc.Log.Info("waiting to stop; SIGINT ends the wait", "reason", check.Reason)
			s.OnChange()
		}
		// The delay is random, so that two nodes that have yielded to each other do not do so again.
		if !await.Sleep(ctx, stopCheckInterval/2+rand.N(stopCheckInterval)) {
			return
		}
	}
}

// checkStop applies stoprule.Check to a new sample of all nodes.
func (s *Waiter) checkStop(ctx context.Context) stoprule.Result {
	nodes := s.Sample(ctx, s.Maps.Get())
	var stopped []uint64
	for id, at := range s.seenStopping.Range {
		// A node answers probes for some seconds after its last request, while it transfers its leaders.
		if time.Since(at.(time.Time)) < 2*stoprule.MaxTransientOutage {
			stopped = append(stopped, id.(uint64))
		}
	}
	// The map is read again, because a replica move may have begun during the sample.
	return stoprule.Check(s.Maps.Get(), nodes, s.Proc.Self().Node, stopped)
}

// Stopping reports whether the node has been asked to stop.
func (s *Waiter) Stopping() bool { return s.check.Load() != nil || s.Proc.Draining.Load() }

// Result returns the latest result of the rule, or nil before Wait.
func (s *Waiter) Result() *stoprule.Result { return s.check.Load() }

// Leaving reports whether the other nodes must not count on this one.
func (s *Waiter) Leaving() bool { return s.leaving.Load() }

// SawStopping records that a node has said that it is stopping. It ignores a node that is not in the map.
func (s *Waiter) SawStopping(node uint64) {
	if placement.NodeByID(s.Maps.Get(), node) != nil {
		s.seenStopping.Store(node, time.Now())
	}
}
