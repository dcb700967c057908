package server

import (
	"context"
	"fmt"
	"log/slog"
	"sync/atomic"

	"github.com/mortise-lock/mortise/sdk/redislock"
	"github.com/redis/go-redis/v9"
)

// The logger of go-redis is process-wide and not synchronized, so the adapter is installed here and redirected later.
func init() { redis.SetLogger(redisLogger{}) }

// redisLogger logs at debug level, because go-redis reports every failed dial while redislock logs an outage once.
type redisLogger struct{}

func (redisLogger) Printf(ctx context.Context, format string, args ...any) {
	if log := redisLog.Load(); log != nil {
		log.DebugContext(ctx, fmt.Sprintf(format, args...))
	}
}

var redisLog atomic.Pointer[slog.Logger]

// openRedis returns the gateway's Redis backend. It does not connect, so Redis cannot keep strict locks from starting.
func openRedis(c redislock.Config, log *slog.Logger) (*redislock.Backend, error) {
	redisLog.Store(log.With("from", "go-redis"))
	log.Info("fast locks are stored in Redis", "primaries", c.Primaries, "sentinels", c.Sentinels)
	c.Logger = log
	return redislock.New(c)
}
