package e2e

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/placement"
	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
	mortise "github.com/mortise-lock/mortise/sdk"
	"github.com/mortise-lock/mortise/shard"
)

// What a name that moves may keep its clients waiting, and what moves may do to the
// latency of all others.
const (
	moveMedianMax  = 50 * time.Millisecond
	moveP99Max     = 250 * time.Millisecond
	otherNamesMost = 1.5
)

// mover changes shards one after the other, and looks at how long names of them kept a
// client waiting meanwhile.
type mover struct {
	*cluster
	api    placementv1.PlacementServiceClient
	mu     sync.Mutex
	names  [2]string        // that probes ask for, all of one shard
	worst  [2]time.Duration // longest call for each since the change began
	pairs  [2]int           // done for each
	pauses map[string][]time.Duration
}

// probe takes and releases the i-th name over and over: no pause of the name can be
// longer than the longest call, but for the moment between two of them.
func (m *mover) probe(ctx context.Context, l *load, i int) {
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

// answered waits until no probe is in a pair any more that it is in now.
func (m *mover) answered() {
	m.t.Helper()
	m.mu.Lock()
	before := m.pairs
	m.mu.Unlock()
	eventually(m.t, time.Minute, "the probes", func() error {
		m.mu.Lock()
		defer m.mu.Unlock()
		for i, n := range m.pairs {
			if n == before[i] {
				return fmt.Errorf("%s does not answer", m.names[i])
			}
		}
		return nil
	})
}

// look has the probes ask for names of another shard.
func (m *mover) look(names []string) {
	m.mu.Lock()
	copy(m.names[:], names)
	m.mu.Unlock()
	m.answered()
}

// change does something and waits until the map says that it is over. What the names
// waited that it affected counts for its kind.
func (m *mover) change(kind string, do func(context.Context) error, over func(*placementv1.Map) bool) {
	m.t.Helper()
	before := m.newestMap()
	m.mu.Lock()
	clear(m.worst[:])
	m.mu.Unlock()
	eventually(m.t, time.Minute, kind, func() error {
		ctx, cancel := context.WithTimeout(m.t.Context(), 10*time.Second)
		defer cancel()
		return do(ctx)
	})
	after := before
	eventually(m.t, time.Minute, "the end of a "+kind, func() error {
		pause(m.t.Context(), 80*time.Millisecond) // who asks for the map more often is a load of its own
		if after = m.newestMap(); !over(after) {
			return fmt.Errorf("operators: %v, migrations: %v", after.Operators, after.Migrations)
		}
		return nil
	})
	m.answered()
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
	m.t.Helper()
	ctx, cancel := context.WithTimeout(m.t.Context(), 10*time.Second)
	defer cancel()
	r, err := m.api.GetMap(ctx, &placementv1.GetMapRequest{})
	if err != nil {
		m.t.Fatal(err)
	}
	return r.Map
}

func (m *mover) router(of *placementv1.Map) *shard.Router {
	m.t.Helper()
	r, err := placement.RouterFromMap(of)
	if err != nil {
		m.t.Fatal(err)
	}
	return r
}

// hand has names handed over, and returns the shard that has them then.
func (m *mover) hand(kind string, q *placementv1.StartMigrationRequest) uint32 {
	m.t.Helper()
	var h *placementv1.Migration
	q.Actor = "test"
	m.change(kind, func(ctx context.Context) error {
		r, err := m.api.StartMigration(ctx, q)
		h = r.GetMigration()
		return err
	}, func(now *placementv1.Map) bool {
		return now.NextOperatorId > h.Id && !slices.ContainsFunc(now.Migrations, func(o *placementv1.Migration) bool { return o.Id == h.Id })
	})
	return h.ToShard
}

// round splits a shard and merges it, gives one of its names a shard of its own and
// takes it back, moves one of its replicas to another node, and its leadership.
func (m *mover) round(id uint32) {
	m.t.Helper()
	merge := func(from uint32) {
		m.hand("merge", &placementv1.StartMigrationRequest{Kind: &placementv1.StartMigrationRequest_Merge{Merge: &placementv1.MergeShards{FromShard: from, ToShard: id}}})
	}
	merge(m.hand("split", &placementv1.StartMigrationRequest{Kind: &placementv1.StartMigrationRequest_Split{Split: &placementv1.SplitShard{Shard: id}}}))
	merge(m.hand("isolate", &placementv1.StartMigrationRequest{Kind: &placementv1.StartMigrationRequest_Isolate{Isolate: &placementv1.IsolateName{Name: m.names[0]}}}))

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
		r, err := m.api.MoveReplica(ctx, &placementv1.MoveReplicaRequest{Shard: id, FromNode: from.Id, ToNode: to.Id, Actor: "test"})
		operator = r.GetOperator()
		return err
	}, func(now *placementv1.Map) bool {
		return now.NextOperatorId > operator && !slices.ContainsFunc(now.Operators, func(o *placementv1.Operator) bool { return o.Id == operator })
	})
	m.change("transfer", func(ctx context.Context) error {
		_, err := m.api.TransferLeader(ctx, &placementv1.TransferLeaderRequest{Shard: id, ToNode: to.Id})
		return err
	}, func(*placementv1.Map) bool { return true })
}

