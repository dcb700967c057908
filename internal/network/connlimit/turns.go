package connlimit

import (
	"runtime"
	"sync/atomic"
)

const (
	// stepsPerPass is the least number of steps per pass through the run queue. They take a few milliseconds.
	stepsPerPass = 4
	// readsPerStep is the number of reads from established connections that earn one step of a handshake. A step
	// with TLS costs as much as a few requests, so established connections keep most of a saturated server.
	readsPerStep = 8
	// maxSavedReads bounds the steps that run in a row.
	maxSavedReads = 512
)

// turns divides a saturated server's CPU between handshakes and established connections. A burst of connections would
// otherwise put all of its handshakes ahead of the next renewal or heartbeat.
//
// A step of a handshake lets the runnable goroutines go first, which causes no delay while there is CPU to spare. But
// a few steps per pass through a long run queue would starve new connections, on which renewals can depend too. The
// work for established connections therefore earns steps that do not yield. A turn never includes a wait for the peer.
type turns struct {
	queue chan struct{}
	reads atomic.Int64 // not yet spent on steps
}

func newTurns() *turns { return &turns{queue: make(chan struct{}, stepsPerPass)} }

// countRead records a read from an established connection.
func (t *turns) countRead() {
	if t.reads.Load() < maxSavedReads {
		t.reads.Add(1)
	}
}

// await precedes each step of a handshake.
func (t *turns) await() {
	t.queue <- struct{}{}
	if t.reads.Load() >= readsPerStep {
		t.reads.Add(-readsPerStep)
	} else {
		runtime.Gosched()
	}
	<-t.queue
}
