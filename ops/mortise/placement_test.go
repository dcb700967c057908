package main

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/cockroachdb/datadriven"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/ops/internal/cli"
	"github.com/mortise-lock/mortise/placement"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
)

func init() { time.Local = time.UTC } // tables show local time

// fakePlacement is a fake placement service. A requested change is in progress at the next status request and
// finished at the one after.
type fakePlacement struct {
	placementv1.UnimplementedPlacementServiceServer
	mu sync.Mutex
	m  *placementv1.Map
	// next finishes the change in progress.
	next   func()
	events []*placementv1.PlacementEvent
	// plan is the map generation of plan 7-1, or 0 if there is no plan.
	plan uint64
	// failures is the number of upcoming calls that fail with a retryable error.
	failures int
	// lost names the unreachable region, if any.
	lost string
}

func newFakePlacement() *fakePlacement {
	f := &fakePlacement{m: &placementv1.Map{ClusterId: "c1", Generation: 7, NextOperatorId: 17}}
	for id := uint64(1); id <= 4; id++ {
		f.m.Nodes = append(f.m.Nodes, &placementv1.Node{
			Id: id, Name: "n" + string(rune('0'+id)), Region: "main", Zone: "abca"[id-1 : id],
		})
	}
	for id := range uint32(3) {
		s := &placementv1.Shard{Id: id, Region: "main"}
		if id > 0 {
			s.Owns = []*placementv1.Selector{{HashFirst: uint64(id-1) << 63, HashLast: uint64(id-1)<<63 + 1<<63 - 1}}
		}
		for n := uint64(1); n <= 3; n++ {
			s.Replicas = append(s.Replicas, &placementv1.Replica{Id: uint64(id)*3 + n, Node: n})
		}
		f.m.Shards = append(f.m.Shards, s)
	}
	f.addEvent(0, "node n4 has joined")
	return f
}

func (f *fakePlacement) addEvent(operator uint64, text string) {
	e := &placementv1.PlacementEvent{UnixMs: 1790000000123 + uint64(len(f.events))*1000, Operator: operator, Text: text}
	if operator != 0 {
		e.Shard = new(uint32(1))
	}
	f.events = append(f.events, e)
}

func (f *fakePlacement) GetMap(context.Context, *placementv1.GetMapRequest) (*placementv1.GetMapResponse, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	return &placementv1.GetMapResponse{Map: proto.CloneOf(f.m)}, nil
}

func (f *fakePlacement) PlacementStatus(
	context.Context, *placementv1.PlacementStatusRequest,
) (*placementv1.PlacementStatusResponse, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.failures--
	if f.failures >= 0 {
		return nil, status.Error(codes.Unavailable, "the meta shard has no leader")
	}
	r := &placementv1.PlacementStatusResponse{LeaderNode: 1, LeaderUptimeMs: 90_000, MapGeneration: f.m.Generation,
		Events:  slices.Clone(f.events),
		Balance: placement.BalanceOf(f.m),
		Notes:   []string{"repair: n9 is dead"}}
	for _, n := range f.m.Nodes {
		p := &placementv1.NodePlacement{Node: n.Id, Reported: true, ReportAgeMs: 300}
		for _, s := range f.m.Shards {
			for _, x := range s.Replicas {
				if x.Node == n.Id {
					p.Replicas, p.ReplicasListed = p.Replicas+1, p.ReplicasListed+1
				}
			}
		}
		if n.Id == 2 && (n.State == placementv1.NodeState_NODE_STATE_UNSPECIFIED || f.next != nil) {
			p.Leaders, p.UnsafeReason = 2, "it leads 2 shards; drain it first"
		}
		p.SafeToStop = p.UnsafeReason == ""
		r.Nodes = append(r.Nodes, p)
	}
	for _, o := range f.m.Operators {
		r.Operators = append(r.Operators, &placementv1.OperatorStatus{
			Operator: proto.CloneOf(o), FromNodes: []uint64{1}, ToNodes: []uint64{4}, Step: "catching up",
			CaughtUpPercent: 45, LagEntries: 1200,
		})
	}
	for _, h := range f.m.Migrations {
		r.Migrations = append(r.Migrations, &placementv1.MigrationStatus{
			Migration: proto.CloneOf(h), Step: "migrating", NamesMoved: 30, NamesFound: 40,
		})
	}
	if f.next != nil {
		f.step()
	}
	return r, nil
}

