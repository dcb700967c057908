package transport

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/mortise-lock/mortise/node/worker"
)

func TestPacer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := NewPacer(1000, 500)
		ctx := t.Context()
		began := time.Now()
		wait := func(n int, until time.Duration) {
			t.Helper()
			if err := p.Wait(ctx, n); err != nil || time.Since(began).Round(time.Microsecond) != until {
				t.Errorf("%d bytes passed after %v, %v; want %v", n, time.Since(began), err, until)
			}
		}
		wait(500, 0) // the burst
		wait(100, 100*time.Millisecond)
		wait(1000, 1100*time.Millisecond) // more than the burst at once
		<-time.After(time.Hour)
		began = time.Now()
		wait(500, 0) // idle time accumulates at most one burst
		wait(1, time.Millisecond)
		ctx, cancel := context.WithTimeout(ctx, 10*time.Millisecond)
		defer cancel()
		if err := p.Wait(ctx, 1000); err == nil {
			t.Error("Wait succeeded beyond the deadline")
		}
		cancel()
		if err := p.Wait(ctx, 1); err == nil {
			t.Error("Wait succeeded with a cancelled context")
		}
	})
}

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
