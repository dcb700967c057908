package mortise

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/mortise-lock/mortise/sdk/internal/memservice"
)

// A migrated grant is renewed at the destination. A grant frozen for longer than its lease is lost on time,
// although its source registration is still renewed.
func TestDeadlineDuringMigration(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newTestCluster(t, "g1:1")
		// Disable jitter, because a renewal during a freeze does not extend the frozen hold.
		a, err := Open(t.Context(), b.config(Config{Endpoints: []string{"g1:1"}, ClientName: "a", rand: func() uint64 {
			return 0
		}}))
		if err != nil {
			t.Fatal(err)
		}
		g, err := a.Lock(t.Context(), "job")
		must(t, g, err)
		stays, err := a.Lock(t.Context(), "jab") // on the same shard
		must(t, stays, err)
		begin := func(to uint32) {
			t.Helper()
			b.svc.With(func(m *memservice.Model, now time.Duration) {
				if !m.Freeze([]string{"job"}, to, now) {
					t.Fatalf("cannot start a migration to shard %d", to)
				}
			})
		}
		commit := func(m *memservice.Model, now time.Duration) { m.Commit("job", now) }
		for i := range 12 {
			begin(uint32(3 + i%2))
			time.Sleep(30 * time.Millisecond)
			b.svc.With(commit)
			for range 10 {
				time.Sleep(700 * time.Millisecond)
				if left := time.Until(g.Deadline()); g.Err() != nil || left < 5*time.Second || left > 10*time.Second {
					t.Fatalf("after migration %d: %v, %v of the lease left", i+1, g.Err(), left)
				}
			}
		}
		begin(1)
		began := time.Now()
		for range 24 {
			time.Sleep(500 * time.Millisecond)
			if g.Err() == nil && g.Deadline().Sub(began) > 10*time.Second {
				t.Fatalf("%v after the freeze: got a deadline of freeze + %v, want at most one TTL",
					time.Since(began), g.Deadline().Sub(began))
			}
		}
		var lost *LostError
		if !errors.As(g.Err(), &lost) || lost.Reason != LostDeadline || lost.At.Sub(began) > 10*time.Second {
			t.Errorf("frozen for 12 s: got %v, want LostDeadline within one TTL", g.Err())
		}
		if stays.Err() != nil {
			t.Errorf("a lock outside the migration was lost: %v", stays.Err())
		}
		b.svc.With(commit)
		again, err := a.Lock(t.Context(), "job")
		must(t, again, err)
		b.close(a)
	})
}