// step finishes the change in progress, which may start another.
func (f *fakePlacement) step() {
	next := f.next
	f.next = nil
	next()
	f.m.Generation++
}

func (f *fakePlacement) SetNodeState(
	_ context.Context, q *placementv1.SetNodeStateRequest,
) (*placementv1.SetNodeStateResponse, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	n := placement.NodeByID(f.m, q.Node)
	if q.Actor == "" {
		return nil, status.Error(codes.InvalidArgument, "actor is required")
	}
	if len(f.m.Nodes) == 3 && q.State == placementv1.NodeState_NODE_STATE_DECOMMISSIONING {
		return nil, status.Error(codes.InvalidArgument, "too few nodes would remain; add a node first")
	}
	n.State = q.State
	f.m.Generation++
	f.next = func() {}
	if q.State == placementv1.NodeState_NODE_STATE_DECOMMISSIONING {
		f.next = func() {
			for _, s := range f.m.Shards {
				for _, r := range s.Replicas {
					if r.Node == q.Node {
						r.Node = 4
					}
				}
			}
			f.m.Nodes = slices.DeleteFunc(f.m.Nodes, func(o *placementv1.Node) bool { return o.Id == q.Node })
		}
	}
	return &placementv1.SetNodeStateResponse{MapGeneration: f.m.Generation}, nil
}

func (f *fakePlacement) UpdateSettings(
	_ context.Context, q *placementv1.UpdateSettingsRequest,
) (*placementv1.UpdateSettingsResponse, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if b := q.Settings.GetBalance(); b.GetPausedBy() != "" {
		b.PausedBy = "alice"
	}
	f.m.Settings = q.Settings
	f.m.Generation++
	return &placementv1.UpdateSettingsResponse{Settings: q.Settings}, nil
}

func (f *fakePlacement) ChangeSettings(
	_ context.Context, q *placementv1.ChangeSettingsRequest,
) (_ *placementv1.ChangeSettingsResponse, err error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.m, err = placement.Preview(f.m, q)
	return &placementv1.ChangeSettingsResponse{Revision: placement.Revision(f.m)}, err
}

func (f *fakePlacement) begin(shard uint32, by string) uint64 {
	o := &placementv1.Operator{
		Id: f.m.NextOperatorId, Kind: placementv1.OperatorKind_OPERATOR_KIND_MOVE, Shard: shard, Actor: by,
		Reason: "because", StartedUnixMs: 1790000000123,
	}
	f.m.Operators = []*placementv1.Operator{o}
	f.m.NextOperatorId++
	f.m.Generation++
	return o.Id
}

// MoveReplica starts a move that succeeds if its target is n4 and is cancelled otherwise. A move of the meta
// shard runs until CancelOperator.
func (f *fakePlacement) MoveReplica(
	_ context.Context, q *placementv1.MoveReplicaRequest,
) (*placementv1.MoveReplicaResponse, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if q.FromNode == q.ToNode {
		return nil, status.Error(codes.InvalidArgument, "node must not have a replica of shard 1; n1 has one")
	}
	id := f.begin(q.Shard, "alice")
	if q.Shard == 0 {
		return &placementv1.MoveReplicaResponse{Operator: id}, nil
	}
	f.next = func() {
		f.m.Operators = nil
		if q.ToNode != 4 {
			f.addEvent(id, "cancelled: no progress")
			return
		}
		f.m.Shards[q.Shard].Replicas[0].Node = 4
		f.addEvent(id, "done after 1.2s")
	}
	return &placementv1.MoveReplicaResponse{Operator: id}, nil
}

func (f *fakePlacement) CancelOperator(
	_ context.Context, q *placementv1.CancelOperatorRequest,
) (*placementv1.CancelOperatorResponse, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.next = func() {
		f.m.Operators, f.m.Migrations = nil, nil
		f.addEvent(q.Operator, "cancelled: wrong")
	}
	return &placementv1.CancelOperatorResponse{}, nil
}

