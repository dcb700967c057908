//go:build system

package failures

import (
	"context"
	"syscall"
	"testing"
	"time"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/ops/test/cluster"
	"github.com/mortise-lock/mortise/ops/test/e2e"
	mortise "github.com/mortise-lock/mortise/sdk"
)

// TestSIGTERMTransfersLeaders sends SIGTERM under load to the node that leads the most shards. It must
// transfer its leaders before it exits, and clients must see no error.
func TestSIGTERMTransfersLeaders(t *testing.T) {
	e2e.ParallelUnlessLong(t)
	c := cluster.Start(t, 3)
	names := c.NamePerShard("probe/")
	l := e2e.StartLoad(t, e2e.LoadSpec{Clients: 60, TTL: 10 * time.Second, Think: 100 * time.Millisecond, Names: 8,
		Contested: 10, Timeout: 20 * time.Second}, c.Endpoints()...)
	canary := e2e.Open(t, "canary", 10*time.Second, c.Endpoints()...)
	for _, name := range names {
		e2e.Release(t, e2e.Lock(t, canary, name, 10*time.Second))
	}
	for round := range e2e.Pick(2, 10) {
		s, led := c.Busiest()
		terminated := time.Now()
		c.Signal(syscall.SIGTERM, s)
		times := failoverTimes(l, canary, names, led, terminated)
		if status := s.Proc.Wait(t, 20*time.Second); status != 0 {
			t.Errorf("%s exited with status %d after SIGTERM, want 0", s.Name, status)
		}
		e2e.Figure(t, "round %d: SIGTERM to first grant in the %d shards led: p50 %v, worst %v; stopped after %v",
			round, len(led),
			e2e.Quantile(times, 0.5).Round(time.Millisecond), e2e.Quantile(times, 1).Round(time.Millisecond),
			time.Since(terminated).Round(time.Millisecond))
		c.Restart(s)
		c.WaitCaughtUp(30 * time.Second)
	}
	l.Stop()
}

// TestTransfersDoNotExtendLeases transfers a shard's leadership repeatedly after a holder was killed. The
// lock must still be freed within one TTL plus one election.
func TestTransfersDoNotExtendLeases(t *testing.T) {
	e2e.ParallelUnlessLong(t)
	c := cluster.Start(t, 3)
	const ttl = 6 * time.Second
	names := c.NamePerShard("probe/")
	leaders := c.Leaders()
	const shard = 1
	name := names[shard]
	if name == "" {
		t.Fatalf("there is no shard %d: %v", shard, names)
	}
	voters := map[uint64]*cluster.Server{}
	for _, n := range c.Status().Map.Nodes {
		voters[n.Id] = c.Server(n.Name)
	}
	h, _ := e2e.StartHolder(t, e2e.HolderSpec{
		Endpoints: []string{c.GRPC}, Owner: "dead", TTL: ttl, Names: []string{name},
	})
	waiter := e2e.Open(t, "waiter", 10*time.Second, c.GRPC)
	type got struct {
		g   *mortise.Grant
		err error
	}
	won := make(chan got, 1)
	ctx, cancel := context.WithTimeout(context.Background(), 5*ttl)
	defer cancel()
	go func() {
		g, err := waiter.Lock(ctx, name)
		won <- got{g, err}
	}()
	e2e.AwaitWaiters(t, c.HTTP, name, 1)
	h.Kill()
	killed := time.Now()
	leader := leaders[shard]
	moves := 0
	for {
		select {
		case w := <-won:
			if w.err != nil {
				t.Fatal(w.err)
			}
			took := time.Since(killed)
			e2e.Figure(t, "TTL %v: a killed holder's lock was granted again after %v and %d leader transfers",
				ttl, took.Round(time.Millisecond), moves)
			if *e2e.Long && took > ttl+2*time.Second {
				t.Errorf("lock granted again after %v, want at most one TTL (%v) plus one election", took, ttl)
			}
			if moves < 3 {
				t.Errorf("got %d transfers, want at least 3", moves)
			}
			return
		case <-time.After(400 * time.Millisecond):
		}
		for id, s := range voters {
			if s == leader {
				continue
			}
			call, cancel := context.WithTimeout(ctx, 5*time.Second)
			_, err := c.Placement().TransferLeader(call,
				&placementv1.TransferLeaderRequest{Shard: shard, ToNode: id})
			cancel()
			if err != nil {
				t.Logf("transfer to %s: %v", s.Name, err)
				break
			}
			moves++
			leader = s
			break
		}
	}
}
