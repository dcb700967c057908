package server

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"runtime/pprof"
	"slices"
	"sync"

	"github.com/mortise-lock/mortise/ops/internal/config"
	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/common/expfmt"
)

// logTailBytes is the least amount of recent log output that a server retains. It retains at most twice as much.
const logTailBytes = 512 << 10

// logTail retains the most recent log lines. Each Write must consist of whole lines. It is safe for concurrent use.
type logTail struct {
	mu                sync.Mutex
	previous, current []byte
}

func (t *logTail) Write(line []byte) (int, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if len(t.current) >= logTailBytes {
		t.previous, t.current = t.current, t.previous[:0]
	}
	t.current = append(t.current, line...)
	return len(line), nil
}

func (t *logTail) bytes() []byte {
	t.mu.Lock()
	defer t.mu.Unlock()
	return slices.Concat(t.previous, t.current)
}

// teeHandler copies the records of a handler to another. Unlike slog.MultiHandler it does not check the level again in
// Handle, which the audit log calls directly so that no level suppresses it.
type teeHandler struct {
	slog.Handler
	tail slog.Handler
}

func (h teeHandler) Handle(ctx context.Context, r slog.Record) error {
	return errors.Join(h.tail.Handle(ctx, r), h.Handler.Handle(ctx, r))
}

func (h teeHandler) WithAttrs(attrs []slog.Attr) slog.Handler {
	return teeHandler{h.Handler.WithAttrs(attrs), h.tail.WithAttrs(attrs)}
}

func (h teeHandler) WithGroup(name string) slog.Handler {
	return teeHandler{h.Handler.WithGroup(name), h.tail.WithGroup(name)}
}

// debugFiles returns the server's part of a debug bundle. It must contain no secret: the printed configuration omits
// the cluster key and names only the files of other credentials, and the profiles have stacks without arguments.
func (s *Server) debugFiles(c *config.Loaded) map[string][]byte {
	files := map[string][]byte{"log.txt": s.logTail.bytes()}
	add := func(name string, write func(io.Writer) error) {
		var b bytes.Buffer
		if err := write(&b); err != nil {
			fmt.Fprintf(&b, "\nincomplete: %v\n", err)
		}
		files[name] = b.Bytes()
	}
	add("config.yaml", func(w io.Writer) error {
		text, err := c.Print()
		_, _ = w.Write(text) // a buffer does not fail
		return err
	})
	add("metrics.txt", func(w io.Writer) error {
		families, err := prometheus.Gatherers{s.registry, s.monitor.Teams()}.Gather()
		for _, f := range families {
			_, _ = expfmt.MetricFamilyToText(w, f) // Gather has validated the families
		}
		return err
	})
	add("goroutines.txt", func(w io.Writer) error { return pprof.Lookup("goroutine").WriteTo(w, 1) })
	add("heap.pprof", func(w io.Writer) error { return pprof.Lookup("heap").WriteTo(w, 0) })
	return files
}
