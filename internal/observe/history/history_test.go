package history

import (
	"fmt"
	"slices"
	"testing"
	"time"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
)

const interval = 5 * time.Second

var start = time.Unix(1_800_000_000, 0)

// report returns the status of node 1, which leads shard 1 and has lost one hold per ten acquires.
func report(uptime time.Duration, term, acquires uint64) *placementv1.NodeStatus {
	a := &placementv1.NodeActivity{Acquires: acquires, HoldsExpired: acquires / 10, Losses: acquires / 10}
	for i := a.Losses - min(a.Losses, 64); i < a.Losses; i++ {
		a.RecentLosses = append(a.RecentLosses, &placementv1.Loss{
			Hold: &lockv1.LostHold{Name: fmt.Sprint("a/", i), Token: term<<32 + i},
		})
	}
	return &placementv1.NodeStatus{
		Node: 1, UptimeMs: uint64(uptime.Milliseconds()), Activity: a,
		Replicas: []*placementv1.ReplicaStatus{{Shard: 1, Term: term, Acquires: acquires}},
	}
}

func status(nodes ...*placementv1.NodeStatus) *placementv1.ClusterStatusResponse {
	return &placementv1.ClusterStatusResponse{Nodes: nodes}
}

func TestRatesAcrossOutageAndRestart(t *testing.T) {
	var r Ring
	var now time.Time
	for i, n := range []*placementv1.NodeStatus{
		report(time.Hour, 1, 10), // only a baseline
		report(time.Hour+interval, 1, 30),
		{Node: 1}, // unreachable
		report(time.Hour+3*interval, 1, 40),
		report(2*time.Second, 2, 10), // restarted
	} {
		now = start.Add(time.Duration(i) * interval)
		r.Add(now, status(n))
	}
	m := &placementv1.Map{Shards: []*placementv1.Shard{{Id: 0}, {Id: 1}}}
	m.Nodes = []*placementv1.Node{{Id: 1, Name: "n1"}}
	resp := r.Query(now, m, &placementv1.GetHistoryRequest{WithHeatMap: true, Node: "n1"})
	if p := resp.Points; p[1].Node.GetAcquireRate() != 4 || p[2].Node != nil {
		t.Errorf("the node has %v and then %v, want 4 acquires/s and then a gap", p[1].Node, p[2].Node)
	}
	var rates []float32
	var expired []uint64
	for _, p := range resp.Points {
		rates, expired = append(rates, float32(p.AcquireRate)), append(expired, p.HoldsExpired)
	}
	if want := []float32{0, 4, 0, 1, 5}; !slices.Equal(rates, want) || !slices.Equal(resp.HeatMap[0].Rates, want) {
		t.Errorf("rates %v, heat map %v, want %v", rates, resp.HeatMap[0].Rates, want)
	}
	if want := []uint64{0, 2, 0, 1, 1}; !slices.Equal(expired, want) {
		t.Errorf("expired holds %v, want %v", expired, want)
	}
	var names []string
	for _, l := range r.Losses("a/").Losses {
		names = append(names, l.Hold.Name)
	}
	if want := []string{"a/0", "a/3", "a/2", "a/1", "a/0"}; !slices.Equal(names, want) {
		t.Errorf("losses %v, want %v", names, want)
	}
	if other := r.Losses("b/").Losses; len(other) > 0 {
		t.Errorf("losses of another prefix: %v", other)
	}
}

func TestFailureRate(t *testing.T) {
	var r Ring
	for i, c := range []struct {
		uptime time.Duration
		failed uint64
		want   float64
	}{
		{time.Hour, 1000, 0}, // only a baseline
		{time.Hour + 4*time.Second, 1040, 20},
		{time.Hour + 4*time.Second, 1040, 0}, // the same report
		{2 * time.Second, 6, 6},              // restarted
	} {
		now, st := start.Add(time.Duration(i)*interval), status()
		for _, host := range []string{"a", "b"} {
			st.Gateways = append(st.Gateways, &placementv1.GatewayStatus{
				Host: host, UptimeMs: uint64(c.uptime.Milliseconds()), FailedRequests: c.failed,
			})
		}
		r.Add(now, st)
		if got := r.Query(now, nil, &placementv1.GetHistoryRequest{}).Points[i].FailureRate; got != c.want {
			t.Errorf("sample %d: %v failures/s, want %v", i, got, c.want)
		}
	}
}

