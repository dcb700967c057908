package e2e

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	mortise "github.com/mortise-lock/mortise/sdk"
)

// TestMajorityLostForGood kills two of three nodes for good, meta shard and all, and
// lets the third go on alone. What was held is still held, whoever waited keeps the
// place, and new tokens are above all old ones. Then the two lost nodes come back, both
// at once: a majority of the old groups, which must neither serve nor vote any more.
func TestMajorityLostForGood(t *testing.T) {
	mostlyWaits(t)
	begun := time.Now()
	c := startServers(t, 3)
	id := c.status().Map.ClusterId
	names := c.namesOf()
	// recover runs the command at the node that stays.
	recover := func(args ...string) (out, errs string, status int) {
		t.Helper()
		return output(t, []string{"MORTISE_ENDPOINTS=" + c.grpc}, append([]string{"recover"}, args...)...)
	}
	const ttl = 2 * time.Minute // longer than all this takes
	client := open(t, "holder", ttl, c.grpc)
	held := map[string]*mortise.Grant{}
	for _, name := range names {
		held[name] = lock(t, client, name, 10*time.Second)
	}
	first := names[1]
	waited := make(chan error, 1)
	go func() {
		ctx, cancel := context.WithTimeout(context.Background(), ttl)
		defer cancel()
		g, err := open(t, "waiter", ttl, c.grpc).Lock(ctx, first)
		if err == nil && g.Token() <= held[first].Token() {
			err = fmt.Errorf("token %d after token %d", g.Token(), held[first].Token())
		}
		waited <- err
	}()
	eventually(t, 10*time.Second, "the waiter to queue", func() error {
		if o := describe(t, c.http, first); o.number(t, "waiters") != 1 {
			return fmt.Errorf("%v", o)
		}
		return nil
	})

	if _, errs, status := recover("--unsafe", "--yes", "--cluster", id); status != 0 || !strings.Contains(errs, "nothing to recover") {
		t.Fatalf("with all nodes up: exit status %d: %s", status, errs)
	}
	c.kill(c.servers[2])
	if _, errs, status := recover("--unsafe", "--yes", "--cluster", id, "--shard", "1"); status != 1 || !strings.Contains(errs, "needs no force") {
		t.Fatalf("with a majority up: exit status %d: %s", status, errs)
	}
	c.kill(c.servers[1])
	lost := time.Now()

	if _, errs, status := recover("--unsafe", "--yes"); status != 2 || !strings.Contains(errs, "--cluster") {
		t.Fatalf("--yes alone: exit status %d: %s", status, errs)
	}
	if _, errs, status := recover("--unsafe", "--yes", "--cluster", "00000000"); status != 1 || !strings.Contains(errs, "nothing was changed") {
		t.Fatalf("with another cluster's id: exit status %d: %s", status, errs)
	}
	eventually(t, 30*time.Second, "mortise recover", func() error { // which wants five seconds without a leader
		out, errs, status := recover("--unsafe", "--yes", "--cluster", id[:8], "--reason", "test")
		if status != 0 {
			return fmt.Errorf("exit status %d: %s%s", status, out, errs)
		}
		return nil
	})
	figure(t, "%d shards served again %v after the loss", len(names)+1, time.Since(lost).Round(100*time.Millisecond))

	for name, g := range held {
		if err := g.Err(); err != nil {
			t.Errorf("%s was lost: %v", name, err)
		}
		if o := describe(t, c.http, name); o["holder"] != "holder" || o.number(t, "token") != uint64(g.Token()) {
			t.Errorf("%s was held with token %d: %v", name, g.Token(), o)
		}
	}
	release(t, held[first])
	if err := <-waited; err != nil {
		t.Errorf("the waiter: %v", err)
	}
	second := names[2]
	release(t, held[second])
	other := open(t, "other", ttl, c.grpc)
	g := lock(t, other, second, 10*time.Second)
	if g.Token() <= held[second].Token()+1<<30 {
		t.Errorf("token %d is not far above %d, after which others may have been given out", g.Token(), held[second].Token())
	}

	// What they have says that the first client holds everything.
	c.restart(c.servers[1], c.servers[2])
	for _, s := range c.servers {
		if o := describe(t, s.http, second); o["holder"] != "other" || o.number(t, "token") != uint64(g.Token()) {
			t.Errorf("%s says of %s, which has token %d: %v", s.name, second, g.Token(), o)
		}
	}
	for _, n := range c.status().Nodes[1:] {
		for _, r := range n.Replicas {
			if r.Role == "LEADER" {
				t.Errorf("node %d leads shard %d again", n.Node, r.Shard)
			}
		}
	}
	eventually(t, 2*time.Minute, "three replicas of each shard", func() error {
		for _, s := range c.status().Map.Shards {
			if len(s.Replicas) != 3 || s.Replicas[2].Learner {
				return fmt.Errorf("%v", s)
			}
		}
		return nil
	})
	c.caughtUp(30 * time.Second)
	for name, g := range held {
		if name != first && name != second {
			release(t, g)
		}
	}
	t.Logf("all of it took %v", time.Since(begun).Round(time.Second))
}
