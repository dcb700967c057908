package mortisetest_test

import (
	"context"
	"testing"
	"time"

	mortise "github.com/mortise-lock/mortise/sdk"
	"github.com/mortise-lock/mortise/sdk/mortisetest"
)

// The hook runs after the grant has arrived, and before the application gets it.
func TestUnusedGrantLeavesNoMinHold(t *testing.T) {
	hourly := mortise.WithMinHold(time.Hour)
	jobs := map[string]func(context.Context, *mortise.Client) (began bool){
		"Lock": func(ctx context.Context, c *mortise.Client) bool {
			_, err := c.Lock(ctx, "job", hourly)
			return err == nil
		},
		"Reserve": func(ctx context.Context, c *mortise.Client) bool {
			_, err := c.Reserve(ctx, "job", time.Hour)
			return err == nil
		},
		"LockAll": func(ctx context.Context, c *mortise.Client) bool {
			_, err := c.LockAll(ctx, []string{"job"}, hourly)
			return err == nil
		},
		"Do": func(ctx context.Context, c *mortise.Client) (began bool) {
			_ = c.Do(ctx, "job", func(context.Context, *mortise.Grant) error { began = true; return nil }, hourly)
			return began
		},
		"Campaign": func(ctx context.Context, c *mortise.Client) (began bool) {
			lead := func(context.Context, *mortise.Term) error { began = true; return nil }
			_ = c.Campaign(ctx, mortise.Candidate{Name: "job", Lead: lead, Options: []mortise.AcquireOption{hourly}})
			return began
		},
	}
	for name, job := range jobs {
		for _, event := range []string{"close", "cancel"} {
			inBubble(t, name+"/"+event, func(t *testing.T, s *mortisetest.Server, rival *mortise.Client) {
				ctx, cancel := context.WithCancel(t.Context())
				defer cancel()
				var c *mortise.Client
				interrupt := func(*mortise.Grant, time.Duration, error) {
					if event == "close" {
						_ = c.Close(ctx)
					} else {
						cancel()
					}
				}
				cfg := s.Config("b")
				cfg.Hook = func(context.Context, mortise.AcquireInfo) mortise.Trace {
					return mortise.Trace{Acquired: interrupt}
				}
				c, err := mortise.Open(ctx, cfg)
				if err != nil {
					t.Fatal(err)
				}
				defer c.Close(ctx)
				if job(ctx, c) {
					t.Error("the job has begun")
				}
				mustLock(t, rival, "job")
			})
		}
	}
}
