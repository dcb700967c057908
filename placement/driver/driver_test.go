package driver

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/mortise-lock/mortise/internal/network/rpc"
	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/placement"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
)

// cluster is a fake Env with the real map state machine and Raft groups that apply changes instantly.
type cluster struct {
	t  *testing.T
	mu sync.Mutex

	machine    *placement.Machine
	mapChanged chan struct{}
	term       uint64
	groups     map[uint32]*nodev1.SetMembersResponse
	elections  map[uint32]uint64 // by shard, after its first
	// Calls to down nodes block until they time out.
	down map[uint64]bool
	// calls counts the calls by kind.
	calls map[string]int
	start time.Time
}

func newCluster(t *testing.T, nodes, shards int) *cluster {
	var infos []*placementv1.Node
	for i := range nodes {
		infos = append(infos, &placementv1.Node{
			Name: fmt.Sprintf("n%d", i+1), Address: fmt.Sprintf("n%d:7422", i+1), Region: "eu",
			Zone: string(rune('a' + i%3)),
		})
	}
	m, err := placement.InitialMap("00112233445566778899aabbccddeeff", infos, shards, 0)
	if err != nil {
		t.Fatal(err)
	}
	machine, err := placement.NewMachine(m, 0)
	if err != nil {
		t.Fatal(err)
	}
	c := &cluster{t: t, machine: machine, mapChanged: make(chan struct{}), term: 1,
		groups: make(map[uint32]*nodev1.SetMembersResponse), elections: make(map[uint32]uint64),
		down: make(map[uint64]bool), calls: make(map[string]int), start: time.Now()}
	for _, s := range m.Shards {
		g := &nodev1.SetMembersResponse{LeaderNode: placement.PreferredLeader(s), Converged: true}
		for _, r := range s.Replicas {
			g.Members = append(g.Members, &nodev1.MemberStatus{
				Replica: r.Id, Node: r.Node, Voter: true, Replicating: true, Active: true, Match: 100,
			})
		}
		c.groups[s.Id] = g
	}
	return c
}

func (c *cluster) lock() func() {
	c.mu.Lock()
	return c.mu.Unlock
}

func (c *cluster) env() Env {
	return Env{
		Term: func() uint64 { defer c.lock()(); return c.term },
		Map: func() (*placementv1.Map, <-chan struct{}) {
			defer c.lock()()
			return c.machine.Map(), c.mapChanged
		},
		Propose: c.propose, Load: c.load, SetMembers: c.setMembers, DriveMigration: c.driveMigration,
		CountNames: c.countNames, Transfer: c.transfer,
		ClusterStatus: func(
			context.Context, *placementv1.ClusterStatusRequest,
		) (*placementv1.ClusterStatusResponse, error) {
			defer c.lock()()
			return &placementv1.ClusterStatusResponse{Map: c.machine.Map(), UnixMs: time.Now().UnixMilli()}, nil
		},
	}
}

func (c *cluster) propose(ctx context.Context, cmd placement.Command) (*placementv1.Map, error) {
	defer c.lock()()
	c.calls["propose"]++
	data, err := placement.EncodeCommand(RequestOf(ctx).Entry(cmd))
	if err != nil {
		return nil, err
	}
	res, err := c.machine.Apply(c.machine.Applied()+1, 1, data)
	if err != nil {
		c.t.Error(err)
	}
	if res.Rejected != nil {
		return nil, status.Error(codes.InvalidArgument, res.Rejected.Error())
	}
	for _, s := range res.Map.Shards {
		if c.groups[s.Id] == nil { // a new shard bootstraps instantly
			c.groups[s.Id] = &nodev1.SetMembersResponse{LeaderNode: s.Replicas[0].Node, Converged: true,
				Members: []*nodev1.MemberStatus{
					{
						Replica: s.BootstrapReplica, Node: s.Replicas[0].Node, Voter: true, Replicating: true,
						Active: true, Match: 100,
					},
				}}
		}
	}
	if res.Changed {
		close(c.mapChanged)
		c.mapChanged = make(chan struct{})
	}
	return res.Map, nil
}

// roundTrip simulates a call's latency, so that tests can observe changes in progress. For a down node it
// blocks until ctx ends.
func (c *cluster) roundTrip(ctx context.Context, kind string, node uint64) error {
	c.mu.Lock()
	c.calls[kind]++
	down := c.down[node]
	c.mu.Unlock()
	if down {
		<-ctx.Done()
		return status.FromContextError(ctx.Err()).Err()
	}
	<-time.After(time.Millisecond)
	return nil
}

