package httpjson

import (
	"bytes"
	"context"
	"log"
	"log/slog"

	"github.com/mortise-lock/mortise/internal/network/connlimit"
)

// ErrorLog returns a logger for http.Server.ErrorLog. It logs failed TLS handshakes at debug level, because every TCP
// probe and port scan causes one, and a sample of all other messages as warnings.
func ErrorLog(to *slog.Logger) *log.Logger {
	return log.New(errorWriter{connlimit.SampleLog(to).With("from", "net/http")}, "", 0)
}

type errorWriter struct{ log *slog.Logger }

func (w errorWriter) Write(line []byte) (int, error) {
	level := slog.LevelWarn
	if bytes.HasPrefix(line, []byte("http: TLS handshake error")) {
		level = slog.LevelDebug
	}
	w.log.Log(context.Background(), level, string(bytes.TrimSpace(line)))
	return len(line), nil
}
