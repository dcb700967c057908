package main

import (
	"context"
	"errors"
	"time"

	mortise "github.com/mortise-lock/mortise/sdk"
	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/codes"
	"go.opentelemetry.io/otel/metric"
	"go.opentelemetry.io/otel/trace"
)

// instruments reports a span for each acquire and each hold, their durations, the held locks and the losses.
type instruments struct {
	tracer       trace.Tracer
	waited, held metric.Float64Histogram
	holds        metric.Int64UpDownCounter
	losses       metric.Int64Counter
}

// newHook returns a value for mortise.Config.Hook.
func newHook(tracer trace.Tracer, meter metric.Meter) (mortise.Hook, error) {
	seconds := []metric.Float64HistogramOption{
		metric.WithUnit("s"), metric.WithExplicitBucketBoundaries(0.001, 0.01, 0.1, 1, 10, 100),
	}
	waited, err1 := meter.Float64Histogram("mortise.acquire.duration", seconds...)
	held, err2 := meter.Float64Histogram("mortise.hold.duration", seconds...)
	holds, err3 := meter.Int64UpDownCounter("mortise.holds")
	losses, err4 := meter.Int64Counter("mortise.losses")
	if err := errors.Join(err1, err2, err3, err4); err != nil {
		return nil, err
	}
	// A rate shows the first loss only if the counter has started at 0.
	for _, reason := range lossReasons {
		losses.Add(context.Background(), 0, lossLabels(mortise.Strict, reason))
		losses.Add(context.Background(), 0, lossLabels(mortise.Fast, reason))
	}
	return (&instruments{tracer, waited, held, holds, losses}).start, nil
}

var lossReasons = []mortise.LostReason{
	mortise.LostClosed, mortise.LostDeadline, mortise.LostDenied, mortise.LostExpired, mortise.LostForced,
	mortise.LostMaxHold, mortise.LostReleasedByToken, mortise.LostRevoked, mortise.LostSession, mortise.LostStrictOnly,
	mortise.LostUnconfirmed,
}

func lossLabels(tier mortise.Tier, reason mortise.LostReason) metric.MeasurementOption {
	return metric.WithAttributes(attribute.Stringer("mortise.tier", tier),
		attribute.String("mortise.reason", reason.Name()))
}

func (in *instruments) start(ctx context.Context, info mortise.AcquireInfo) mortise.Trace {
	// Lock names are unbounded, so they appear only on spans.
	kind := []attribute.KeyValue{
		attribute.Stringer("mortise.mode", info.Mode), attribute.Stringer("mortise.tier", info.Tier),
	}
	labels := metric.WithAttributes(kind...)
	attrs := trace.WithAttributes(append(kind, attribute.String("mortise.lock", info.Name))...)
	_, acquire := in.tracer.Start(ctx, "mortise.acquire", attrs)
	var hold trace.Span
	return mortise.Trace{
		Queued: func(q mortise.Queued) {
			acquire.AddEvent("queued", trace.WithAttributes(attribute.Int("mortise.position", q.Position)))
		},
		Acquired: func(g *mortise.Grant, waited time.Duration, err error) {
			in.waited.Record(ctx, waited.Seconds(), labels, endSpan(acquire, err))
			if err != nil {
				return
			}
			in.holds.Add(ctx, 1, labels)
			_, hold = in.tracer.Start(ctx, "mortise.hold", attrs)
			if g.Fenced() { // the token of a fast lock would let a reader release it
				hold.SetAttributes(attribute.Int64("mortise.token", int64(g.Token())))
			}
		},
		Ended: func(held time.Duration, cause error) {
			in.holds.Add(ctx, -1, labels)
			in.held.Record(ctx, held.Seconds(), labels, endSpan(hold, cause))
			var lost *mortise.LostError
			if errors.As(cause, &lost) {
				in.losses.Add(ctx, 1, lossLabels(info.Tier, lost.Reason))
			}
		},
	}
}

// endSpan ends a span with the outcome that err stands for, and returns that outcome as a metric label.
func endSpan(span trace.Span, err error) metric.MeasurementOption {
	outcome := "failed"
	switch {
	case err == nil:
		outcome = "granted"
	case errors.Is(err, mortise.ErrReleased):
		outcome = "released"
	case errors.Is(err, mortise.ErrHeld) && !errors.Is(err, context.Canceled):
		outcome = "busy"
	case errors.Is(err, mortise.ErrNotHeld):
		outcome = "lost"
	}
	if outcome == "failed" || outcome == "lost" {
		span.SetStatus(codes.Error, outcome)
	}
	label := attribute.String("mortise.outcome", outcome)
	span.SetAttributes(label)
	span.End()
	return metric.WithAttributes(label)
}
