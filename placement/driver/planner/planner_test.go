package planner

import (
	"cmp"
	"fmt"
	"math"
	"slices"
	"strings"
	"testing"
	"time"

	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/placement"
	"github.com/mortise-lock/mortise/placement/load"
	"pgregory.net/rapid"
)

// fatal is the common subset of testing.T and rapid.T.
type fatal interface {
	Helper()
	Fatal(...any)
}

// cluster generates ClusterStates from per-second node reports. These fields describe the reports:
//
//   - lead, rate: a shard's leader and its commands/s
//   - heat: a shard's acquires/s, its queued acquires/s and the fraction that goes to the name "hot"
//   - silent: the time at which a node stops reporting
type cluster struct {
	nodes, shards int
	lead          func(*placementv1.Shard) uint64
	rate          func(uint32) float64
	heat          func(uint32) (acquires, waits, one float64)
	silent        map[uint64]time.Duration
	unfit         map[uint64]bool
	// capacity is the sum of rate and of the acquires/s that one worker can lead; 0 leaves all nodes idle. A node has
	// one core for each of its workers, of which there is 1 by default. base adds to the use of a node's cores.
	capacity float64
	workers  int
	base     map[uint64]float64
	// holds is the size of every shard. overloaded is the time until which a node reports overload.
	holds      uint64
	overloaded map[uint64]time.Duration
	// silentReplicate makes the leaders report silent nodes as eligible.
	silentReplicate bool
	// lowOnMemory applies to all nodes.
	lowOnMemory bool
	// awaited has the nodes that each stopping node waits for.
	awaited map[uint64][]uint64
}

func (c cluster) state(t fatal, length time.Duration, commands ...placement.Command) ClusterState {
	t.Helper()
	var infos []*placementv1.Node
	for i := range c.nodes {
		infos = append(infos, &placementv1.Node{
			Name: fmt.Sprintf("n%02d", i+1), Address: fmt.Sprintf("n%d:1", i+1), Region: "eu",
			Zone: string(rune('a' + i%3)),
		})
	}
	m, err := placement.InitialMap("00112233445566778899aabbccddeeff", infos, c.shards, 0)
	if err != nil {
		t.Fatal(err)
	}
	machine, err := placement.NewMachine(m, 0)
	if err != nil {
		t.Fatal(err)
	}
	for i, cmd := range commands {
		data, err := placement.EncodeCommand(cmd)
		if err != nil {
			panic(err)
		}
		if res, err := machine.Apply(uint64(i+1), 1, data); err != nil || res.Rejected != nil {
			t.Fatal(err, res.Rejected)
		}
	}
	return c.watch(t, machine.Map(), length)
}

// watch returns the state after the nodes of m have reported for the given duration.
func (c cluster) watch(t fatal, m *placementv1.Map, length time.Duration) ClusterState {
	t.Helper()
	p := ClusterState{Map: m, Loads: load.NewTracker(0)}
	for ; p.Now <= length; p.Now += time.Second {
		for _, n := range p.Map.Nodes {
			if at, dies := c.silent[n.Id]; dies && p.Now >= at {
				continue
			}
			r := &nodev1.LoadResponse{Node: n.Id, ClockUs: uint64(p.Now.Microseconds())}
			r.AwaitedNodes = c.awaited[n.Id]
			r.Overloaded, r.LowOnMemory = p.Now < c.overloaded[n.Id], c.lowOnMemory
			work := make([]float64, max(c.workers, 1))
			for _, s := range p.Map.Shards {
				leader := placement.PreferredLeader(s)
				if c.lead != nil {
					leader = c.lead(s)
				}
				if leader != n.Id {
					continue
				}
				sr := &nodev1.ShardLoadReport{Shard: s.Id, Term: 1, Holds: c.holds, Counters: new(nodev1.LoadCounters)}
				if c.rate != nil {
					sr.Counters.Commands = uint64(c.rate(s.Id) * p.Now.Seconds())
				}
				if c.heat != nil {
					acquires, waits, one := c.heat(s.Id)
					sr.Counters.Acquires = uint64(acquires * p.Now.Seconds())
					sr.Counters.Waits = uint64(waits * p.Now.Seconds())
					sr.Histogram = make([]uint64, load.Buckets)
					for i := range sr.Histogram {
						sr.Histogram[i] = sr.Counters.Acquires / load.Buckets
					}
					sr.WindowMs, sr.WindowAcquires = 60_000, uint64(60*acquires)
					sr.HotNames = []*nodev1.HotName{{Name: "hot", Count: uint64(60 * acquires * one)}}
				}
				for _, rep := range s.Replicas {
					at, dies := c.silent[rep.Node]
					if (dies && p.Now >= at && !c.silentReplicate) || c.unfit[rep.Node] {
						sr.IneligibleNodes = append(sr.IneligibleNodes, rep.Node)
					}
				}
				sr.Worker = s.Id % uint32(len(work))
				work[sr.Worker] += float64(sr.Counters.Commands + sr.Counters.Acquires)
				r.LedShards = append(r.LedShards, sr)
			}
			c.reportUsage(r, work)
			p.Loads.Add(p.Now, r)
		}
	}
	return p
}

