package main

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"regexp"
	"strconv"
	"time"

	"github.com/mortise-lock/mortise/internal/network/rpc"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/placement"
	"github.com/mortise-lock/mortise/shard"
	"github.com/prometheus/procfs"
)

// counters are the metrics of Mortise that are reported per pair.
var counters = []struct{ label, name string }{
	{"Raft messages", "mortise_node_transport_sent_total"},
	{"entries", "mortise_node_proposals_total"},
	{"syncs", "mortise_node_syncs_total"},
	{"worker steps", "mortise_node_step_seconds_count"},
	{"gateway steps", "mortise_gateway_loop_batch_count"},
}

// writeCalls stands in for frames, for which the servers have no metric. It includes the writes to files.
const writeCalls = "write calls"

// countColumns returns a metric for each result of readCounts.
func countColumns() (columns []metric) {
	add := func(label string) {
		columns = append(columns, metric{label + " per pair", func(s sample) float64 { return s.PerPair[label] }})
	}
	add(writeCalls)
	for _, c := range counters {
		add(c.label)
	}
	return columns
}

// readCounts returns the totals of all nodes by label. It first waits for the nodes to publish their metrics, which
// they do once a second.
func (c *cluster) readCounts(ctx context.Context) (map[string]float64, error) {
	time.Sleep(1200 * time.Millisecond)
	totals := map[string]float64{}
	for i, n := range c.nodes {
		page, err := get(ctx, "http://"+n.http+"/metrics")
		if err != nil {
			return nil, err
		}
		for _, counter := range counters {
			v, err := metricValue(page, counter.name)
			if err != nil {
				return nil, err
			}
			totals[counter.label] += v
		}
		process, err := procfs.NewProc(c.servers[i].cmd.Process.Pid)
		if err != nil {
			return nil, err
		}
		calls, err := process.IO()
		if err != nil {
			return nil, err
		}
		totals[writeCalls] += float64(calls.SyscW)
	}
	return totals, nil
}

func get(ctx context.Context, url string) ([]byte, error) {
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
	if err != nil {
		return nil, err
	}
	response, err := http.DefaultClient.Do(request)
	if err != nil {
		return nil, err
	}
	defer response.Body.Close()
	return io.ReadAll(response.Body)
}

// metricValue returns the value of a metric that has one series, from Prometheus's text format.
func metricValue(page []byte, name string) (float64, error) {
	found := regexp.MustCompile(`(?m)^`+name+`(?:\{.*\})? (\S+)$`).FindAllSubmatch(page, -1)
	if len(found) != 1 {
		return 0, fmt.Errorf("a node exports %d series of %s, want 1", len(found), name)
	}
	return strconv.ParseFloat(string(found[0][1]), 64)
}

// A layout is the placement of a cluster's lock shards.
type layout struct {
	nodes  []uint64
	shards []placedShard
}

type placedShard struct {
	*placementv1.Shard
	leader uint64 // 0 if there is none
}

func readLayout(ctx context.Context, endpoint string) (l layout, err error) {
	conn, err := rpc.DialGateway(endpoint, nil)
	if err != nil {
		return l, err
	}
	defer conn.Close()
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	status, err := placementv1.NewPlacementServiceClient(conn).ClusterStatus(ctx, &placementv1.ClusterStatusRequest{})
	for _, n := range status.GetMap().GetNodes() {
		l.nodes = append(l.nodes, n.Id)
	}
	for _, h := range status.GetShards() {
		if s := placement.ShardByID(status.Map, h.Shard); len(s.GetOwns()) > 0 {
			l.shards = append(l.shards, placedShard{s, h.LeaderNode})
		}
	}
	return l, err
}

// links returns the number of pairs of nodes that exchange Raft messages, and of those that exchange any traffic if
// every node's gateway uses every shard.
func (l layout) links() (raft, active int) {
	raftLinks, activeLinks := map[[2]uint64]bool{}, map[[2]uint64]bool{}
	for _, s := range l.shards {
		for _, n := range l.nodes {
			if s.leader == 0 || n == s.leader {
				continue
			}
			link := [2]uint64{min(n, s.leader), max(n, s.leader)}
			activeLinks[link] = true
			if placement.ReplicaOn(s.Shard, n) != nil {
				raftLinks[link] = true
			}
		}
	}
	return len(raftLinks), len(activeLinks)
}

// hotNames returns the names of the first four shards that one node leads.
func (l layout) hotNames() ([]shard.Selector, error) {
	const hotShards = 4
	byLeader := map[uint64][]shard.Selector{}
	for _, s := range l.shards {
		byLeader[s.leader] = append(byLeader[s.leader], placement.Selectors(s.Shard)...)
		if len(byLeader[s.leader]) == hotShards {
			return byLeader[s.leader], nil
		}
	}
	return nil, fmt.Errorf("no node leads %d shards", hotShards)
}

// addCounts completes a sample with the counts since before, and with the links between the nodes.
func (c *cluster) addCounts(ctx context.Context, s *sample, before map[string]float64, pairs int) (err error) {
	s.PerPair, err = c.readCounts(ctx)
	if err != nil {
		return err
	}
	for label, total := range s.PerPair {
		s.PerPair[label] = round((total - before[label]) / float64(max(pairs, 1)))
	}
	for _, endpoint := range c.admin {
		l, err := readLayout(ctx, endpoint)
		if err != nil {
			return err
		}
		raft, active := l.links()
		s.RaftLinks, s.ActiveLinks = s.RaftLinks+raft, s.ActiveLinks+active
	}
	return nil
}
