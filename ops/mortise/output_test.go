package main

import (
	"bufio"
	"context"
	"encoding/json"
	"net"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/internal/observe/health"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/ops/internal/cli"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	grpchealth "google.golang.org/grpc/health"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/status"
)

// fakeCluster is a gateway with fixed responses.
type fakeCluster struct {
	lockv1.UnimplementedLockServiceServer
	placementv1.UnimplementedPlacementServiceServer
	empty  bool
	fail   error
	status *placementv1.ClusterStatusResponse // replaces the default
	ended  []*lockv1.ForceReleaseRequest
	state  *lockv1.DescribeResponse // replaces that of every lock
}

// ForceRelease records the request. The first of the lock's two holds has already ended.
func (f *fakeCluster) ForceRelease(
	_ context.Context, r *lockv1.ForceReleaseRequest,
) (*lockv1.ForceReleaseResponse, error) {
	f.ended = append(f.ended, r)
	if r.GetToken() == 1876543210987654 {
		s, err := status.New(codes.FailedPrecondition, "over").WithDetails(
			&lockv1.ErrorDetail{Reason: "TOKEN_NOT_CURRENT"})
		if err != nil {
			return nil, err
		}
		return nil, s.Err()
	}
	return &lockv1.ForceReleaseResponse{HoldsReleased: 1}, nil
}

func (f *fakeCluster) lock(name string) *lockv1.DescribeResponse {
	if f.state != nil {
		return f.state
	}
	return &lockv1.DescribeResponse{Name: name, Mode: lockv1.Mode_MODE_COUNTED, Limit: 3, Waiters: 1, Shard: 4,
		DelayedMs: 0,
		Holders: []*lockv1.Holder{
			{
				Client: "payouts-17", Token: 1876543210987654, Mode: lockv1.Mode_MODE_COUNTED, Permits: 2,
				HeldForMs: 1840, GrantedUnixMs: 1790000000123, Session: "7f2c910000000000000000000000beef",
			},
			{
				Client: "payouts-18", Token: 1876543210987655, Mode: lockv1.Mode_MODE_COUNTED, Permits: 1,
				HeldForMs: 40, GrantedUnixMs: 1790000001923,
			},
		},
		Queue: []*lockv1.Waiter{
			{
				Client: "<payouts> & more", Mode: lockv1.Mode_MODE_COUNTED, Permits: 2, WaitingMs: 700,
				Session: "7f2c910000000000000000000000bee5",
			},
		}}
}

func (f *fakeCluster) Describe(_ context.Context, r *lockv1.DescribeRequest) (*lockv1.DescribeResponse, error) {
	if f.fail != nil || f.empty {
		return &lockv1.DescribeResponse{Name: r.Name, Shard: 4}, f.fail
	}
	return f.lock(r.Name), nil
}

func (f *fakeCluster) List(_ context.Context, r *lockv1.ListRequest) (*lockv1.ListResponse, error) {
	switch {
	case f.fail != nil || f.empty:
		return &lockv1.ListResponse{}, f.fail
	case r.PageToken == "":
		return &lockv1.ListResponse{Locks: []*lockv1.DescribeResponse{f.lock(r.Prefix + "a")}, NextPageToken: "more",
			UnreachableShards: []uint32{7, 9}}, nil
	default:
		return &lockv1.ListResponse{Locks: []*lockv1.DescribeResponse{{Name: r.Prefix + "b", Shard: 5, DelayedMs: 900}},
			UnreachableShards: []uint32{2, 7}}, nil
	}
}

func (f *fakeCluster) ListSessions(context.Context, *lockv1.ListSessionsRequest) (*lockv1.ListSessionsResponse, error) {
	if f.fail != nil || f.empty {
		return &lockv1.ListSessionsResponse{}, f.fail
	}
	return &lockv1.ListSessionsResponse{Truncated: true, UnreachableShards: []uint32{7},
			Sessions: []*lockv1.SessionInfo{
				{
					Id: "7f2c910000000000000000000000beef", Client: "payouts-17", TtlMs: 10_000, Holds: 3, Waits: 1,
					Shards: 2,
				}}},
		nil
}

