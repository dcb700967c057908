//go:build system

package membership

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/ops/test/cluster"
	"github.com/mortise-lock/mortise/ops/test/e2e"
	"github.com/mortise-lock/mortise/ops/test/e2e/fixture"
	"github.com/mortise-lock/mortise/placement"
	mortise "github.com/mortise-lock/mortise/sdk"
)

// retarget switches the canaries to other lock names.
func retarget(m *fixture.Mover, names []string) {
	m.Mu.Lock()
	copy(m.Names[:], names)
	m.Mu.Unlock()
	m.AwaitCanaries()
}

// migrate runs a migration to completion and returns its destination shard.
func migrate(m *fixture.Mover, kind string, q *placementv1.StartMigrationRequest) uint32 {
	m.T.Helper()
	var h *placementv1.Migration
	q.Actor = "test"
	m.Change(kind, func(ctx context.Context) error {
		r, err := m.API.StartMigration(ctx, q)
		h = r.GetMigration()
		return err
	}, func(now *placementv1.Map) bool {
		return now.NextOperatorId > h.Id && !slices.ContainsFunc(now.Migrations, func(o *placementv1.Migration) bool {
			return o.Id == h.Id
		})
	})
	return h.ToShard
}

// moveRound splits a shard and merges it back, isolates one of its locks and merges that back, moves a replica,
// and transfers the leadership.
func moveRound(m *fixture.Mover, id uint32) {
	m.T.Helper()
	merge := func(from uint32) {
		migrate(m, "merge", &placementv1.StartMigrationRequest{
			Kind: &placementv1.StartMigrationRequest_Merge{
				Merge: &placementv1.MergeShards{FromShard: from, ToShard: id},
			},
		})
	}
	merge(migrate(m, "split", &placementv1.StartMigrationRequest{
		Kind: &placementv1.StartMigrationRequest_Split{Split: &placementv1.SplitShard{Shard: id}},
	}))
	merge(migrate(m, "isolate", &placementv1.StartMigrationRequest{
		Kind: &placementv1.StartMigrationRequest_Isolate{Isolate: &placementv1.IsolateName{Name: m.Names[0]}},
	}))

	now := m.NewestMap()
	replicas := placement.ShardByID(now, id).Replicas
	has := func(n *placementv1.Node) bool {
		return slices.ContainsFunc(replicas, func(r *placementv1.Replica) bool { return r.Node == n.Id })
	}
	var from, to *placementv1.Node
	for _, a := range now.Nodes {
		for _, b := range now.Nodes {
			if a.Zone == b.Zone && has(a) && !has(b) {
				from, to = a, b
			}
		}
	}
	operator := uint64(0)
	m.Change("move", func(ctx context.Context) error {
		r, err := m.API.MoveReplica(ctx, &placementv1.MoveReplicaRequest{
			Shard: id, FromNode: from.Id, ToNode: to.Id, Actor: "test",
		})
		operator = r.GetOperator()
		return err
	}, func(now *placementv1.Map) bool {
		return now.NextOperatorId > operator && !slices.ContainsFunc(now.Operators, func(o *placementv1.Operator) bool {
			return o.Id == operator
		})
	})
	m.Change("transfer", func(ctx context.Context) error {
		_, err := m.API.TransferLeader(ctx, &placementv1.TransferLeaderRequest{Shard: id, ToNode: to.Id})
		return err
	}, func(*placementv1.Map) bool { return true })
}