// reportUsage adds the times that the given total work of each worker has taken.
func (c cluster) reportUsage(r *nodev1.LoadResponse, work []float64) {
	if c.capacity == 0 {
		return
	}
	r.Cores = float64(len(work))
	r.CpuUs = uint64(c.base[r.Node] * r.Cores * float64(r.ClockUs))
	for _, w := range work {
		busy := min(uint64(w/c.capacity*1e6), r.ClockUs)
		r.WorkerBusyUs, r.CpuUs = append(r.WorkerBusyUs, busy), r.CpuUs+busy
	}
}

// TestPlansAreLegal checks, for random clusters, that the map accepts every planned change, that no shard has
// two, that transferees are eligible and that planning is deterministic (B1, B4, B5, B6).
func TestPlansAreLegal(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		c := cluster{
			nodes: rapid.IntRange(3, 12).Draw(t, "nodes"), shards: rapid.IntRange(1, 30).Draw(t, "shards"),
			silent: make(map[uint64]time.Duration), unfit: make(map[uint64]bool),
			capacity: rapid.Float64Range(1000, 100_000).Draw(t, "capacity"),
		}
		rates := rapid.SliceOfN(rapid.Float64Range(0, 3000), c.shards+1, c.shards+1).Draw(t, "rates")
		c.rate = func(s uint32) float64 { return rates[s] }
		contention := rapid.Float64Range(0, 1).Draw(t, "fought")
		c.heat = func(s uint32) (float64, float64, float64) {
			return rates[s] / 2, rates[s] / 2 * contention, contention
		}
		tilt := rapid.IntRange(0, 4).Draw(t, "tilt")
		c.lead = func(s *placementv1.Shard) uint64 { return s.Replicas[min(tilt, len(s.Replicas)-1)].Node }
		var commands []placement.Command
		state := func(n uint64, to placementv1.NodeState) {
			commands = append(commands, &placementv1.SetNodeStateRequest{Node: n, State: to})
		}
		for n := uint64(1); n <= uint64(c.nodes); n++ {
			switch rapid.IntRange(0, 12).Draw(t, "fault") {
			case 0:
				c.silent[n] = time.Duration(rapid.IntRange(0, 80).Draw(t, "dies")) * time.Second
			case 1:
				c.unfit[n] = true
			case 2:
				state(n, placementv1.NodeState_NODE_STATE_DRAINING)
			case 3:
				if c.nodes >= 9 && len(commands) == 0 {
					state(n, placementv1.NodeState_NODE_STATE_DECOMMISSIONING)
				}
			}
		}
		commands = append(commands, balanceUpdate(&placementv1.Balance{ReplaceAfterMs: 10_000}))
		paused := rapid.IntRange(0, 5).Draw(t, "paused") == 0
		if paused {
			commands = append(commands, balanceUpdate(&placementv1.Balance{PausedBy: "ann"}))
		}
		p := c.state(t, 90*time.Second, commands...)
		plan := Make(p)
		if a, b := describe(plan), describe(Make(p)); a != b {
			t.Fatalf("planning is not deterministic:\n%s\n%s", a, b)
		}
		if paused && len(plan.Moves)+len(plan.Migrations) > 0 {
			t.Fatalf("moves while paused: %s", describe(plan))
		}
		next, touched := p.Map, make(map[uint32]bool)
		var err error
		for _, m := range plan.Moves {
			if next, err = placement.Preview(next, m.BeginMoveCommand); err != nil || touched[m.Shard] {
				t.Fatalf("move %+v: %v", m, err)
			}
			touched[m.Shard] = true
		}
		migrating := make(map[uint32]bool)
		for _, h := range plan.Migrations {
			next, err = placement.Preview(next, h.BeginMigrationCommand)
			if err != nil || touched[h.FromShard] || migrating[h.FromShard] {
				t.Fatalf("migration %+v: %v", h, err)
			}
			migrating[h.FromShard] = true
		}
		for _, tr := range plan.Transfers {
			s, n := placement.ShardByID(p.Map, tr.Shard), placement.NodeByID(p.Map, tr.To)
			_, silent := c.silent[tr.To]
			if touched[tr.Shard] || migrating[tr.Shard] || !placement.Active(n) || silent || c.unfit[tr.To] ||
				tr.From != c.lead(s) ||
				!slices.ContainsFunc(s.Replicas, func(r *placementv1.Replica) bool {
					return r.Node == tr.To && !r.Learner
				}) {
				t.Fatalf("transfer %+v", tr)
			}
			touched[tr.Shard] = true
		}
	})
}

