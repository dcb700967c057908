package mortisetest_test

import (
	"context"
	"testing"
	"time"

	mortise "github.com/mortise-lock/mortise/sdk"
	"github.com/mortise-lock/mortise/sdk/mortisetest"
)

func TestWatchSeesTheExpiryOfAReservation(t *testing.T) {
	inBubble(t, "expiry", func(t *testing.T, _ *mortisetest.Server, c *mortise.Client) {
		ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
		defer cancel()
		if _, err := c.Reserve(ctx, "job", time.Minute); err != nil {
			t.Fatal(err)
		}
		leaders := make(chan int)
		go func() {
			n := 0
			for _, err := range c.Observe(ctx, "job") {
				if err == nil {
					n++
				}
			}
			leaders <- n
		}()
		var reserved []bool
		for info, err := range c.Watch(ctx, "job") {
			if err == nil {
				reserved = append(reserved, info.Reservation != nil)
			}
		}
		if len(reserved) != 2 || !reserved[0] || reserved[1] {
			t.Errorf("the states had a reservation: %v, want true and then false", reserved)
		}
		if n := <-leaders; n != 1 {
			t.Errorf("Observe has yielded %d times, although the leader has not changed", n)
		}
	})
}