func (f *fakePlacement) PlanBalance(
	context.Context, *placementv1.PlanBalanceRequest,
) (*placementv1.PlanBalanceResponse, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.plan = f.m.Generation
	return &placementv1.PlanBalanceResponse{Id: "7-1", MapGeneration: f.plan, Notes: []string{"repair: n9 is dead"},
		Changes: []*placementv1.PlannedChange{
			{
				Kind: placementv1.PlannedKind_PLANNED_KIND_CANCEL, Shard: 2, Operator: 16, Rule: "stale",
				Reason: "n3 is decommissioning",
			},
			{
				Kind: placementv1.PlannedKind_PLANNED_KIND_LEADER, Shard: 2, FromNodes: []uint64{2},
				ToNodes: []uint64{1}, Rule: "balance", Reason: "n2 leads more than others", Effect: "n2 400/s less",
			},
			{
				Kind: placementv1.PlannedKind_PLANNED_KIND_MEMBERS, Shard: 1, FromNodes: []uint64{1},
				ToNodes: []uint64{4}, Rule: "balance", Reason: "n4 is empty",
			},
			{
				Kind: placementv1.PlannedKind_PLANNED_KIND_MIGRATION, Shard: 2, Rule: "hot-shard",
				Reason: "shard 2 exceeds the mean node load", Effect: "halves its load",
			},
		}}, nil
}

func (f *fakePlacement) ApplyPlan(
	_ context.Context, q *placementv1.ApplyPlanRequest,
) (*placementv1.ApplyPlanResponse, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	switch {
	case q.Id != "7-1" || f.plan == 0:
		return nil, status.Errorf(codes.NotFound, "id: there is no plan %q", q.Id)
	case f.plan != f.m.Generation:
		return nil, status.Error(codes.FailedPrecondition, "id: the map has changed since")
	}
	f.plan = 0
	id := f.begin(1, q.Actor)
	f.next = func() {
		f.m.Operators = nil
		f.addEvent(id, "done after 1.2s")
	}
	return &placementv1.ApplyPlanResponse{Started: 2, Rejected: []string{"cancel operator 16: it has ended"}}, nil
}

func (f *fakePlacement) Loads(_ context.Context, q *placementv1.LoadsRequest) (*placementv1.LoadsResponse, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	rates := func(r float64) *placementv1.Rates {
		return &placementv1.Rates{Commands: 2 * r, Acquires: r, Waits: r / 10, Bytes: 300 * r}
	}
	r := &placementv1.LoadsResponse{
		Nodes: []*placementv1.NodeLoad{
			{Node: 1, Recent: rates(300), Minute: rates(320), Reporting: true}, {Node: 2, Recent: rates(2000),
				Minute: rates(1500), Reporting: true}, {Node: 3},
		},
		Shards: []*placementv1.ShardLoad{{Shard: 0, LeaderNode: 1}, {
			Shard: 1, LeaderNode: 2, Recent: rates(1900), Minute: rates(1400), Buckets: []float64{0, 1400},
		},
			{Shard: 2, Recent: rates(200), Minute: rates(210)}, {
				Shard: 3, LeaderNode: 2, Recent: rates(1900), Minute: rates(1800),
			}},
		Names: []*placementv1.NameLoad{
			{Name: "jobs", Shard: 1, Rate: 1300, ErrorBound: 20, Share: 0.93,
				RejectedRate: 300, MeanWaitMs: 12.5, BusiestClient: "cron-3"},
			{Name: "a/7", Shard: 2, Rate: 180, ErrorBound: 10, Share: 0.4},
			{Name: "a/8", Shard: 2, Rate: 9, Share: 0.04},
		},
		FastNames: []*placementv1.NameLoad{{Name: "cache/home", Rate: 700, ErrorBound: 5}},
	}
	r.Names = r.Names[:min(int(q.Names), len(r.Names))]
	return r, nil
}

func servePlacement(t *testing.T, f *fakePlacement) []string {
	t.Helper()
	return serve(t, queues{}, f)
}

