package planner

import (
	"fmt"
	"strings"
	"testing"
	"time"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
)

// leaderCase describes three nodes. Lock shard i+1 is led by leaders[i], and takes work[i] of one node's capacity.
type leaderCase struct {
	leaders []uint64
	work    []float64
	base    map[uint64]float64
}

func (c leaderCase) state(t *testing.T, age time.Duration) ClusterState {
	const capacity = 10_000
	return cluster{
		nodes: 3, shards: len(c.leaders), capacity: capacity, base: c.base,
		lead: func(s *placementv1.Shard) uint64 { return append([]uint64{3}, c.leaders...)[s.Id] },
		rate: func(s uint32) float64 { return append([]float64{0}, c.work...)[s] * capacity },
	}.state(t, age)
}

func formatTransfers(p Plan) string {
	var parts []string
	for _, tr := range p.Transfers {
		parts = append(parts, fmt.Sprintf("%d to n%d", tr.Shard, tr.To))
	}
	return strings.Join(parts, ", ")
}

// TestBalanceLeaders checks B16.
func TestBalanceLeaders(t *testing.T) {
	type (
		nodes = []uint64
		work  = []float64
		base  = map[uint64]float64
	)
	for _, c := range []struct {
		name string
		leaderCase
		want string
	}{
		{"packed", leaderCase{nodes{1, 1, 1}, work{0.25, 0.25, 0.25}, nil}, ""},
		{"idle and spread", leaderCase{nodes{1, 2, 3}, work{0, 0, 0}, nil}, "1 to n2, 3 to n2"},
		{"joins the larger group", leaderCase{nodes{1, 3, 3}, work{0.2, 0.2, 0.2}, nil}, "1 to n3"},
		{"too much for one node", leaderCase{nodes{1, 3, 3}, work{0.25, 0.25, 0.25}, nil}, ""},
		{"busy", leaderCase{nodes{1, 1, 1}, work{0.3, 0.3, 0.3}, nil}, "1 to n2"},
		{"prefers a node that leads", leaderCase{nodes{1, 1, 1, 3}, work{0.3, 0.3, 0.3, 0.1}, nil}, "1 to n3"},
		{"avoids a busy gateway", leaderCase{nodes{1, 1, 1}, work{0.3, 0.3, 0.3}, base{2: 0.8}}, "1 to n3"},
		{"all are busy", leaderCase{nodes{1, 1, 1}, work{0.3, 0.3, 0.3}, base{2: 0.9, 3: 0.9}}, ""},
		{"others leave a hot shard", leaderCase{nodes{1, 1, 1}, work{0.02, 0.95, 0}, nil}, "1 to n2"},
	} {
		if got := formatTransfers(Make(c.state(t, 2*time.Minute))); got != c.want {
			t.Errorf("%s: got transfers %q, want %q", c.name, got, c.want)
		}
	}
}

func TestExplainLeaders(t *testing.T) {
	for want, c := range map[string]leaderCase{
		"n01 leads 2 lock shards and is 40% utilized: one leading node is fastest": {
			leaders: []uint64{1, 1}, work: []float64{0.2, 0.2},
		},
		"n02 leads 1 lock shard and is 50% utilized: it and n01 together have been up to 100% utilized": {
			leaders: []uint64{1, 2}, work: []float64{0.5, 0.5},
		},
		"n01 leads 1 lock shard and is 10% utilized: its leaders move to n02": {
			leaders: []uint64{1, 2, 2}, work: []float64{0.1, 0.1, 0.1},
		},
		"n02 leads 2 lock shards and is 20% utilized: no node leads more": {
			leaders: []uint64{1, 2, 2}, work: []float64{0.1, 0.1, 0.1},
		},
		"n01 leads 2 lock shards and is 90% utilized: its leaders move to replicas": {
			leaders: []uint64{1, 1}, work: []float64{0.45, 0.45},
		},
	} {
		if got := strings.Join(ExplainLeaders(c.state(t, time.Minute)), "\n"); !strings.Contains(got, want) {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}
