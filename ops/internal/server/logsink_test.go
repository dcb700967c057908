package server

import (
	"io"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/mortise-lock/mortise/ops/internal/config"
)

func TestLogSinkDropsAndReportsWhileBlocked(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r, w := io.Pipe()
		sink := NewLogSink(config.Log{Level: "error", Format: "json"}, w)
		io.WriteString(sink, "first\n")
		synctest.Wait()
		line := strings.Repeat("x", maxLogQueueBytes/4-1) + "\n"
		for range 7 {
			io.WriteString(sink, line)
		}
		go func() {
			sink.Close()
			w.Close()
		}()
		got, _ := io.ReadAll(r)
		report, ok := strings.CutPrefix(string(got), "first\n"+strings.Repeat(line, 4))
		if !ok || !strings.HasSuffix(report, `"lines":3}`+"\n") {
			t.Errorf("want five lines and a report of three drops; got %d bytes, then %.200q", len(got), report)
		}
	})
}