func (c *cluster) load(ctx context.Context, node uint64) (*nodev1.LoadResponse, error) {
	if err := c.roundTrip(ctx, "load", node); err != nil {
		return nil, err
	}
	defer c.lock()()
	r := &nodev1.LoadResponse{
		Node: node, Process: node, ClockUs: uint64(time.Since(c.start).Microseconds()) + 1,
		MapGeneration: c.machine.Map().Generation,
	}
	for _, s := range c.machine.Map().Shards {
		g := c.groups[s.Id]
		if slices.ContainsFunc(g.Members, func(m *nodev1.MemberStatus) bool { return m.Node == node }) {
			r.Replicas++
		}
		if g.LeaderNode == node {
			x := &nodev1.ShardLoadReport{Shard: s.Id, Term: 1 + c.elections[s.Id],
				Counters: &nodev1.LoadCounters{Acquires: r.ClockUs / 10_000}, WindowMs: 30_000, WindowAcquires: 3000,
				HotNames: []*nodev1.HotName{{Name: hotName(s), Count: 300 * uint64(s.Id), ErrorBound: 30}}}
			for _, m := range g.Members {
				if c.down[m.Node] {
					x.IneligibleNodes = append(x.IneligibleNodes, m.Node)
				}
			}
			r.LedShards = append(r.LedShards, x)
		}
	}
	return r, nil
}

func (c *cluster) setMembers(
	ctx context.Context, node uint64, q *nodev1.SetMembersRequest,
) (*nodev1.SetMembersResponse, error) {
	if err := c.roundTrip(ctx, "members", node); err != nil {
		return nil, err
	}
	defer c.lock()()
	g := c.groups[q.Shard]
	if g.LeaderNode != node {
		st, _ := status.New(codes.FailedPrecondition, "not the leader").WithDetails(&nodev1.LeaderHint{Shard: q.Shard,
			Node: g.LeaderNode})
		return nil, st.Err()
	}
	if len(q.Members) > 0 {
		g.Members = nil
		for _, r := range q.Members {
			g.Members = append(g.Members, &nodev1.MemberStatus{Replica: r.Id, Node: r.Node, Voter: !r.Learner,
				Replicating: !c.down[r.Node], Active: !c.down[r.Node], Match: 100})
		}
	}
	return &nodev1.SetMembersResponse{Members: g.Members, Converged: len(q.Members) > 0, LeaderNode: node}, nil
}

func (c *cluster) transfer(ctx context.Context, node uint64, q *placementv1.TransferLeaderRequest) error {
	if err := c.roundTrip(ctx, "transfer", node); err != nil {
		return err
	}
	defer c.lock()()
	c.groups[q.Shard].LeaderNode = q.ToNode
	c.elections[q.Shard]++
	return nil
}

func (c *cluster) currentMap() *placementv1.Map {
	defer c.lock()()
	return c.machine.Map()
}

func (c *cluster) count(kind string) int {
	defer c.lock()()
	return c.calls[kind]
}

// run runs a test against a placement driver and a fake cluster, in virtual time.
func run(t *testing.T, nodes, shards int, test func(*cluster, *Driver)) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, nodes, shards)
		ctx, cancel := context.WithCancel(t.Context())
		d := New(c.env())
		done := make(chan struct{})
		go func() {
			defer close(done)
			d.Run(ctx, 1)
		}()
		advance(time.Millisecond)
		test(c, d)
		cancel()
		<-done
	})
}

// advance advances virtual time and waits until all goroutines are blocked.
func advance(d time.Duration) {
	<-time.After(d)
	synctest.Wait()
}

func (c *cluster) status(d *Driver) *placementv1.PlacementStatusResponse {
	c.t.Helper()
	r, err := d.PlacementStatus(c.t.Context(), nil)
	if err != nil {
		c.t.Fatal(err)
	}
	return r
}

func TestBalancedClusterIsIdle(t *testing.T) {
	run(t, 3, 6, func(c *cluster, d *Driver) {
		advance(10 * time.Minute) // initial balancing
		was, loads := c.currentMap().Generation, c.count("load")
		transfers, members := c.count("transfer"), c.count("members")
		advance(time.Hour)
		if c.currentMap().Generation != was || c.count("propose") != 0 || c.count("transfer") != transfers ||
			c.count("members") != members {
			t.Errorf("got calls %v, want only load polls after balancing", c.calls)
		}
		if n := c.count("load") - loads; n != 3*3600 {
			t.Errorf("got %d polls of 3 nodes in an hour, want one per node and second", n)
		}
	})
}