func (f *fakeCluster) ClusterStatus(
	context.Context, *placementv1.ClusterStatusRequest,
) (*placementv1.ClusterStatusResponse, error) {
	if f.fail != nil || f.status != nil {
		return f.status, f.fail
	}
	if f.empty {
		return evaluated(&placementv1.ClusterStatusResponse{Map: &placementv1.Map{ClusterId: "c1", Generation: 1}}), nil
	}
	replicas := []*placementv1.Replica{{Id: 11, Node: 1}, {Id: 12, Node: 2}}
	return evaluated(&placementv1.ClusterStatusResponse{
		Map: &placementv1.Map{ClusterId: "c1", Generation: 7,
			Nodes: []*placementv1.Node{
				{
					Id: 1, Name: "n1", Address: "10.0.0.1:7422", Region: "main", Zone: "a",
					HttpAddress: "10.0.0.1:7421", GatewayAddress: "10.0.0.1:7420",
				},
				{Id: 2, Name: "n2", Address: "10.0.0.2:7422", Region: "main", Zone: "b"},
			},
			Shards: []*placementv1.Shard{
				{Id: 0, Region: "main", Replicas: replicas}, {
					Id: 1, Region: "main", Replicas: replicas, Owns: []*placementv1.Selector{{HashLast: 1}},
				},
			}},
		Nodes: []*placementv1.NodeStatus{
			{Node: 1, Reachable: true, Version: "v0.1.0", UptimeMs: 60_000, Pid: 4711, DiskBytes: 1 << 20,
				FsyncP50Us: 600, FsyncP99Us: 2100, Replicas: []*placementv1.ReplicaStatus{
					{
						Shard: 0, Replica: 11, Role: "LEADER", Term: 3, LeaderNode: 1, CommitIndex: 20,
						AppliedIndex: 20, FirstIndex: 1, LastIndex: 20,
					},
					{
						Shard: 1, Replica: 11, Role: "FOLLOWER", Term: 2, CommitIndex: 9, AppliedIndex: 9,
						FirstIndex: 1, LastIndex: 9,
					}}},
			{Node: 2, Error: "connection refused"},
		}}), nil
}

func (f *fakeCluster) GetMap(ctx context.Context, _ *placementv1.GetMapRequest) (*placementv1.GetMapResponse, error) {
	st, err := f.ClusterStatus(ctx, nil)
	return &placementv1.GetMapResponse{Map: st.GetMap()}, err
}

func (f *fakeCluster) Init(context.Context, *placementv1.InitRequest) (*placementv1.InitResponse, error) {
	return nil, status.Error(codes.AlreadyExists, "cluster c1 is already initialized")
}

// serveFake serves f and returns an environment that points commands at it.
func serveFake(t *testing.T, f *fakeCluster) []string {
	t.Helper()
	return serve(t, f, f)
}

func serve(t *testing.T, locks lockv1.LockServiceServer, placement placementv1.PlacementServiceServer) []string {
	t.Helper()
	lis, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	s := grpc.NewServer()
	lockv1.RegisterLockServiceServer(s, locks)
	placementv1.RegisterPlacementServiceServer(s, placement)
	healthpb.RegisterHealthServer(s, healthyGateway())
	go s.Serve(lis)
	t.Cleanup(s.Stop)
	return []string{"MORTISE_ENDPOINTS=" + lis.Addr().String()}
}