// TestScripts runs each file in testdata/scripts against its own fake cluster. The input of a "run" directive
// is a command line. Its output is stderr (prefixed with "2>"), stdout and the error. Run with -rewrite to
// update the files.
func TestScripts(t *testing.T) {
	kinds := map[cli.Kind]string{cli.Failed: "failed", cli.Usage: "usage", cli.NotFound: "not found",
		cli.Unreachable: "unreachable"}
	clusters := map[string]*fakePlacement{"pins.txt": newFakeRegions(t, ""), "lostregion.txt": newFakeRegions(t, "us")}
	clusters["lostregion.txt"].failures = 1
	clusters["goals.txt"], clusters["quotas.txt"] = newFakeGoals(t), newFakeRegions(t, "")
	datadriven.Walk(t, "testdata/scripts", func(t *testing.T, file string) {
		env := servePlacement(t, cmp.Or(clusters[filepath.Base(file)], newFakePlacement()))
		datadriven.RunTest(t, file, func(t *testing.T, d *datadriven.TestData) (output string) {
			args := strings.Split(strings.ReplaceAll(d.Input, `""`, ""), " ") // "" is an empty argument
			s := run(t, env, args[1:]...)
			for line := range strings.Lines(s.errs) {
				output += "2> " + line
			}
			output += s.out
			if s.err != nil {
				return output + kinds[s.err.Kind] + ": " + s.err.Error() + "\n"
			}
			if strings.Contains(d.Input, "-o json") && !json.Valid([]byte(s.out)) {
				d.Fatalf(t, "got %s, want valid JSON", s.out)
			}
			return output
		})
	})
}

// Requests are retried while the meta shard has no leader.
func TestPlacementWithoutLeader(t *testing.T) {
	f := newFakePlacement()
	f.failures = 1
	if s := run(t, servePlacement(t, f), "operator", "ls"); s.err != nil {
		t.Errorf("got %v, want success after a retry", s.err)
	}
	f = newFakePlacement()
	f.failures = 1 << 30
	s := run(t, servePlacement(t, f), "operator", "ls", "--request-timeout", "5s")
	if s.err == nil || s.err.Kind != cli.Unreachable || !strings.Contains(s.err.Error(), "no leader") {
		t.Errorf("got %v", s.err)
	}
}

// --watch prints each change with a timestamp and exits on a signal.
func TestWatchFlag(t *testing.T) {
	f := newFakePlacement()
	read, write, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	defer read.Close()
	signals, done := make(chan os.Signal, 1), make(chan error, 1)
	env := &cli.Env{In: os.Stdin, Out: write, Err: os.Stderr, Environ: servePlacement(t, f), Signals: signals}
	go func() {
		done <- execute(context.Background(), env, []string{"operator", "ls", "-o", "json", "--watch", "100ms"})
		write.Close()
	}()
	lines := json.NewDecoder(read)
	for _, want := range []int{0, 1} {
		var got struct {
			At        time.Time `json:"at"`
			Operators []any     `json:"operators"`
		}
		if err := lines.Decode(&got); err != nil || got.At.IsZero() || len(got.Operators) != want {
			t.Fatalf("%v: got %v, want %d operators", err, got, want)
		}
		f.mu.Lock()
		f.begin(1, "alice")
		f.mu.Unlock()
	}
	signals <- syscall.SIGTERM
	if err := <-done; err != nil {
		t.Error(err)
	}
}

func TestNodesAreCompleted(t *testing.T) {
	env := servePlacement(t, newFakePlacement())
	for _, line := range []string{"node drain ", "shard move 1 --to ", "node replace n1 --by "} {
		var out bytes.Buffer
		if err := execute(context.Background(), &cli.Env{In: os.Stdin, Out: &out, Err: &bytes.Buffer{}, Environ: env},
			append([]string{"__complete"}, strings.Split(line, " ")...)); err != nil {
			t.Fatal(err)
		}
		if !strings.HasPrefix(out.String(), "n1\nn2\nn3\nn4\n") {
			t.Errorf("%s: got %q", line, out.String())
		}
	}
}