// The placement driver is active only while its node leads the meta shard, and restarts in each term.
func TestLeaderTerms(t *testing.T) {
	run(t, 4, 2, func(c *cluster, d *Driver) {
		advance(time.Second)
		c.status(d)
		c.mu.Lock()
		c.term = 0
		c.mu.Unlock()
		if _, err := d.PlacementStatus(t.Context(), nil); status.Code(err) != codes.Unavailable || d.Leads() {
			t.Errorf("follower: got %v, want UNAVAILABLE", err)
		}
		d.Wake()
		advance(time.Second)
		loads := c.count("load")
		advance(time.Minute)
		if c.count("load") != loads {
			t.Error("a follower polled for load")
		}
		c.mu.Lock()
		c.term = 7
		c.mu.Unlock()
		d.Wake()
		advance(3 * time.Second)
		if r := c.status(d); r.LeaderUptimeMs != 3000 || len(r.Nodes) != 4 {
			t.Errorf("new term: got %v, want 3 s of uptime and 4 nodes", r)
		}
	})
}

// A down node does not delay the polling of the others, and is replaced after the configured time.
func TestDownNodeIsReplaced(t *testing.T) {
	run(t, 4, 4, func(c *cluster, d *Driver) {
		advance(2 * time.Minute)
		c.mu.Lock()
		c.down[4] = true
		for id, g := range c.groups {
			if g.LeaderNode == 4 {
				g.LeaderNode = g.Members[0].Node
				c.elections[id]++
				if g.LeaderNode == 4 {
					g.LeaderNode = g.Members[1].Node
				}
			}
		}
		c.mu.Unlock()
		advance(20 * time.Second)
		r := c.status(d)
		for _, n := range r.Nodes {
			if down := n.ReportAgeMs > 3000; down != (n.Node == 4) {
				t.Errorf("node %d: unexpected report age of %d ms", n.Node, n.ReportAgeMs)
			}
			if n.SafeToStop {
				t.Errorf("node %d is reported safe to stop while a node is down", n.Node)
			}
		}
		if _, err := d.UpdateSettings(t.Context(),
			balanceUpdate(&placementv1.Balance{ReplaceAfterMs: 30_000})); err != nil {
			t.Fatal(err)
		}
		advance(time.Minute)
		if _, err := d.SetNodeState(t.Context(), &placementv1.SetNodeStateRequest{Node: 4,
			State: placementv1.NodeState_NODE_STATE_DECOMMISSIONING}); err != nil {
			t.Fatal(err)
		}
		advance(30 * time.Second)
		if placement.NodeByID(c.currentMap(), 4) != nil {
			t.Errorf("the down node was not removed: %v", c.status(d))
		}
	})
}

// After a cluster-wide pause, a node that resumes slightly later than the placement driver is not replaced.
func TestProcessPause(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 4, 6)
		var paused atomic.Int64
		env := c.env()
		env.Now = func() time.Duration { return time.Since(c.start) + time.Duration(paused.Load()) }
		ctx, cancel := context.WithCancel(t.Context())
		d := New(env)
		done := make(chan struct{})
		go func() {
			defer close(done)
			d.Run(ctx, 1)
		}()
		advance(10 * time.Minute)
		proposed := c.count("propose")
		paused.Store(int64(placement.DefaultReplaceAfter + time.Minute))
		c.mu.Lock()
		c.down[4] = true
		for id, g := range c.groups {
			if g.LeaderNode == 4 {
				i := slices.IndexFunc(g.Members, func(m *nodev1.MemberStatus) bool { return m.Node != 4 })
				g.LeaderNode = g.Members[i].Node
				c.elections[id]++
			}
		}
		c.mu.Unlock()
		advance(10 * time.Second)
		c.mu.Lock()
		c.down[4] = false
		c.mu.Unlock()
		advance(time.Minute)
		if n := c.count("propose") - proposed; n > 0 {
			t.Errorf("got %d map changes, want none: %v", n, c.status(d).Events)
		}
		cancel()
		<-done
	})
}

