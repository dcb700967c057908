package connlimit

import (
	"context"
	"fmt"
	"log/slog"
	"sync/atomic"

	"golang.org/x/time/rate"
)

const (
	logRate, logBurst = 1, 10 // lines per second
	maxMessageRunes   = 500
)

// SampleLog returns a logger for lines that a remote caller can cause. Above the debug level, it truncates messages and
// passes one line per second after the first ten lines. The attribute "skipped" counts the lines that were dropped
// since the last logged line.
func SampleLog(log *slog.Logger) *slog.Logger { return SampleLogAt(log, logRate, logBurst) }

// SampleLogAt is like SampleLog, with the given number of lines per second after the first burst.
func SampleLogAt(log *slog.Logger, perSecond rate.Limit, burst int) *slog.Logger {
	return slog.New(sampler{log.Handler(), rate.NewLimiter(perSecond, burst), new(atomic.Uint64)})
}

type sampler struct {
	slog.Handler
	limiter *rate.Limiter
	skipped *atomic.Uint64
}

func (s sampler) Handle(ctx context.Context, r slog.Record) error {
	if r.Level > slog.LevelDebug {
		if !s.limiter.Allow() {
			s.skipped.Add(1)
			return nil
		}
		r = r.Clone()
		r.Message = fmt.Sprintf("%.*s", maxMessageRunes, r.Message)
		if n := s.skipped.Swap(0); n > 0 {
			r.Add("skipped", n)
		}
	}
	return s.Handler.Handle(ctx, r)
}

func (s sampler) WithAttrs(attrs []slog.Attr) slog.Handler {
	return sampler{s.Handler.WithAttrs(attrs), s.limiter, s.skipped}
}

func (s sampler) WithGroup(name string) slog.Handler {
	return sampler{s.Handler.WithGroup(name), s.limiter, s.skipped}
}