// TestMovesUnderLoad splits, merges, isolates and moves shards while locks are held, contended, acquired and
// released. No lock may be lost or granted twice, and queues must stay FIFO. With -long it also asserts
// latency limits.
//
// The load is about 100 pairs/s plus as much from two canaries. Nodes and clients share the CPUs, so a higher
// rate would measure CPU saturation instead. The balancer is paused.
func TestMovesUnderLoad(t *testing.T) {
	const ttl = 10 * time.Second
	clients, held := e2e.Pick(40, 200), e2e.Pick(4000, 100_000)
	rounds, phase := e2e.Pick(1, 5), e2e.Pick(5*time.Second, 2*time.Minute)
	c := cluster.New(t)
	c.Launch(c.AddNodes(cluster.NodeSpecs(4)...)...) // each shard has three replicas, so one node is free for a fourth
	c.Init("--shards", "8")                          // half of them move
	c.WaitReady(c.Servers...)
	e2e.Admin{T: t, Endpoints: c.Endpoints()}.Do("shard balance pause --reason test --yes", "paused")
	m := &fixture.Mover{Cluster: c, API: c.Placement(), Pauses: map[string][]time.Duration{}}
	moving, r := []uint32{1, 2, 3, 4}, m.Router(m.NewestMap())
	moves := func(name string) bool {
		id, _ := r.Route(name)
		return slices.Contains(moving, uint32(id))
	}
	under := func(prefix string, id uint32, n int) (names []string) {
		for i := 0; len(names) < n; i++ {
			name := fmt.Sprintf("%s/%d", prefix, i)
			if owner, _ := r.Route(name); uint32(owner) == id {
				names = append(names, name)
			}
		}
		return names
	}

	var others e2e.Latencies
	l := e2e.StartLoad(t, e2e.LoadSpec{Clients: clients, TTL: ttl,
		Think: time.Duration(clients) * 10 * time.Millisecond,
		Names: 8, Timeout: 30 * time.Second,
		Observe: func(name string, acquire, _ time.Duration) {
			if !moves(name) {
				others.Add(acquire)
			}
		}}, c.Endpoints()...)
	kept := l.AcquireMany(held, func(i int) string { return fmt.Sprintf("kept/%d", i) })
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	var wg sync.WaitGroup
	for _, id := range moving {
		for i, name := range under("turns", id, 5) {
			var queue []*mortise.Client
			for k := range 4 {
				queue = append(queue, l.Clients[(int(id)*20+i*4+k)%clients])
			}
			wg.Go(func() { l.CheckFIFO(ctx, name, queue, 2*time.Second, 30*time.Second) })
		}
	}
	wg.Go(func() { l.CheckExclusion(ctx, kept, 50*time.Millisecond) })
	copy(m.Names[:], under("probe", moving[0], len(m.Names)))
	for i := range m.Names {
		wg.Go(func() { m.Canary(ctx, l, i) })
	}

	changed := 0
	ratio := others.P99Ratio(t, rounds, func() {
		for end := time.Now().Add(phase); time.Now().Before(end); changed++ {
			id := moving[changed%len(moving)]
			retarget(m, under("probe", id, len(m.Names)))
			moveRound(m, id)
		}
	}, func() { e2e.Pause(ctx, phase) })
	cancel()
	wg.Wait()
	l.ReleaseMany(kept)
	l.Stop()

	var all []time.Duration
	for _, kind := range []string{"split", "merge", "isolate", "move", "transfer"} {
		p := m.Pauses[kind]
		all = append(all, p...)
		e2e.Figure(t, "%s: an affected lock was blocked for p50 %v, p99 %v, max %v (%d samples)",
			kind, e2e.Quantile(p, 0.5).Round(100*time.Microsecond),
			e2e.Quantile(p, 0.99).Round(100*time.Microsecond), e2e.Quantile(p, 1).Round(100*time.Microsecond), len(p))
	}
	moved, seconds := 0.0, 0.0
	for _, s := range c.Servers {
		moved += cluster.Metric(t, s.HTTP, "mortise_node_spans_moved_total")
		seconds += cluster.Metric(t, s.HTTP, "mortise_node_span_freeze_seconds_total")
	}
	p50, p99 := e2e.Quantile(all, 0.5), e2e.Quantile(all, 0.99)
	e2e.Figure(t, "%d times split, merge, isolate, merge, move and transfer, with %d clients and %d locks held: none "+
		"lost, none granted twice; "+
		"affected locks blocked for p50 %v, p99 %v of %d (server metrics: mean %.1f ms over %.0f spans); p99 of "+
		"other locks %.2f times the baseline, median of %d rounds",
		changed, clients, held, p50.Round(100*time.Microsecond), p99.Round(100*time.Microsecond), len(all),
		1000*seconds/max(1, moved), moved, ratio, rounds)
	if *e2e.Long && (p50 > fixture.MaxMovePauseP50 || p99 > fixture.MaxMovePauseP99 ||
		ratio > fixture.MaxUnaffectedP99Ratio) {
		t.Errorf("want at most p50 %v, p99 %v and a ratio of %.1f",
			fixture.MaxMovePauseP50, fixture.MaxMovePauseP99, fixture.MaxUnaffectedP99Ratio)
	}
}