// TestReadCommandOutput compares the output of read-only commands with testdata/reading. JSON fields may be added but
// not removed or redefined (C2). Run with -rewrite to update the files.
func TestReadCommandOutput(t *testing.T) {
	full, empty := serveFake(t, &fakeCluster{}), serveFake(t, &fakeCluster{empty: true})
	for _, c := range []struct {
		line string
		kind cli.Kind // expected error on the full cluster; Failed means no error
		none cli.Kind // likewise on the empty cluster
	}{
		{"lock ls invoice/", cli.Failed, cli.Failed},
		{"lock show invoice/7", cli.Failed, cli.NotFound},
		{"session ls", cli.Failed, cli.Failed},
		{"cluster status", cli.Unreachable, cli.Failed},
		{"shard ls", cli.Failed, cli.Failed},
		{"node ls", cli.Failed, cli.Failed},
		{"region ls", cli.Failed, cli.Failed},
	} {
		for _, output := range []string{"table", "json"} {
			for _, amount := range []string{"full", "empty"} {
				name := strings.NewReplacer(" ", "-", "/", "").Replace(c.line) + "-" + amount + "." + output
				t.Run(name, func(t *testing.T) {
					env, kind := full, c.kind
					if amount == "empty" {
						env, kind = empty, c.none
					}
					s := run(t, env, append(strings.Fields(c.line), "-o", output)...)
					if kind == cli.Failed && s.err != nil ||
						kind != cli.Failed && (s.err == nil || s.err.Kind != kind) {
						t.Errorf("got %v, want kind %d", s.err, kind)
					}
					if output == "json" && !json.Valid([]byte(s.out)) {
						t.Errorf("not JSON: %s", s.out)
					}

					golden(t, filepath.Join("testdata", "reading", name), s.out)
				})
			}
		}
	}
}

