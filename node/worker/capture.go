package worker

import (
	"slices"

	"github.com/mortise-lock/mortise/shard"
)

// StateView is a copy-on-write view of a state machine at one index. It may be used on another goroutine, so that a
// large state can be hashed without delaying the worker. It must be closed.
type StateView interface {
	Hash() uint64
	Close()
}

// Capture requests a view of a replica's state at one log index.
type Capture struct {
	Shard          shard.ID
	Replica, Index uint64
	// Done receives the view. It is called at most once, by the worker, and must not block.
	Done func(StateView)
}

// StartCapture calls c.Done when the replica's applied index is c.Index, which may be at once. Done is not called if
// the replica is past that index or skips it by installing a snapshot. StartCapture returns the applied index, or false
// if the worker does not have the replica. Call it only between steps, and follow it with StopCapture.
func (w *Worker) StartCapture(c *Capture) (applied uint64, ok bool) {
	r := w.byShard[c.Shard]
	if r == nil || r.group.ID != c.Replica || !r.group.Initialized() {
		return 0, false
	}
	r.captures = append(r.captures, c)
	r.serveCaptures()
	return r.sm.Applied(), true
}

// StopCapture withdraws c if it is still pending. Call it only between steps.
func (w *Worker) StopCapture(c *Capture) {
	if r := w.byShard[c.Shard]; r != nil {
		r.captures = slices.DeleteFunc(r.captures, func(x *Capture) bool { return x == c })
	}
}

func (r *replica) serveCaptures() {
	r.captures = slices.DeleteFunc(r.captures, func(c *Capture) bool {
		if c.Index != r.sm.Applied() {
			return false
		}
		c.Done(r.sm.snapshot())
		return true
	})
}
