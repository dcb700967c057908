//go:build system

package sets

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/ops/test/cluster"
	"github.com/mortise-lock/mortise/ops/test/e2e"
	mortise "github.com/mortise-lock/mortise/sdk"
)

// group records which worker runs the function of each partition.
type group struct {
	*cluster.Cluster
	partitions int

	mu     sync.Mutex
	owners map[int]*mortise.Client
	starts int
}

// worker connects a client. join starts its worker, and returns the function that makes it exit.
func (g *group) worker() (join func() (exit func())) {
	client := e2e.Open(g.T, "worker", time.Minute, g.Endpoints()...)
	if err := client.Connect(g.T.Context()); err != nil {
		g.T.Fatal(err)
	}
	work := func(ctx context.Context, p int, _ *mortise.Grant) error {
		g.mu.Lock()
		if g.owners[p] != nil {
			g.T.Errorf("two workers run partition %d", p)
		}
		g.owners[p] = client
		g.starts++
		g.mu.Unlock()
		<-ctx.Done()
		g.mu.Lock()
		defer g.mu.Unlock()
		delete(g.owners, p)
		return nil
	}
	return func() func() {
		ctx, cancel := context.WithCancel(g.T.Context())
		var wg sync.WaitGroup
		wg.Go(func() {
			err := client.Share(ctx, mortise.Group{Name: "events", Partitions: g.partitions, Work: work})
			if !errors.Is(err, context.Canceled) {
				g.T.Error(err)
			}
		})
		g.T.Cleanup(wg.Wait)
		return cancel
	}
}

// settle waits until the workers have equal shares, and returns the number of functions that have started meanwhile.
func (g *group) settle(change string, workers int, limit time.Duration) (starts int) {
	for began := time.Now(); ; e2e.Pause(g.T.Context(), 10*time.Millisecond) {
		g.mu.Lock()
		shares, owned := map[*mortise.Client]int{}, len(g.owners)
		for _, owner := range g.owners {
			shares[owner]++
		}
		starts, g.starts = starts+g.starts, 0
		g.mu.Unlock()
		counts := slices.Sorted(maps.Values(shares))
		if owned == g.partitions && len(counts) == workers && counts[workers-1]-counts[0] <= 1 {
			g.T.Logf("figure: %s: settled after %v and %d starts", change, time.Since(began), starts)
			return starts
		}
		if time.Since(began) > limit {
			g.T.Fatalf("%v after %s, the shares are %v", limit, change, counts)
		}
	}
}

func TestLargeGroup(t *testing.T) {
	const workers = 200
	g := &group{Cluster: cluster.Start(t, 3), partitions: 1000, owners: map[int]*mortise.Client{}}
	var joins []func() func()
	for range workers + 1 {
		joins = append(joins, g.worker())
	}
	var exits []func()
	for _, join := range joins[1:] {
		exits = append(exits, join())
	}
	g.settle("the start", workers, time.Minute)

	requireMoved := func(change string, workers, want int) {
		if moved := g.settle(change, workers, 2*time.Second); moved != want {
			t.Errorf("%s moved %d partitions, want %d", change, moved, want)
		}
	}
	exits[0]()
	requireMoved("an exit", workers-1, 5)
	joins[0]()
	requireMoved("a join", workers, 5)

	busiest, shards := g.Busiest()
	g.Kill(busiest)
	g.Restart(busiest)
	e2e.Admin{T: t, Endpoints: g.Endpoints()}.Do(fmt.Sprintf("shard split %d --yes --wait=5m", shards[0]), "")
	e2e.Pause(t.Context(), 3*time.Second)
	requireMoved("a failover and a split", workers, 0)
}
