//go:build system

package incidents

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/ops/test/cluster"
	"github.com/mortise-lock/mortise/ops/test/e2e"
	"github.com/mortise-lock/mortise/ops/test/e2e/fixture"
)

// stutter repeatedly pauses a server and lets it run, until the result is called or the test ends.
func stutter(t *testing.T, s *cluster.Server, pause, run time.Duration) (stop func()) {
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan struct{})
	go func() {
		defer close(done)
		for ctx.Err() == nil {
			syscall.Kill(s.PID(), syscall.SIGSTOP)
			time.Sleep(pause)
			syscall.Kill(s.PID(), syscall.SIGCONT)
			time.Sleep(run)
		}
	}()
	stop = func() {
		cancel()
		<-done
	}
	t.Cleanup(stop)
	return stop
}

// expireDuringStutter kills the holder of one lock in each shard as the server begins to stutter, and requires all
// locks to become free. The limit allows for an election; pauses that add up would take four TTLs or more.
func expireDuringStutter(c *cluster.Cluster, s *cluster.Server) (stop func()) {
	const ttl = 10 * time.Second
	t, names := c.T, slices.Collect(maps.Values(c.NamePerShard("dead/")))
	waiter := e2e.Open(t, "waiter", time.Minute, c.GRPC)
	h, _ := e2e.StartHolder(t, e2e.HolderSpec{Endpoints: []string{c.GRPC}, Owner: "doomed", TTL: ttl, Names: names})
	h.Kill()
	stop = stutter(t, s, 600*time.Millisecond, 100*time.Millisecond)
	start, ctx := time.Now(), e2e.Within(t, 3*ttl)
	for _, name := range names {
		if _, err := waiter.Lock(ctx, name); err != nil {
			t.Fatalf("the dead client still holds %s after %v: %v", name, time.Since(start), err)
		}
	}
	e2e.Figure(t, "the locks were free after %v", time.Since(start).Round(100*time.Millisecond))
	return stop
}

func TestStutteringNode(t *testing.T) {
	e2e.ParallelUnlessLong(t)
	c := cluster.Start(t, 3)
	c.SpreadLeaders()
	slow, held := c.Servers[2], e2e.HoldEveryShard(c)
	stop := expireDuringStutter(c, slow)
	cluster.Eventually(t, 30*time.Second, "the node to give up its leaders", func() error {
		for shard, s := range c.Leaders() {
			if s == slow {
				return fmt.Errorf("it leads shard %d", shard)
			}
		}
		return nil
	})
	in := fixture.AwaitIncident(c, "node-slow", slow.Name,
		"Node "+slow.Name+` is slow: .* Its process pauses, because signals stop`,
		"NODE", slow.Name)
	stop()
	in.Step()
	in.AwaitResolved()
	e2e.ReleaseAll(t, held)
}

// TestStutteringOnlyNode checks the expiry at a leader that no other voter can replace.
func TestStutteringOnlyNode(t *testing.T) {
	e2e.ParallelUnlessLong(t)
	c := cluster.Start(t, 1)
	expireDuringStutter(c, c.Servers[0])
}

// Beacons queue up during a long pause. The network must not be blamed for that once the pauses have ended.
func TestPausesLeaveNoFindings(t *testing.T) {
	e2e.ParallelUnlessLong(t)
	c := cluster.Start(t, 3)
	stop := stutter(t, c.Servers[2], 3*time.Second, 300*time.Millisecond)
	time.Sleep(30 * time.Second)
	stop()
	cluster.Eventually(t, time.Minute, "diagnose to find no problems", func() error {
		out, _, status := cluster.CLI(t, nil, "cluster", "diagnose", "--endpoints", c.GRPC)
		if strings.Contains(out, "loses packets") {
			t.Fatalf("diagnose blames the network:\n%s", out)
		}
		if status != 0 {
			return fmt.Errorf("got %s", out)
		}
		return nil
	})
}
