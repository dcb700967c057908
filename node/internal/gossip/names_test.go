package gossip

import (
	"bytes"
	"log/slog"
	"strings"
	"sync"
	"testing"
	"time"
)

// logged is a log that may be read while it is written.
type logged struct {
	mu sync.Mutex
	b  bytes.Buffer
}

func (l *logged) Write(p []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.b.Write(p)
}

func (l *logged) errors() int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return strings.Count(l.b.String(), "level=ERROR")
}

// TestTwoOfOneName: a node with the name of another is told so at once, with the
// other's address and once; the others can tell it, too, until one of the two is
// gone.
func TestTwoOfOneName(t *testing.T) {
	inCloud(t, func(t *testing.T, v *views) {
		v.five()
		log := &logged{}
		second, err := Start(Config{Self: Member{Name: "n2", Address: "copy:1", Region: "eu"}, Listen: at(9), Join: []string{at(1)}, transport: v.c.open(at(9)),
			Logger: slog.New(slog.NewTextHandler(log, nil))})
		if err != nil {
			t.Fatal(err)
		}
		v.pass(3 * time.Second)
		if got := second.Namesakes(); len(got) != 1 || got[0].Known.Address != "copy:1" || got[0].Other.Address != "x:1" || got[0].Other.Gossip != at(2) {
			t.Errorf("the second n2 sees %v", got)
		}
		if got := v.members["n1"].Namesakes(); len(got) != 1 || got[0].String() != "two nodes are named n2, at x:1 and copy:1; names must be unique" {
			t.Errorf("n1 sees %v", got)
		}
		v.pass(time.Minute)
		if n := log.errors(); n != 1 || !strings.Contains(log.b.String(), "other=x:1") {
			t.Errorf("%d errors in its log:\n%s", n, &log.b)
		}
		v.kill(second)
		v.pass(5 * time.Second)
		v.agree("without it", 2*time.Minute)
	})
}