// TestMovesUnderLoad splits, merges, isolates and moves shards one after the other while
// many locks are held, some are fought over, and clients take and release others. No
// lock is lost or granted twice, and queues keep their order. Names that move pause for
// a moment, and all others hardly notice.
//
// The load is steady and far below what the machine can do, about 100 pairs/s and two
// probes, which add as much again: the nodes and all clients share its processors, and
// full ones would measure only themselves. The cluster changes nothing by itself meanwhile.
func TestMovesUnderLoad(t *testing.T) {
	const ttl = 10 * time.Second
	clients, held, rounds, phase := pick(40, 200), pick(4000, 100_000), pick(1, 5), pick(5*time.Second, 2*time.Minute)
	c := startServers(t, 4) // each shard has three replicas, so one node is free for a fourth
	operator{t, c.endpoints()}.do("shard balance pause --reason test --yes", "paused")
	m := &mover{cluster: c, api: placementv1.NewPlacementServiceClient(dial(t, c.grpc)), pauses: map[string][]time.Duration{}}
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
	l := startLoad(t, loadSpec{clients: clients, ttl: ttl, think: time.Duration(clients) * 10 * time.Millisecond, names: 8, patience: 30 * time.Second,
		took: func(name string, acquire, _ time.Duration) {
			if !moves(name) {
				others.add(acquire)
			}
		}}, c.endpoints()...)
	kept := l.keep(held, func(i int) string { return fmt.Sprintf("kept/%d", i) })
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	var wg sync.WaitGroup
	for _, id := range moving {
		for i, name := range under("turns", id, 5) {
			var queue []*mortise.Client
			for k := range 4 {
				queue = append(queue, l.clients[(int(id)*20+i*4+k)%clients])
			}
			wg.Go(func() { l.takeTurns(ctx, name, queue, 2*time.Second, 30*time.Second) })
		}
	}
	wg.Go(func() { l.covet(ctx, kept, 50*time.Millisecond) })
	copy(m.names[:], under("probe", moving[0], len(m.names)))
	for i := range m.names {
		wg.Go(func() { m.probe(ctx, l, i) })
	}

	changed := 0
	ratio := others.alternate(t, rounds, func() {
		for end := time.Now().Add(phase); time.Now().Before(end); changed++ {
			id := moving[changed%len(moving)]
			m.look(under("probe", id, len(m.names)))
			m.round(id)
		}
	}, func() { pause(ctx, phase) })
	cancel()
	wg.Wait()
	l.giveBack(kept)
	l.stop()

	var all []time.Duration
	for _, kind := range []string{"split", "merge", "isolate", "move", "transfer"} {
		p := m.pauses[kind]
		all = append(all, p...)
		figure(t, "%s: the pause of a name was %v at the median, %v at p99, %v at most, of %d", kind, quantile(p, 0.5).Round(100*time.Microsecond),
			quantile(p, 0.99).Round(100*time.Microsecond), quantile(p, 1).Round(100*time.Microsecond), len(p))
	}
	moved, seconds := 0.0, 0.0
	for _, s := range c.servers {
		moved += metric(t, s.http, "mortise_node_slices_moved_total")
		seconds += metric(t, s.http, "mortise_node_slice_pause_seconds_total")
	}
	p50, p99 := quantile(all, 0.5), quantile(all, 0.99)
	figure(t, "%d times split, merge, isolate, merge, move and transfer, with %d clients and %d locks held: none lost, none granted twice; "+
		"pause of an affected name p50 %v, p99 %v of %d (by the shards' count %.1f ms on average over %.0f slices); p99 of other names %.2f times that without, median of %d rounds",
		changed, clients, held, p50.Round(100*time.Microsecond), p99.Round(100*time.Microsecond), len(all), 1000*seconds/max(1, moved), moved, ratio, rounds)
	if *long && (p50 > moveMedianMax || p99 > moveP99Max || ratio > otherNamesMost) {
		t.Errorf("promised are %v, %v and %.1f", moveMedianMax, moveP99Max, otherNamesMost)
	}
}
