package server

import (
	"io"
	"log/slog"

	"github.com/mortise-lock/mortise/ops/internal/config"
)

// LeveledLogger returns a logger for c, and the variable that controls its level and that of derived loggers.
func LeveledLogger(c config.Log, w io.Writer) (*slog.Logger, *slog.LevelVar) {
	level := new(slog.LevelVar)
	_ = level.UnmarshalText([]byte(c.Level)) // validated by config.Load
	o := &slog.HandlerOptions{Level: level}
	if c.Format == "json" {
		return slog.New(slog.NewJSONHandler(w, o)), level
	}
	return slog.New(slog.NewTextHandler(w, o)), level
}