func TestLocksAreCountedWithoutLeader(t *testing.T) {
	node := func(id, applied, holds uint64) *placementv1.NodeStatus {
		return &placementv1.NodeStatus{
			Node: id, Replicas: []*placementv1.ReplicaStatus{{Shard: 1, AppliedIndex: applied, Holds: holds}},
		}
	}
	var r Ring
	r.Add(start, status(node(1, 5, 70), node(2, 9, 30), node(3, 7, 50)))
	if p := r.Query(start, nil, &placementv1.GetHistoryRequest{}).Points[0]; p.Holds != 30 {
		t.Errorf("%d holds, want the 30 of the most up-to-date replica", p.Holds)
	}
}

func TestBounds(t *testing.T) {
	const hot = 777
	m := new(placementv1.Map)
	for id := range uint32(1001) {
		m.Shards = append(m.Shards, &placementv1.Shard{Id: id, Region: []string{"eu", "us"}[id%2]})
	}
	var r Ring
	var now time.Time
	for i := range 2 * MaxAge / interval {
		now = start.Add(i * interval)
		n := report(time.Hour+i*interval, 1, uint64(i)*50)
		n.Replicas[0].Shard = hot
		r.Add(now, status(n))
	}
	if len(r.samples) != int(MaxAge/interval) || len(r.Losses("").Losses) != MaxLosses {
		t.Errorf("%d samples and %d losses are retained", len(r.samples), len(r.Losses("").Losses))
	}
	resp := r.Query(now, m, &placementv1.GetHistoryRequest{WithHeatMap: true})
	if len(resp.Points) != maxPoints || len(resp.HeatMap) > targetRows+2 {
		t.Fatalf("%d points and %d rows", len(resp.Points), len(resp.HeatMap))
	}
	for _, row := range resp.HeatMap {
		hasHot := row.Region == "us" && row.FirstShard <= hot && hot <= row.LastShard
		if hasHot != (row.Rates[0] == 10 && row.BusiestShards[0] == hot) {
			t.Errorf("shards %d to %d of %s: %v acquires/s", row.FirstShard, row.LastShard, row.Region, row.Rates[0])
		}
	}
	if n := len(r.Query(now, m, &placementv1.GetHistoryRequest{WindowMs: 60_000}).Points); n != 12 {
		t.Errorf("%d points in a minute, want 12", n)
	}
}

// A node that resumes from a pause first completes a sample in which its calls to the other nodes have timed out.
func TestPauseLeavesRatesUnknown(t *testing.T) {
	var r Ring
	var got string
	for _, tick := range []time.Duration{0, 1, 2, 12, 13, 14} {
		st := status()
		for id := range uint64(3) {
			n := report(time.Hour+tick*interval, 1, uint64(tick)*5)
			n.Node = id
			if tick == 12 && id > 0 {
				n = &placementv1.NodeStatus{Node: id}
			}
			st.Nodes = append(st.Nodes, n)
		}
		r.Add(start.Add(tick*interval), st)
	}
	resp := r.Query(start.Add(14*interval), nil, &placementv1.GetHistoryRequest{})
	for _, p := range resp.Points {
		if p.AfterGap {
			got += "gap "
		}
		if p.RatesUnknown {
			got += "? "
		} else {
			got += fmt.Sprint(p.AcquireRate, " ")
		}
	}
	if want := "? 3 3 gap ? ? 3 "; got != want {
		t.Errorf("got the rates %q, want %q", got, want)
	}
	if got := Coverage(resp); got != 3*interval {
		t.Errorf("the response covers %v, want three intervals", got)
	}
}

// The half that does not respond may lead any of the shards.
func TestRatesNeedAMajorityOfNodes(t *testing.T) {
	for responding, want := range map[uint64]bool{2: true, 3: false} {
		var r Ring
		for tick := range time.Duration(2) {
			st := status()
			for id := range uint64(4) {
				n := new(placementv1.NodeStatus)
				if tick == 0 || id < responding {
					n = report(time.Hour+tick*interval, 1, uint64(tick)*5)
				}
				n.Node, st.Nodes = id, append(st.Nodes, n)
			}
			r.Add(start.Add(tick*interval), st)
		}
		p := r.Query(start.Add(interval), nil, &placementv1.GetHistoryRequest{}).Points[1]
		if p.RatesUnknown != want {
			t.Errorf("%d of 4 nodes respond: rates_unknown is %v, want %v", responding, p.RatesUnknown, want)
		}
	}
}
