package mortise

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/mortise-lock/mortise/sdk/internal/fakeservice"
)

// A grant whose name moves to another shard is renewed there, and its holder notices
// nothing. One that is on its way for longer than its lease ends in time, although
// the registration that it had is renewed all the while.
func TestDeadlineFollowsTheHold(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newBed(t, "g1:1")
		// No jitter: a renewal that falls into a freeze does not cover the frozen hold.
		a, err := Open(t.Context(), b.config(Config{Endpoints: []string{"g1:1"}, Owner: "a", rand: func() uint64 { return 0 }}))
		if err != nil {
			t.Fatal(err)
		}
		g, err := a.Lock(t.Context(), "job")
		must(t, g, err)
		stays, err := a.Lock(t.Context(), "jab") // of the same shard
		must(t, stays, err)
		begin := func(to uint32) {
			t.Helper()
			b.svc.With(func(m *fakeservice.Model, now time.Duration) {
				if !m.Freeze([]string{"job"}, to, now) {
					t.Fatalf("the name can't move to shard %d", to)
				}
			})
		}
		land := func(m *fakeservice.Model, now time.Duration) { m.Land("job", now) }
		for i := range 12 {
			begin(uint32(3 + i%2))
			time.Sleep(30 * time.Millisecond)
			b.svc.With(land)
			for range 10 {
				time.Sleep(700 * time.Millisecond)
				if left := time.Until(g.Deadline()); g.Err() != nil || left < 5*time.Second || left > 10*time.Second {
					t.Fatalf("after move %d: %v, %v left", i+1, g.Err(), left)
				}
			}
		}
		begin(1)
		began := time.Now()
		for range 24 {
			time.Sleep(500 * time.Millisecond)
			if g.Err() == nil && g.Deadline().Sub(began) > 10*time.Second {
				t.Fatalf("%v after it left, a deadline %v after that is promised", time.Since(began), g.Deadline().Sub(began))
			}
		}
		var lost *LostError
		if !errors.As(g.Err(), &lost) || lost.Reason != LostDeadline || lost.At.Sub(began) > 10*time.Second {
			t.Errorf("on its way for 12 s: %v", g.Err())
		}
		if stays.Err() != nil {
			t.Errorf("a lock that stays was lost: %v", stays.Err())
		}
		b.svc.With(land)
		again, err := a.Lock(t.Context(), "job")
		must(t, again, err)
		b.close(a)
	})
}
