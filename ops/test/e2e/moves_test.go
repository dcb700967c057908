package e2e

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/ops/test/cluster"
	"github.com/mortise-lock/mortise/placement"
	mortise "github.com/mortise-lock/mortise/sdk"
	"github.com/mortise-lock/mortise/shard"
)

// Limits on the time for which a placement change blocks an affected lock, and on the factor by which it
// raises the p99 latency of other locks.
const (
	maxMovePauseP50       = 50 * time.Millisecond
	maxMovePauseP99       = 250 * time.Millisecond
	maxUnaffectedP99Ratio = 1.5
)

// mover makes one placement change at a time and measures how long each blocks the affected locks.
type mover struct {
	*cluster.Cluster
	api    placementv1.PlacementServiceClient
	mu     sync.Mutex
	names  [2]string        // locks that two background clients (canaries) acquire in a loop
	worst  [2]time.Duration // each canary's longest call since the change began
	pairs  [2]int           // acquire+release pairs completed by each canary
	pauses map[string][]time.Duration
}

// canary acquires and releases m.names[i] in a loop. Its longest call, plus the 5 ms between pairs, bounds the
// time for which the lock was unavailable.
func (m *mover) canary(ctx context.Context, l *load, i int) {
	for ; ctx.Err() == nil; pause(ctx, 5*time.Millisecond) {
		m.mu.Lock()
		name := m.names[i]
		m.mu.Unlock()
		acquire, release, _ := l.pair(ctx, l.clients[i], fmt.Sprintf("probe-%d", i), name, 30*time.Second)
		m.mu.Lock()
		m.worst[i] = max(m.worst[i], acquire, release)
		m.pairs[i]++
		m.mu.Unlock()
	}
}

// awaitCanaries waits until every canary has completed its current acquire and release.
func (m *mover) awaitCanaries() {
	m.T.Helper()
	m.mu.Lock()
	before := m.pairs
	m.mu.Unlock()
	cluster.Eventually(m.T, time.Minute, "the canaries", func() error {
		m.mu.Lock()
		defer m.mu.Unlock()
		for i, n := range m.pairs {
			if n == before[i] {
				return fmt.Errorf("the canary of %s is blocked", m.names[i])
			}
		}
		return nil
	})
}

// retarget switches the canaries to other lock names.
func (m *mover) retarget(names []string) {
	m.mu.Lock()
	copy(m.names[:], names)
	m.mu.Unlock()
	m.awaitCanaries()
}

// change starts a placement change and waits until the map shows it finished. It appends the longest call of
// each affected canary to m.pauses[kind].
func (m *mover) change(kind string, do func(context.Context) error, finished func(*placementv1.Map) bool) {
	m.T.Helper()
	before := m.newestMap()
	m.mu.Lock()
	clear(m.worst[:])
	m.mu.Unlock()
	cluster.Eventually(m.T, time.Minute, kind, func() error {
		ctx, cancel := context.WithTimeout(m.T.Context(), 10*time.Second)
		defer cancel()
		return do(ctx)
	})
	after := before
	cluster.Eventually(m.T, time.Minute, "the end of a "+kind, func() error {
		pause(m.T.Context(), 80*time.Millisecond) // faster polling would distort the measurement
		if after = m.newestMap(); !finished(after) {
			return fmt.Errorf("operators: %v, migrations: %v", after.Operators, after.Migrations)
		}
		return nil
	})
	m.awaitCanaries()
	m.mu.Lock()
	defer m.mu.Unlock()
	from, to := m.router(before), m.router(after)
	for i, name := range m.names {
		was, _ := from.Route(name)
		is, _ := to.Route(name)
		if was != is || kind == "move" || kind == "transfer" { // these affect the whole shard
			m.pauses[kind] = append(m.pauses[kind], m.worst[i])
		}
	}
}

func (m *mover) newestMap() *placementv1.Map {
	m.T.Helper()
	ctx, cancel := context.WithTimeout(m.T.Context(), 10*time.Second)
	defer cancel()
	r, err := m.api.GetMap(ctx, &placementv1.GetMapRequest{})
	if err != nil {
		m.T.Fatal(err)
	}
	return r.Map
}

func (m *mover) router(of *placementv1.Map) *shard.Router {
	m.T.Helper()
	r, err := placement.RouterFromMap(of)
	if err != nil {
		m.T.Fatal(err)
	}
	return r
}

// migrate runs a migration to completion and returns its destination shard.
func (m *mover) migrate(kind string, q *placementv1.StartMigrationRequest) uint32 {
	m.T.Helper()
	var h *placementv1.Migration
	q.Actor = "test"
	m.change(kind, func(ctx context.Context) error {
		r, err := m.api.StartMigration(ctx, q)
		h = r.GetMigration()
		return err
	}, func(now *placementv1.Map) bool {
		return now.NextOperatorId > h.Id && !slices.ContainsFunc(now.Migrations, func(o *placementv1.Migration) bool {
			return o.Id == h.Id
		})
	})
	return h.ToShard
}