// A plan can be made while the balancer is paused. It applies once, and only to the map that it was made for.
func TestPlans(t *testing.T) {
	run(t, 3, 6, func(c *cluster, d *Driver) {
		ctx := t.Context()
		if _, err := d.UpdateSettings(ctx, balanceUpdate(&placementv1.Balance{PausedBy: "alice",
			PauseReason: "sale"})); err != nil {
			t.Fatal(err)
		}
		join := &nodev1.JoinRequest{
			Node: &placementv1.Node{JoinNonce: 7, Name: "n4", Address: "n4:7422", Region: "eu", Zone: "a"},
		}
		for range 2 {
			if r, err := d.Join(ctx, join); err != nil || r.Node != 4 ||
				placement.NodeByID(r.Map, 4).GetName() != "n4" {
				t.Fatalf("%v %v", r, err)
			}
		}
		advance(5 * time.Minute)
		made := func() *placementv1.PlanBalanceResponse {
			p, err := d.PlanBalance(ctx, nil)
			if err != nil || len(p.Changes) == 0 {
				t.Fatalf("plan %v, error %v", p, err)
			}
			return p
		}
		if c.count("members") != 0 {
			t.Fatal("the paused balancer moved replicas")
		}
		old, p := made(), made()
		for _, ch := range p.Changes {
			if ch.Kind == placementv1.PlannedKind_PLANNED_KIND_MEMBERS &&
				(len(ch.FromNodes) != 1 || !slices.Equal(ch.ToNodes, []uint64{4}) || ch.Reason == "") {
				t.Errorf("change %v", ch)
			}
		}
		request, apply := newRequest(ctx), &placementv1.ApplyPlanRequest{Id: p.Id, Actor: "bob"}
		for attempt := range 2 {
			r, err := d.ApplyPlan(request, apply)
			if err != nil || int(r.Started) != len(p.Changes) || len(r.Rejected) > 0 {
				t.Fatalf("attempt %d: %v %v", attempt, r, err)
			}
		}
		if ops := c.status(d).Operators; len(ops) == 0 || ops[0].Operator.Actor != "bob" || ops[0].ToNodes[0] != 4 ||
			ops[0].Step == "" {
			t.Errorf("operators %v", ops)
		}
		if _, err := d.ApplyPlan(ctx, &placementv1.ApplyPlanRequest{Id: old.Id, Actor: "bob"}); status.Code(err) !=
			codes.FailedPrecondition {
			t.Errorf("stale plan: got %v, want FAILED_PRECONDITION", err)
		}
		if _, err := d.ApplyPlan(newRequest(ctx), apply); status.Code(err) != codes.NotFound {
			t.Errorf("plan applied twice: got %v, want NOT_FOUND", err)
		}
		if _, err := d.ApplyPlan(ctx,
			&placementv1.ApplyPlanRequest{Id: old.Id}); status.Code(err) != codes.InvalidArgument {
			t.Errorf("no actor: got %v, want INVALID_ARGUMENT", err)
		}
		advance(time.Minute)
		if s := c.status(d); len(s.Operators) > 0 || s.Nodes[3].Replicas == 0 {
			t.Errorf("after a minute: %v", s)
		}
		c.nextTerm()
		if r, err := d.ApplyPlan(request, apply); r.GetStarted() == 0 || len(c.status(d).Operators) > 0 {
			t.Errorf("a retry in the next term: %v %v", r, err)
		}
	})
}

// newRequest returns the context in which a server receives all attempts of one call.
func newRequest(ctx context.Context) context.Context {
	headers, _ := metadata.FromOutgoingContext(rpc.NewRequest(ctx, 0))
	return metadata.NewIncomingContext(ctx, headers)
}

// nextTerm makes the driver lose its state, as a new leader of the meta shard would.
func (c *cluster) nextTerm() {
	c.mu.Lock()
	c.term++
	c.mu.Unlock()
	advance(2 * time.Second)
}

