package transport

import (
	"context"

	"golang.org/x/time/rate"
)

// Pacer limits a byte rate with a token bucket. Unlike rate.Limiter, it accepts writes larger than the burst. It is
// safe for concurrent use.
type Pacer struct{ limiter *rate.Limiter }

// NewPacer returns a Pacer with a full bucket. Both arguments must be positive.
func NewPacer(bytesPerSecond rate.Limit, burstBytes int) *Pacer {
	return &Pacer{rate.NewLimiter(bytesPerSecond, burstBytes)}
}

// Wait blocks until n bytes may be written. It fails if ctx is done or its deadline would pass first.
func (p *Pacer) Wait(ctx context.Context, n int) error {
	for burst := p.limiter.Burst(); n > 0; n -= burst {
		if err := p.limiter.WaitN(ctx, min(n, burst)); err != nil {
			return err
		}
	}
	return nil
}
