package gossip

import (
	"bytes"
	"log/slog"
	"strings"
	"sync"
	"testing"
	"time"
)

// lines collects what is logged.
type lines struct {
	mu sync.Mutex
	b  bytes.Buffer
}

func (l *lines) Write(p []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.b.Write(p)
}

func (l *lines) String() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.b.String()
}

// TestForeignKey: a node that is joined with another key says so, once, and
// what to do.
func TestForeignKey(t *testing.T) {
	var out lines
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
	deadline, tick := time.After(20*time.Second), time.NewTicker(10*time.Millisecond)
	defer tick.Stop()
	tries := func() int { return strings.Count(out.String(), "could decrypt") }
	for tries() < 2 {
		select {
		case <-deadline:
			t.Fatalf("never: two tries with a foreign key; log:\n%s", out.String())
		case <-tick.C:
		}
	}
	if n := strings.Count(out.String(), "level=ERROR"); n != 1 || !strings.Contains(out.String(), "cluster_key_file") {
		t.Errorf("%d errors; log:\n%s", n, out.String())
	}
	if len(right.Members()) != 1 || len(wrong.Members()) != 1 {
		t.Error("they joined")
	}
}