// Manual moves are validated, can be canceled, and are recorded as events.
func TestManualMove(t *testing.T) {
	run(t, 4, 3, func(c *cluster, d *Driver) {
		ctx := t.Context()
		advance(time.Second)
		s := placement.ShardByID(c.currentMap(), 1)
		var from, to uint64
		for _, n := range []uint64{1, 4} { // the nodes of zone a
			if slices.ContainsFunc(s.Replicas, func(r *placementv1.Replica) bool { return r.Node == n }) {
				from = n
			} else {
				to = n
			}
		}
		move := &placementv1.MoveReplicaRequest{Shard: 1, FromNode: from, ToNode: to, Actor: "alice", Reason: "a test"}
		r, err := d.MoveReplica(ctx, move)
		if err != nil || r.Operator == 0 {
			t.Fatal(r, err)
		}
		if _, err := d.CancelOperator(ctx, &placementv1.CancelOperatorRequest{Operator: r.Operator,
			Reason: "changed my mind"}); err != nil {
			t.Fatal(err)
		}
		advance(5 * time.Second)
		if !slices.ContainsFunc(placement.ShardByID(c.currentMap(), 1).Replicas, func(r *placementv1.Replica) bool {
			return r.Node == from
		}) {
			t.Error("the replica moved despite the cancellation")
		}
		events := ""
		for _, e := range c.status(d).Events {
			events += e.Text + "\n"
		}
		for _, want := range []string{"alice started moving a replica from node", "a test", "changed my mind"} {
			if !strings.Contains(events, want) {
				t.Errorf("events do not contain %q:\n%s", want, events)
			}
		}
		for field, change := range map[string]func(*placementv1.MoveReplicaRequest){
			"shard": func(q *placementv1.MoveReplicaRequest) {
				q.Shard = 99
			}, "from_node": func(q *placementv1.MoveReplicaRequest) { q.FromNode = to },
			"node": func(q *placementv1.MoveReplicaRequest) {
				q.ToNode = from
			}, "actor": func(q *placementv1.MoveReplicaRequest) { q.Actor = "" },
		} {
			q := &placementv1.MoveReplicaRequest{Shard: 1, FromNode: from, ToNode: to, Actor: "alice"}
			change(q)
			if _, err := d.MoveReplica(ctx, q); status.Code(err) != codes.InvalidArgument ||
				!strings.HasPrefix(status.Convert(err).Message(), field) {
				t.Errorf("invalid %s: got %v, want INVALID_ARGUMENT for that field", field, err)
			}
		}
	})
}

func TestLoads(t *testing.T) {
	run(t, 3, 3, func(c *cluster, d *Driver) {
		advance(20 * time.Second)
		r, err := d.Loads(t.Context(), &placementv1.LoadsRequest{Names: 2})
		if err != nil || len(r.Nodes) != 3 || len(r.Shards) != 4 || len(r.Names) != 2 {
			t.Fatal(r, err)
		}
		if n := r.Names[0]; n.Name != hotName(c.currentMap().Shards[3]) || n.Shard != 3 || n.Rate != 30 ||
			n.ErrorBound != 1 || n.Share != 0.3 {
			t.Errorf("the busiest name: %v", n)
		}
		if a := r.Shards[1].Recent.Acquires; a < 99 || a > 101 {
			t.Errorf("shard 1 has %v acquires/s, not 100", a)
		}
	})
}

// hotName returns a name that the shard owns, if it owns a sizable hash range.
func hotName(s *placementv1.Shard) (name string) {
	owned := placement.Selectors(s)
	for i := range 100 {
		name = fmt.Sprint("hot/", i)
		if _, ok := placement.SelectName(owned, name); ok {
			break
		}
	}
	return name
}

func TestDownNodeHasNoLoad(t *testing.T) {
	run(t, 3, 3, func(c *cluster, d *Driver) {
		unlock := c.lock()
		c.groups[3].LeaderNode = 3
		unlock()
		advance(20 * time.Second)
		unlock = c.lock()
		c.down[3] = true
		unlock()
		advance(8 * time.Second)
		if n := c.status(d).Nodes[2]; !n.Down || n.Leaders != 0 {
			t.Errorf("status of the stopped node: %v", n)
		}
		r, err := d.Loads(t.Context(), &placementv1.LoadsRequest{})
		if err != nil || len(r.Names) != 2 {
			t.Fatalf("want the names of the two shards with a live leader, got %v, %v", r.GetNames(), err)
		}
		for _, s := range r.Shards {
			if s.LeaderNode == 3 || (s.LeaderNode == 0 && s.Recent.Acquires > 0) {
				t.Errorf("stale load: %v", s)
			}
		}
	})
}

// balanceUpdate returns the command that replaces the balancer's settings.
func balanceUpdate(b *placementv1.Balance) *placementv1.UpdateSettingsRequest {
	return &placementv1.UpdateSettingsRequest{
		Settings: &placementv1.Settings{Balance: b}, Actor: cmp.Or(b.PausedBy, "ann"),
	}
}

func TestStatusExplainsLeaders(t *testing.T) {
	run(t, 3, 6, func(c *cluster, d *Driver) {
		advance(time.Minute)
		r, err := d.PlacementStatus(t.Context(), &placementv1.PlacementStatusRequest{ExplainLeaders: true})
		plan, _ := d.PlanBalance(t.Context(), nil)
		if err != nil || len(r.Leaders) == 0 || !slices.Equal(r.Leaders, plan.GetLeaders()) {
			t.Errorf("got %q, %v, want %q", r.GetLeaders(), err, plan.GetLeaders())
		}
	})
}
