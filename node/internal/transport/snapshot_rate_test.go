package transport

import (
	"testing"
	"time"

	"github.com/mortise-lock/mortise/node/worker"
)

// Concurrent snapshots share one rate limit.
func TestSnapshotsArePaced(t *testing.T) {
	inBubble(t, func(t *testing.T, net *network, a, b *node) {
		c := newNode(t, net, 3)
		defer c.stop()
		const size = 6 << 20
		put(t, a, 1, size)
		put(t, a, 2, size)
		pair(a, b)
		c.start()
		a.peer(c)
		began := time.Now()
		a.tr.Send([]worker.RaftMessage{snapshotOf(1, b), snapshotOf(2, c)})
		for len(b.installs())+len(c.installs()) < 2 && time.Since(began) < time.Minute {
			settle(10 * time.Millisecond)
		}
		took := time.Since(began).Seconds()
		if want := float64(2*size-snapshotBurst) / snapshotRate; took < want || took > want+0.2 {
			t.Errorf("two snapshots took %.2f s, want %.2f", took, want)
		}
		checkInstalled(t, b, 1, size)
		checkInstalled(t, c, 2, size)
	})
}

// A transfer may take any time while it makes progress.
func TestSlowSnapshotArrives(t *testing.T) {
	inBubble(t, func(t *testing.T, _ *network, a, b *node) {
		const size = 6 << 20
		put(t, a, 1, size)
		pair(a, b)
		a.tr.pacer.SetLimit(64 << 10)
		a.tr.Send([]worker.RaftMessage{snapshotOf(1, b)})
		settle(time.Minute)
		if sent := a.tr.SnapshotBytes(b.tr.cfg.Node); sent < size/2 || sent >= size {
			t.Errorf("%d of %d bytes are reported after a minute", sent, size)
		}
		settle(time.Minute)
		checkInstalled(t, b, 1, size)
	})
}
