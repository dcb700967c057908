package lockcmd

import (
	"context"
	"fmt"
	"log/slog"
	"strings"
	"time"

	"github.com/mortise-lock/mortise/internal/await"
	"github.com/mortise-lock/mortise/ops/internal/cli"
)

const (
	// healthCheckDelay is how long an acquire may block before the CLI checks the gateways' health.
	healthCheckDelay = 1500 * time.Millisecond
	// quietTime follows each warning, because the SDK is about to report the same outage.
	quietTime = 10 * time.Second
)

// sdkWarnings is a log handler that only signals the SDK's warnings. During a wait, they concern an outage.
type sdkWarnings chan struct{}

func (sdkWarnings) Enabled(_ context.Context, l slog.Level) bool { return l == slog.LevelWarn }

func (w sdkWarnings) WithAttrs([]slog.Attr) slog.Handler { return w }

func (w sdkWarnings) WithGroup(string) slog.Handler { return w }

func (w sdkWarnings) Handle(context.Context, slog.Record) error {
	select {
	case w <- struct{}{}:
	default:
	}
	return nil
}

// warnOfOutages checks the gateways' health after healthCheckDelay and after each warning of the SDK, so that a healthy
// wait does not poll. It prints a warning if no gateway is ready. Once ctx is done, it returns the result of the latest
// check. The acquire keeps retrying either way.
func (a app) warnOfOutages(ctx context.Context, f *acquireFlags, warnings sdkWarnings) (cause error) {
	if !await.Sleep(ctx, healthCheckDelay) {
		return nil
	}
	then := "retrying"
	if f.try {
		then = fmt.Sprintf("--try gives up after %v", f.acquireTimeout())
	}
	var warnedAt time.Time
	for {
		err := a.Unready(ctx)
		if ctx.Err() != nil {
			return cause
		}
		cause = err
		if cause != nil && time.Since(warnedAt) >= quietTime {
			a.Logf("no gateway at %s is ready (%s); %s", strings.Join(a.Endpoints, ","), cli.RPCText(cause), then)
			warnedAt = time.Now()
		}
		select {
		case <-warnings:
		case <-ctx.Done():
			return cause
		}
	}
}