// round splits a shard and merges it back, isolates one of its locks and merges that back, moves a replica,
// and transfers the leadership.
func (m *mover) round(id uint32) {
	m.T.Helper()
	merge := func(from uint32) {
		m.migrate("merge", &placementv1.StartMigrationRequest{
			Kind: &placementv1.StartMigrationRequest_Merge{
				Merge: &placementv1.MergeShards{FromShard: from, ToShard: id},
			},
		})
	}
	merge(m.migrate("split", &placementv1.StartMigrationRequest{
		Kind: &placementv1.StartMigrationRequest_Split{Split: &placementv1.SplitShard{Shard: id}},
	}))
	merge(m.migrate("isolate", &placementv1.StartMigrationRequest{
		Kind: &placementv1.StartMigrationRequest_Isolate{Isolate: &placementv1.IsolateName{Name: m.names[0]}},
	}))

	now := m.newestMap()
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
	m.change("move", func(ctx context.Context) error {
		r, err := m.api.MoveReplica(ctx, &placementv1.MoveReplicaRequest{
			Shard: id, FromNode: from.Id, ToNode: to.Id, Actor: "test",
		})
		operator = r.GetOperator()
		return err
	}, func(now *placementv1.Map) bool {
		return now.NextOperatorId > operator && !slices.ContainsFunc(now.Operators, func(o *placementv1.Operator) bool {
			return o.Id == operator
		})
	})
	m.change("transfer", func(ctx context.Context) error {
		_, err := m.api.TransferLeader(ctx, &placementv1.TransferLeaderRequest{Shard: id, ToNode: to.Id})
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
	clients, held, rounds, phase := pick(40, 200), pick(4000, 100_000), pick(1, 5), pick(5*time.Second, 2*time.Minute)
	c := cluster.Start(t, 4) // each shard has three replicas, so one node is free for a fourth
	admin{t, c.Endpoints()}.do("shard balance pause --reason test --yes", "paused")
	m := &mover{Cluster: c, api: c.Placement(), pauses: map[string][]time.Duration{}}
	moving, r := []uint32{1, 2, 3, 4}, m.router(m.newestMap())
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

	var others latencies
	l := startLoad(t, loadSpec{clients: clients, ttl: ttl, think: time.Duration(clients) * 10 * time.Millisecond,
		names: 8, timeout: 30 * time.Second,
		observe: func(name string, acquire, _ time.Duration) {
			if !moves(name) {
				others.add(acquire)
			}
		}}, c.Endpoints()...)
	kept := l.acquireMany(held, func(i int) string { return fmt.Sprintf("kept/%d", i) })
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	var wg sync.WaitGroup
	for _, id := range moving {
		for i, name := range under("turns", id, 5) {
			var queue []*mortise.Client
			for k := range 4 {
				queue = append(queue, l.clients[(int(id)*20+i*4+k)%clients])
			}
			wg.Go(func() { l.checkFIFO(ctx, name, queue, 2*time.Second, 30*time.Second) })
		}
	}
	wg.Go(func() { l.checkExclusion(ctx, kept, 50*time.Millisecond) })
	copy(m.names[:], under("probe", moving[0], len(m.names)))
	for i := range m.names {
		wg.Go(func() { m.canary(ctx, l, i) })
	}

	changed := 0
	ratio := others.p99Ratio(t, rounds, func() {
		for end := time.Now().Add(phase); time.Now().Before(end); changed++ {
			id := moving[changed%len(moving)]
			m.retarget(under("probe", id, len(m.names)))
			m.round(id)
		}
	}, func() { pause(ctx, phase) })
	cancel()
	wg.Wait()
	l.releaseMany(kept)
	l.stop()

	var all []time.Duration
	for _, kind := range []string{"split", "merge", "isolate", "move", "transfer"} {
		p := m.pauses[kind]
		all = append(all, p...)
		figure(t, "%s: an affected lock was blocked for p50 %v, p99 %v, max %v (%d samples)",
			kind, quantile(p, 0.5).Round(100*time.Microsecond),
			quantile(p, 0.99).Round(100*time.Microsecond), quantile(p, 1).Round(100*time.Microsecond), len(p))
	}
	moved, seconds := 0.0, 0.0
	for _, s := range c.Servers {
		moved += cluster.Metric(t, s.HTTP, "mortise_node_spans_moved_total")
		seconds += cluster.Metric(t, s.HTTP, "mortise_node_span_freeze_seconds_total")
	}
	p50, p99 := quantile(all, 0.5), quantile(all, 0.99)
	figure(t, "%d times split, merge, isolate, merge, move and transfer, with %d clients and %d locks held: none "+
		"lost, none granted twice; "+
		"affected locks blocked for p50 %v, p99 %v of %d (server metrics: mean %.1f ms over %.0f spans); p99 of "+
		"other locks %.2f times the baseline, median of %d rounds",
		changed, clients, held, p50.Round(100*time.Microsecond), p99.Round(100*time.Microsecond), len(all),
		1000*seconds/max(1, moved), moved, ratio, rounds)
	if *long && (p50 > maxMovePauseP50 || p99 > maxMovePauseP99 || ratio > maxUnaffectedP99Ratio) {
		t.Errorf("want at most p50 %v, p99 %v and a ratio of %.1f",
			maxMovePauseP50, maxMovePauseP99, maxUnaffectedP99Ratio)
	}
}
