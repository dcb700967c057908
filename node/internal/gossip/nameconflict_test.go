package gossip

import (
	"log/slog"
	"strings"
	"testing"
	"time"
)

// A node with a duplicate name logs one error with the other node's address. Third nodes see the conflict
// until one of the two stops.
func TestNameConflict(t *testing.T) {
	withCluster(t, func(t *testing.T, v *cluster) {
		v.startAll()
		log := &logBuffer{}
		second, err := Start(Config{Self: Member{Name: "n2", Address: "copy:1", Region: "eu"}, Listen: at(9),
			Join: []string{at(1)}, transport: v.c.open(at(9)),
			Logger: slog.New(slog.NewTextHandler(log, nil))})
		if err != nil {
			t.Fatal(err)
		}
		v.advance(3 * time.Second)
		if got := second.NameConflicts(); len(got) != 1 || got[0].Known.Address != "copy:1" ||
			got[0].Other.Address != "x:1" || got[0].Other.Gossip != at(2) {
			t.Errorf("the second n2 sees %v", got)
		}
		if got := v.members["n1"].NameConflicts(); len(got) != 1 ||
			got[0].String() != "two nodes are named n2, at x:1 and copy:1; names must be unique" {
			t.Errorf("n1 sees %v", got)
		}
		v.advance(time.Minute)
		if n := strings.Count(log.String(), "level=ERROR"); n != 1 || !strings.Contains(log.String(), "other=x:1") {
			t.Errorf("got %d errors, want one with the other node's address; log:\n%s", n, log)
		}
		v.kill(second)
		v.advance(5 * time.Second)
		v.awaitConvergence("after stopping the duplicate", 2*time.Minute)
	})
}