// golden compares with a file, or writes it with -rewrite.
func golden(t *testing.T, file, got string) {
	t.Helper()
	if rewrite() {
		if err := os.WriteFile(file, []byte(got), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	want, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	if got != string(want) {
		t.Errorf("got:\n%s\nwant:\n%s", got, want)
	}
}

func TestVersionJSON(t *testing.T) {
	s := run(t, nil, "version", "-o", "json")
	var got map[string]any
	if err := json.Unmarshal([]byte(s.out), &got); err != nil {
		t.Fatal(err)
	}
	for _, key := range []string{
		"version", "revision", "modified", "go", "platform", "min_cluster_version", "max_cluster_version",
	} {
		if _, ok := got[key]; !ok || len(got) != 7 {
			t.Errorf("want seven keys including %s, got %s", key, s.out)
		}
	}
}

// Each gRPC status code maps to an error kind.
func TestRejections(t *testing.T) {
	for code, want := range map[codes.Code]cli.Kind{
		codes.Unavailable: cli.Unreachable, codes.DeadlineExceeded: cli.Unreachable, codes.NotFound: cli.NotFound,
		codes.PermissionDenied: cli.Denied,
		codes.Unauthenticated:  cli.Denied, codes.ResourceExhausted: cli.Denied, codes.InvalidArgument: cli.Usage,
		codes.Internal: cli.Failed, codes.FailedPrecondition: cli.Failed,
	} {
		env := serveFake(t, &fakeCluster{fail: status.Error(code, "because of this")})
		for _, line := range []string{"lock ls", "lock show x", "session ls", "cluster status", "shard ls"} {
			s := run(t, env, strings.Fields(line)...)
			if s.err == nil || s.err.Kind != want || !strings.Contains(s.err.Error(), "because of this") ||
				s.err.Next == "" {
				t.Errorf("%s with %v: got %v, want kind %d", line, code, s.err, want)
			}
			if s.out != "" {
				t.Errorf("%s with %v printed %q", line, code, s.out)
			}
		}
	}
}

// Each line of lock watch -o json has the fields of lock show and a timestamp.
func TestLockWatchJSON(t *testing.T) {
	env := serveFake(t, &fakeCluster{})
	read, write, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	defer read.Close()
	signals, done := make(chan os.Signal, 1), make(chan error, 1)
	start := time.Now().Truncate(time.Second)
	go func() {
		done <- execute(context.Background(), &cli.Env{
			In: os.Stdin, Out: write, Err: os.Stderr, Environ: env, Signals: signals,
		},
			[]string{"lock", "watch", "-o", "json", "invoice/7"})
		write.Close()
	}()
	lines := bufio.NewScanner(read)
	if !lines.Scan() {
		t.Fatalf("no line: %v", <-done)
	}
	var got struct {
		At      time.Time        `json:"at"`
		Name    string           `json:"name"`
		Limit   int              `json:"limit"`
		Holders []map[string]any `json:"holders"`
	}
	if err := json.Unmarshal(lines.Bytes(), &got); err != nil || got.Name != "invoice/7" || got.Limit != 3 ||
		got.Holders[0]["held_for_ms"] != 1840.0 {
		t.Errorf("%v: %s", err, lines.Text())
	}
	if got.At.Before(start) || got.At.After(time.Now()) {
		t.Errorf("got timestamp %v, want the current time: %s", got.At, lines.Text())
	}
	signals <- syscall.SIGTERM
	if err := <-done; err != nil {
		t.Error(err)
	}
}

// TestDerivedOutput covers the commands whose JSON keys come from the names of Go fields.
func TestDerivedOutput(t *testing.T) {
	env := serveFake(t, &fakeCluster{})
	for name, line := range map[string]string{
		"lock-why": "lock why invoice/7", "session-show": "session show 7f2c910000000000000000000000beef",
		"node-show": "node show n2", "upgrade-status": "cluster upgrade status", "recover": "recover",
	} {
		for _, output := range []string{"table", "json"} {
			s := run(t, env, append(strings.Fields(line), "-o", output)...)
			if s.err != nil {
				t.Errorf("%s: %v", line, s.err)
			}
			golden(t, filepath.Join("testdata", "reading", name+"."+output), s.out)
		}
	}
}

func healthyGateway() healthpb.HealthServer {
	h := grpchealth.NewServer()
	h.SetServingStatus(health.AllShardsService, healthpb.HealthCheckResponse_SERVING)
	return h
}

// A forced release names the reservation, not its claim, which may have changed by then.
func TestReservationIsShownAndReleased(t *testing.T) {
	for _, holders := range [][]*lockv1.Holder{nil, {{Client: "worker", Token: 9}}} {
		f := &fakeCluster{state: &lockv1.DescribeResponse{Name: "x", Holders: holders,
			Reservation: &lockv1.Reservation{Handle: "mr1.eA", Client: "web", RemainingMs: 59_000, Token: 7}}}
		if holders == nil {
			f.state.DelayedMs = 59_000
		}
		endpoint := serveFake(t, f)
		for _, command := range []string{"show", "ls", "why", "release --force --reason gone --yes"} {
			s := run(t, endpoint, strings.Fields("lock "+command+" x")...)
			if s.err != nil || !strings.Contains(s.out+s.errs, "reserved by web, 59s left") ||
				command == "show" && !strings.Contains(s.out, "mr1.eA") {
				t.Errorf("lock %s: got %v, output %q %q", command, s.err, s.out, s.errs)
			}
		}
		if len(f.ended) != 1 || f.ended[0].GetToken() != 7 {
			t.Errorf("got requests %v, want one with token 7", f.ended)
		}
	}
}

func TestLockCommandsSayWhatTheyOmit(t *testing.T) {
	reserved := &lockv1.DescribeResponse{Name: "x", DelayedMs: 1, Reservation: &lockv1.Reservation{
		Client: "web", Token: 1876543210987654, Value: "a\nb", ReservedUnixMs: 1_800_000_000_000,
	}}
	claimed := &lockv1.DescribeResponse{
		Name: "x", Holders: []*lockv1.Holder{{Client: "worker", Token: 9}}, Reservation: reserved.Reservation,
	}
	crowded := &lockv1.DescribeResponse{
		Name: "x", Holders: claimed.Holders, HoldersOmitted: 24, Waiters: 130, Queue: []*lockv1.Waiter{{}},
	}
	for _, c := range []struct {
		lock          *lockv1.DescribeResponse
		command, want string
	}{
		{reserved, "ls", `value "a\nb"`},
		{reserved, "ls", "reserved by web since 2027-01-15T08:00:00Z"},
		{reserved, "show", "reserved by web since 2027-01-15T08:00:00Z"},
		{reserved, "release --force --reason r --yes", "had already ended; nothing was released"},
		{claimed, "release --force --reason r --yes --token 9", "this also ends the reservation"},
		{crowded, "ls", "(24 more holders)"},
		{crowded, "show", "(24 more holders)"},
		{crowded, "show", "(129 more waiters)"},
	} {
		s := run(t, serveFake(t, &fakeCluster{state: c.lock}), strings.Fields("lock "+c.command+" x")...)
		if s.err != nil || !strings.Contains(s.out+s.errs, c.want) {
			t.Errorf("lock %s: got %v, output %q %q, want %q", c.command, s.err, s.out, s.errs, c.want)
		}
	}
}
