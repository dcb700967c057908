package server

import (
	"context"
	"io"
	"log/slog"
	"slices"
	"sync"
	"time"

	"github.com/mortise-lock/mortise/ops/internal/config"
)

const (
	maxLogQueueBytes = 4 << 20
	logFlushTimeout  = 2 * time.Second
)

// LogSink is a writer that never blocks or fails. Workers log from their event loops, so a full pipe or a paused
// terminal would otherwise stall raft and expire leases. Lines that exceed the queue or cannot be written are dropped,
// and their number is logged once the destination recovers. Safe for concurrent use.
type LogSink struct {
	w      io.Writer
	direct slog.Handler // writes to w, bypassing the queue
	done   chan struct{}

	mu      sync.Mutex
	changed sync.Cond
	queue   [][]byte
	bytes   int
	dropped int
	closed  bool
}

// NewLogSink starts a sink that writes to w and reports drops in the format of c. The caller must Close it.
func NewLogSink(c config.Log, w io.Writer) *LogSink {
	log, _ := LeveledLogger(c, w)
	s := &LogSink{w: w, direct: log.Handler(), done: make(chan struct{})}
	s.changed.L = &s.mu
	go s.run()
	return s
}

// Write queues a copy of one line.
func (s *LogSink) Write(line []byte) (int, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.closed || s.bytes+len(line) > maxLogQueueBytes {
		s.dropped++
	} else {
		s.queue = append(s.queue, slices.Clone(line))
		s.bytes += len(line)
		s.changed.Signal()
	}
	return len(line), nil
}

// Close waits up to two seconds for the queued lines to be written, and returns false on timeout. Later lines are
// dropped.
func (s *LogSink) Close() (flushed bool) {
	s.mu.Lock()
	s.closed = true
	s.changed.Signal()
	s.mu.Unlock()
	select {
	case <-s.done:
		return true
	case <-time.After(logFlushTimeout):
		return false
	}
}

func (s *LogSink) run() {
	defer close(s.done)
	unreported := 0
	for {
		lines, dropped := s.take()
		if len(lines) == 0 {
			return
		}
		unreported += dropped
		// One write per line keeps lines intact on a pipe that several processes share.
		for _, line := range lines {
			if _, err := s.w.Write(line); err != nil {
				unreported++
			}
		}
		if unreported > 0 {
			r := slog.NewRecord(time.Now(), slog.LevelError, "log lines dropped: stderr was blocked or failing", 0)
			r.Add("lines", unreported)
			if s.direct.Handle(context.Background(), r) == nil {
				unreported = 0
			}
		}
	}
}

// take waits for queued lines. It returns none once the sink is closed and drained.
func (s *LogSink) take() (lines [][]byte, dropped int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for len(s.queue) == 0 && !s.closed {
		s.changed.Wait()
	}
	lines, dropped = s.queue, s.dropped
	s.queue, s.bytes, s.dropped = nil, 0, 0
	return lines, dropped
}
