package gossip

import (
	"bytes"
	"github.com/mortise-lock/mortise/internal/network/clusterkey"
	"log/slog"
	"slices"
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
		Keys:   clusterkey.Fixed("right"),
		Logger: slog.New(slog.NewTextHandler(&out, &slog.HandlerOptions{Level: slog.LevelDebug}))})
	if err != nil {
		t.Fatal(err)
	}
	defer right.Close()
	wrong, err := Start(Config{Self: Member{Name: "wrong", Address: "127.0.0.1:2", Region: "r"}, Listen: "127.0.0.1:0",
		Join: []string{right.Addr()}, Keys: clusterkey.Fixed("wrong")})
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

// While two running nodes go through a rotation, they can communicate exactly if they are at most one step apart.
func TestKeyRotation(t *testing.T) {
	old, next := clusterkey.Generate(clusterkey.Primary), clusterkey.Generate(clusterkey.Staged)
	used, _ := clusterkey.Keys{old, next}.Use(next.ID)
	steps := []clusterkey.Keys{{old}, {old, next}, used, used[1:]}
	start := func(name string) (*Gossip, *clusterkey.Ring) {
		ring := clusterkey.NewRing(steps[0])
		g, err := Start(Config{Self: Member{Name: name}, Listen: "127.0.0.1:0", Keys: ring})
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { g.Close() })
		return g, ring
	}
	a, ringA := start("a")
	b, ringB := start("b")
	for i, keysA := range steps {
		for j, keysB := range slices.Backward(steps) {
			ringA.Set(keysA)
			ringB.Set(keysB)
			if _, err := a.list.Join([]string{b.Addr()}); (err == nil) != (max(i-j, j-i) <= 1) {
				t.Errorf("steps %d and %d: %v", i, j, err)
			}
		}
	}
}
