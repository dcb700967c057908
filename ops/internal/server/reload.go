package server

import (
	"context"
	"log/slog"
	"sync"
	"time"

	"github.com/mortise-lock/mortise/ops/internal/config"
)

// Reloader applies configuration changes to a running server. It is safe for concurrent use.
type Reloader struct {
	sources config.Sources
	log     *slog.Logger
	level   *slog.LevelVar

	mu sync.Mutex
	// effective is the startup configuration plus the reloaded settings. A change that needs a restart is never
	// stored, so every reload reports it again.
	effective config.Loaded
}

// NewReloader returns a Reloader for a server that was started with l, loaded from sources. level comes from
// LeveledLogger.
func NewReloader(sources config.Sources, l *config.Loaded, log *slog.Logger, level *slog.LevelVar) *Reloader {
	return &Reloader{sources: sources, log: log, level: level, effective: *l}
}

// Reload loads the configuration again and applies the reloadable settings. It logs one line, regardless of
// the log level, with the applied changes and those that need a restart. An invalid configuration changes
// nothing.
func (r *Reloader) Reload() {
	r.mu.Lock()
	defer r.mu.Unlock()
	next, err := config.Load(r.sources)
	if err != nil {
		r.logAlways(slog.LevelError, "configuration was not reloaded; keeping the current settings", "error", err)
		return
	}
	var applied, restart []string
	for _, c := range config.Changes(&r.effective, next) {
		if c.Reloadable {
			c.Apply(&r.effective.Config, &next.Config)
			applied = append(applied, c.String())
		} else {
			restart = append(restart, c.String())
		}
	}
	_ = r.level.UnmarshalText([]byte(r.effective.Log.Level)) // validated by config.Load
	if len(applied)+len(restart) == 0 {
		r.logAlways(slog.LevelInfo, "configuration reloaded; nothing changed")
		return
	}
	level := slog.LevelInfo
	if len(restart) > 0 {
		level = slog.LevelWarn
	}
	r.logAlways(level, "configuration reloaded", "applied", applied, "needs_restart", restart)
}

// logAlways logs a record even if its level is disabled.
func (r *Reloader) logAlways(level slog.Level, text string, args ...any) {
	line := slog.NewRecord(time.Now(), level, text, 0)
	line.Add(args...)
	_ = r.log.Handler().Handle(context.Background(), line) // a logging failure cannot be reported
}
