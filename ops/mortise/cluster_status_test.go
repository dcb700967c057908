package main

import (
	"context"
	"fmt"
	"regexp"
	"strings"
	"sync/atomic"
	"testing"

	clusterhealth "github.com/mortise-lock/mortise/internal/observe/health"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/ops/internal/cli"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// statusOf returns the status of three nodes that replicate two shards. The arguments are the shards that n1
// leads and the nodes that are unreachable.
func statusOf(leads map[uint32]bool, down map[uint64]bool) *placementv1.ClusterStatusResponse {
	st := &placementv1.ClusterStatusResponse{Map: &placementv1.Map{ClusterId: "c1", Generation: 1}}
	for n := uint64(1); n <= 3; n++ {
		st.Map.Nodes = append(st.Map.Nodes, &placementv1.Node{Id: n, Name: fmt.Sprintf("n%d", n)})
	}
	for id := range uint32(2) {
		s := &placementv1.Shard{Id: id}
		for n := uint64(1); n <= 3; n++ {
			s.Replicas = append(s.Replicas, &placementv1.Replica{Id: 10 + n, Node: n})
		}
		if id > 0 {
			s.Owns = []*placementv1.Selector{{HashLast: 1}}
		}
		st.Map.Shards = append(st.Map.Shards, s)
	}
	for n := uint64(1); n <= 3; n++ {
		x := &placementv1.NodeStatus{Node: n, Reachable: !down[n]}
		for id := range uint32(2) {
			if !x.Reachable {
				break
			}
			r := &placementv1.ReplicaStatus{Shard: id, Replica: 10 + n, Role: "FOLLOWER", Term: 5}
			if n == 1 && leads[id] {
				r.Role, r.Holds, r.Waits = "LEADER", 2, 1
			}
			x.Replicas = append(x.Replicas, r)
		}
		st.Nodes = append(st.Nodes, x)
	}
	return evaluated(st)
}

// evaluated completes a fake status as a server would, with leaders that report all voters as replicating.
func evaluated(st *placementv1.ClusterStatusResponse) *placementv1.ClusterStatusResponse {
	for _, n := range st.Nodes {
		for _, r := range n.Replicas {
			for _, v := range st.Map.Shards[r.Shard].Replicas {
				if r.Role == "LEADER" && !v.Learner {
					r.Voters = append(r.Voters,
						&placementv1.VoterProgress{Replica: v.Id, Node: v.Node, Active: true, Replicating: true})
				}
			}
		}
	}
	return clusterhealth.Evaluate(st.Map, st.Nodes)
}

func TestHoldCounts(t *testing.T) {
	for want, leads := range map[string]map[uint32]bool{
		"4 holds, 2 waiters in the strict tier":                                    {0: true, 1: true},
		"2 holds, 1 waiter in the strict tier, excluding 1 shard without a leader": {0: true},
		"holds and waiters: unknown while no shard has a leader":                   nil,
	} {
		f := &fakeCluster{status: statusOf(leads, nil)}
		if got := run(t, serveFake(t, f), "cluster", "status").out; !strings.Contains(got, "\n"+want+"\n") {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}

// recovering is a cluster whose third node is down for the first polls.
type recovering struct {
	*fakeCluster
	polls atomic.Int32
	down  int32
}

func (r *recovering) ClusterStatus(
	context.Context, *placementv1.ClusterStatusRequest,
) (*placementv1.ClusterStatusResponse, error) {
	switch n := r.polls.Add(1); {
	case n > r.down:
		return statusOf(map[uint32]bool{0: true, 1: true}, nil), nil
	case n == 2:
		return nil, status.Error(codes.Unavailable, "the gateway is restarting")
	}
	return statusOf(map[uint32]bool{0: true, 1: true}, map[uint64]bool{3: true}), nil
}

// With --wait, a rolling restart can rely on the exit code alone.
func TestStatusWaits(t *testing.T) {
	for _, c := range []struct {
		line string
		down int32
		kind cli.Kind // -1: success
		out  string
	}{
		{"cluster status", 1, -1, "serving; 1 of 3"},
		{"cluster status --wait", 0, -1, "healthy"},
		{"cluster status --wait -o json", 3, -1, `"state": "healthy"`},
		{"cluster status --wait 1m", 1, -1, "healthy"},
		{"cluster status --wait=5s", 1000, cli.Degraded, "serving; 1 of 3"}, // the failed poll must not be the last
		{"cluster status --wait=30s", 2, -1, "healthy"},
		{"cluster status --wait 5", 0, cli.Usage, ""},
		{"cluster status --wait=-5s", 0, cli.Usage, ""},
	} {
		f := &fakeCluster{}
		s := run(t, serve(t, f, &recovering{fakeCluster: f, down: c.down}), strings.Fields(c.line)...)
		if c.kind == -1 && s.err != nil || c.kind != -1 && (s.err == nil || s.err.Kind != c.kind) ||
			!strings.Contains(s.out, c.out) {
			t.Errorf("%s: got %v, and %q, %q", c.line, s.err, s.out, s.errs)
		}
	}
}

func TestStatusWaitsForUntestedLinks(t *testing.T) {
	f := &fakeCluster{status: statusOf(map[uint32]bool{0: true, 1: true}, nil)}
	f.status.Nodes[0].Links = []*placementv1.Link{{Node: 2, Standing: placementv1.LinkStanding_LINK_STANDING_UNTESTED}}
	s := run(t, serveFake(t, f), "cluster", "status", "--wait=1s")
	if s.err == nil || s.err.Kind != cli.Degraded || !strings.Contains(s.errs, "still being tested") {
		t.Errorf("got %v, and %q", s.err, s.errs)
	}
}

func TestStatusWaitsOnlyForStartingGateways(t *testing.T) {
	for uptimeMS, waits := range map[uint64]bool{1000: true, 60_000: false} {
		f := &fakeCluster{status: statusOf(map[uint32]bool{0: true, 1: true}, nil)}
		f.status.Gateways = []*placementv1.GatewayStatus{{Name: "edge", NotReady: "no map", UptimeMs: uptimeMS}}
		s := run(t, serveFake(t, f), "cluster", "status", "--wait=2s")
		if s.err != nil || strings.Contains(s.errs, "gateway edge is starting") != waits {
			t.Errorf("uptime %d ms: got %v, and %q", uptimeMS, s.err, s.errs)
		}
	}
}

func TestStatusStatesOnlyWhatItKnows(t *testing.T) {
	for name, c := range map[string]struct {
		line   string
		change func(*placementv1.ClusterStatusResponse)
		want   string
	}{
		"the fast tier is not counted": {"cluster status", nil, "4 holds, 2 waiters in the strict tier\n"},
		"a gateway that is down has no load": {"cluster status", func(st *placementv1.ClusterStatusResponse) {
			st.Gateways = []*placementv1.GatewayStatus{{Name: "edge", AgeMs: 60_000, Streams: 77, Version: "v1"}}
		}, `edge +down( +-){6} +v1 +-\n`},
		"a healthy cluster has a finding": {"cluster status", func(st *placementv1.ClusterStatusResponse) {
			st.Nodes[0].DiskFreeBytes = 1 << 30
		}, `(?s)healthy; 1 finding needs attention\n.*warning: The disk of node n1`},
		"no placement driver": {"cluster status", func(st *placementv1.ClusterStatusResponse) {
			st.Shards[0].LeaderNode = 0
		}, `(?s)n2 +up( +-){3} +0/2 +- +- .*balancer, loads and operators: unknown`},
		"checks that did not run": {"cluster diagnose", nil, `^no findings, but not everything was checked\n$`},
		"a problem without a finding": {"cluster diagnose", func(st *placementv1.ClusterStatusResponse) {
			st.Health.State, st.Health.Summary = placementv1.HealthState_HEALTH_STATE_DEGRADED, "serving; odd"
		}, `^the cluster is not healthy, for an unknown cause: serving; odd\n$`},
	} {
		st := statusOf(map[uint32]bool{0: true, 1: true}, nil)
		if c.change != nil {
			c.change(st)
		}
		got := run(t, serveFake(t, &fakeCluster{status: st}), strings.Fields(c.line)...).out
		if !regexp.MustCompile(c.want).MatchString(got) {
			t.Errorf("%s: want %s in:\n%s", name, c.want, got)
		}
	}
}
