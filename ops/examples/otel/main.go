// Command otel reports the SDK's acquires and holds to OpenTelemetry. It releases one grant and loses another, and
// prints the spans and metrics as JSON. To use it in an application, copy hook.go. See docs/use/metrics.md.
package main

import (
	"context"
	"errors"
	"log"
	"time"

	mortise "github.com/mortise-lock/mortise/sdk"
	"go.opentelemetry.io/otel/exporters/stdout/stdoutmetric"
	"go.opentelemetry.io/otel/exporters/stdout/stdouttrace"
	sdkmetric "go.opentelemetry.io/otel/sdk/metric"
	sdktrace "go.opentelemetry.io/otel/sdk/trace"
)

func main() {
	if err := run(context.Background()); err != nil {
		log.Fatal(err)
	}
}

func run(ctx context.Context) (err error) {
	spans, err1 := stdouttrace.New()
	metrics, err2 := stdoutmetric.New()
	cfg, err3 := mortise.ConfigFromEnv()
	if err := errors.Join(err1, err2, err3); err != nil {
		return err
	}
	tracers := sdktrace.NewTracerProvider(sdktrace.WithBatcher(spans))
	meters := sdkmetric.NewMeterProvider(sdkmetric.WithReader(sdkmetric.NewPeriodicReader(metrics)))
	defer func() { err = errors.Join(err, tracers.Shutdown(ctx), meters.Shutdown(ctx)) }()

	tracer := tracers.Tracer("example")
	cfg.Hook, err = newHook(tracer, meters.Meter("example"))
	if err != nil {
		return err
	}
	client, err := mortise.Open(ctx, cfg)
	if err != nil {
		return err
	}
	defer client.Close(ctx)

	request, span := tracer.Start(ctx, "request")
	defer span.End()
	grant, err := client.TryLock(request, "example/otel")
	if err != nil {
		return err
	}
	if err := grant.Release(request); err != nil {
		return err
	}
	grant, err = client.TryLock(request, "example/otel", mortise.WithMaxHold(time.Second))
	if err != nil {
		return err
	}
	<-grant.Context().Done()
	_ = grant.Release(request) // returns the loss, once the hook has seen it
	return nil
}