// TestInFlightCounts checks that transfers in flight use up the budget and that failed targets are avoided.
func TestInFlightCounts(t *testing.T) {
	p := uniform(5, 20).state(t, 2*time.Minute)
	first := Make(p)
	if len(first.Transfers) != minTransferBudget {
		t.Fatalf("want a full transfer budget from the only leader, got: %s", describe(first))
	}
	p.Transfers = first.Transfers
	if again := Make(p); len(again.Transfers) > 0 {
		t.Errorf("transfers planned with the budget exhausted: %s", describe(again))
	}
	p.Transfers = nil
	p.LastFailed = make(map[Target]time.Duration)
	for _, tr := range first.Transfers {
		p.LastFailed[Target{tr.Shard, tr.To}] = p.Now
	}
	for _, tr := range Make(p).Transfers {
		if _, failed := p.LastFailed[Target{tr.Shard, tr.To}]; failed {
			t.Errorf("chosen again right after it failed: %+v", tr)
		}
	}
}

// TestPartialPartitionCausesNoRepair checks that a node keeps its replicas if it is partitioned from the placement
// driver but not from the shard leaders.
func TestPartialPartitionCausesNoRepair(t *testing.T) {
	c := cluster{nodes: 9, shards: 9, silent: map[uint64]time.Duration{9: time.Minute}}
	c.lead = func(s *placementv1.Shard) uint64 {
		for _, r := range s.Replicas {
			if r.Node != 9 {
				return r.Node
			}
		}
		return 0
	}
	p := c.state(t, 11*time.Minute+5*time.Second)
	if plan := Make(p); len(plan.Moves) == 0 || plan.Moves[0].Rule != "repair" {
		t.Fatalf("a dead node is not replaced: %s", describe(plan))
	}
	deaf := p.Loads
	p.Loads = load.NewTracker(0)
	for _, n := range p.Map.Nodes[:8] {
		for i := range 2 {
			r := &nodev1.LoadResponse{Node: n.Id, ClockUs: uint64(i+1) * 1e6}
			for _, s := range p.Map.Shards {
				if deaf.Shard(s.Id).Leader == n.Id {
					r.LedShards = append(r.LedShards, &nodev1.ShardLoadReport{Shard: s.Id, Term: 1})
				}
			}
			p.Loads.Add(p.Now-time.Second+time.Duration(i)*time.Second, r)
		}
	}
	if plan := Make(p); slices.ContainsFunc(plan.Moves, func(m Move) bool { return m.Rule == "repair" }) {
		t.Errorf("replaced a replica that its leader reports as healthy: %s", describe(plan))
	}
}

