package gossip

import (
	"bytes"
	"log/slog"
	"strings"
	"sync"
	"testing"
)

// logBuffer is a log destination that is safe for concurrent use.
type logBuffer struct {
	mu sync.Mutex
	b  bytes.Buffer
}

func (l *logBuffer) Write(p []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.b.Write(p)
}

func (l *logBuffer) String() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.b.String()
}

// Repeated join attempts with a different key produce one actionable error in the log.
func TestKeyMismatch(t *testing.T) {
	var out logBuffer
	right, err := Start(Config{Self: Member{Name: "right", Address: "127.0.0.1:1", Region: "r"}, Listen: "127.0.0.1:0",
		Key: bytes.Repeat([]byte{1}, 32), Logger: slog.New(slog.NewTextHandler(&out, nil))})
	if err != nil {
		t.Fatal(err)
	}
	defer right.Close()
	wrong, err := Start(Config{Self: Member{Name: "wrong", Address: "127.0.0.1:2", Region: "r"}, Listen: "127.0.0.1:0",
		Join: []string{right.Addr()}, Key: bytes.Repeat([]byte{2}, 32)})
	if err != nil {
		t.Fatal(err)
	}
	defer wrong.Close()
	eventually(t, "two join attempts with the wrong key", func() bool {
		return strings.Count(out.String(), "could decrypt") >= 2
	})
	if n := strings.Count(out.String(), "level=ERROR"); n != 1 || !strings.Contains(out.String(), "cluster_key_file") {
		t.Errorf("got %d errors, want one that mentions cluster_key_file; log:\n%s", n, out.String())
	}
	if len(right.Members()) != 1 || len(wrong.Members()) != 1 {
		t.Error("nodes with different keys joined each other")
	}
}