// TestSafeToStop covers each reason that a node can be unsafe to stop.
func TestSafeToStop(t *testing.T) {
	drain := &placementv1.SetNodeStateRequest{Node: 2, State: placementv1.NodeState_NODE_STATE_DRAINING}
	elsewhere := func(s *placementv1.Shard) uint64 { return 1 }
	for _, c := range []struct {
		name, want string
		cluster    cluster
		commands   []placement.Command
	}{
		{"active", "it is not draining", cluster{lead: elsewhere}, nil},
		{"leads", "it leads 4 shards", cluster{lead: func(*placementv1.Shard) uint64 {
			return 2
		}}, []placement.Command{drain}},
		{
			"silent", "not reporting", cluster{lead: elsewhere, silent: map[uint64]time.Duration{2: 0}},
			[]placement.Command{drain},
		},
		{
			"another is dead", "would lose quorum", cluster{lead: elsewhere, silent: map[uint64]time.Duration{3: 0}},
			[]placement.Command{drain},
		},
		{
			"another lags", "would lose quorum", cluster{lead: elsewhere, unfit: map[uint64]bool{3: true}},
			[]placement.Command{drain},
		},
		{"no leader", "have no known leader", cluster{lead: func(*placementv1.Shard) uint64 {
			return 0
		}}, []placement.Command{drain}},
		{"old map", "not received the latest placement map", cluster{lead: elsewhere}, []placement.Command{drain}},
	} {
		c.cluster.nodes, c.cluster.shards = 3, 3
		p := c.cluster.state(t, 10*time.Second, c.commands...)
		if ok, why := SafeToStop(p, 2); ok || !strings.Contains(strings.Join(why, "; "), c.want) {
			t.Errorf("%s: %v %q, want %q", c.name, ok, why, c.want)
		}
	}
	if ok, _ := SafeToStop(ClusterState{Map: &placementv1.Map{}, Loads: load.NewTracker(0)}, math.MaxUint64); ok {
		t.Error("a node that does not exist is safe to stop")
	}
}

// TestLostShardDoesNotBlockRepairs checks that the operator of a shard without quorum is canceled and then no
// longer counts against the operator limit.
func TestLostShardDoesNotBlockRepairs(t *testing.T) {
	c := cluster{nodes: 6, shards: 12, silent: map[uint64]time.Duration{1: 20 * time.Second}}
	lost := uint32(1)
	c.lead = func(s *placementv1.Shard) uint64 {
		i := slices.IndexFunc(s.Replicas, func(r *placementv1.Replica) bool { return r.Node != 1 })
		if s.Id == lost {
			return 0
		}
		return s.Replicas[i].Node
	}
	m := c.state(t, 0).Map
	s := placement.ShardByID(m, lost)
	commands := []placement.Command{balanceUpdate(&placementv1.Balance{
		ReplaceAfterMs: 10_000, MaxOperators: 1,
	}),
		&placementv1.BeginMoveCommand{
			Shard: lost, Leave: []uint64{s.Replicas[0].Id, s.Replicas[1].Id}, Reason: "a test",
		}}
	plan := Make(c.state(t, time.Minute, commands...))
	if len(plan.Cancels) != 1 || len(plan.Moves) != 0 {
		t.Fatalf("want one cancellation and no move, got: %s", describe(plan))
	}
	plan = Make(c.state(t, time.Minute, append(commands, plan.Cancels[0])...))
	if len(plan.Moves) != 1 {
		t.Errorf("want one move after the cancellation, got: %s", describe(plan))
	}
}

// TestTwoDrainedVoters checks that neither of two drained voters of three is safe to stop, since both may be stopped.
func TestTwoDrainedVoters(t *testing.T) {
	c := cluster{nodes: 3, shards: 2, lead: func(*placementv1.Shard) uint64 { return 1 }}
	p := c.state(t, time.Minute, &placementv1.SetNodeStateRequest{
		Node: 2, State: placementv1.NodeState_NODE_STATE_DRAINING,
	},
		&placementv1.SetNodeStateRequest{Node: 3, State: placementv1.NodeState_NODE_STATE_DRAINING})
	for _, id := range []uint64{2, 3} {
		if _, why := SafeToStop(p, id); !strings.Contains(strings.Join(why, "; "), "would lose quorum") {
			t.Errorf("node %d: %v", id, why)
		}
	}
}

// balanceUpdate returns the command that replaces the balancer's settings.
func balanceUpdate(b *placementv1.Balance) *placementv1.UpdateSettingsRequest {
	return &placementv1.UpdateSettingsRequest{
		Settings: &placementv1.Settings{Balance: b}, Actor: cmp.Or(b.PausedBy, "ann"),
	}
}

func describe(p Plan) string {
	text := fmt.Sprintln(p.Cancels, p.Moves, p.Migrations, p.Notes)
	for _, t := range p.Transfers {
		text += fmt.Sprintln("transfer", t.Shard, t.From, t.To, t.Explanation)
	}
	return text
}
