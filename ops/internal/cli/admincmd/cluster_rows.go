package admincmd

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/mortise-lock/mortise/internal/observe/health"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/ops/internal/cli"
	"github.com/mortise-lock/mortise/placement"
)

// nodeRow is a node with its status.
type nodeRow struct {
	*placementv1.Node
	*placementv1.NodeStatus
	// State is up, draining, decommissioning, down, full or unready.
	State string
	// AdminState is draining or decommissioning, also while a problem determines State. Otherwise it is empty.
	AdminState        string
	Replicas, Leaders int

	JoinNonce, Activity, Gateways, Links cli.Omit
}

// nodeRows returns the nodes in the order of the map.
func nodeRows(st *placementv1.ClusterStatusResponse) (rows []nodeRow) {
	statuses, leaders := statusesByNode(st), map[uint64]int{}
	for _, s := range st.Shards {
		leaders[s.LeaderNode]++
	}
	cluster := health.NewCluster(st.Map, st.Nodes)
	for _, n := range st.Map.Nodes {
		s, verdict := proto.CloneOf(cmp.Or(statuses[n.Id], new(placementv1.NodeStatus))), cluster.Judge(n)
		s.NotReady = verdict.NotReady
		r := nodeRow{Node: n, NodeStatus: s, State: verdict.State, Replicas: len(s.Replicas)}
		r.Leaders = leaders[n.Id]
		if !placement.Active(n) {
			r.AdminState = placement.StateName(n)
		}
		rows = append(rows, r)
	}
	return rows
}

func statusesByNode(st *placementv1.ClusterStatusResponse) map[uint64]*placementv1.NodeStatus {
	statuses := map[uint64]*placementv1.NodeStatus{}
	for _, s := range st.Nodes {
		statuses[s.Node] = s
	}
	return statuses
}

func cpu(p *placementv1.ProcessStatus) string { return cli.Percent(p.GetCpuCores()) }

func memory(p *placementv1.ProcessStatus) string { return fmt.Sprint(p.GetResidentBytes()>>20, "MiB") }

// replicaRow is a replica of a shard. Its status is empty if its node does not respond.
type replicaRow struct {
	*placementv1.ReplicaStatus
	Replica            uint64
	Node, Region, Zone string
	// Role is follower, candidate, leader, learner or unknown.
	Role string
	// Problem is down or lagging for a voter that does not count towards the quorum, and empty otherwise.
	Problem string

	Shard, Voters, PastCommitIndex, Failovers cli.Omit
}

func (r replicaRow) applied() any { return cli.If(r.ReplicaStatus != nil, r.GetAppliedIndex()) }

// shardRow is a shard with the counts that its leader reports.
type shardRow struct {
	ID uint32
	// Region is the shard's home region. It may also have replicas in other regions.
	Region, Leader                            string
	State                                     placementv1.ShardState
	Term, CommitIndex, Holds, Waits, Sessions uint64
	Replicas                                  []replicaRow
}

// shardRows returns the shards in the order of the map.
func shardRows(st *placementv1.ClusterStatusResponse) (rows []shardRow) {
	statuses := statusesByNode(st)
	for i, s := range st.Map.Shards {
		h := st.Shards[i]
		row := shardRow{ID: s.Id, Region: s.Region, State: h.State}
		for _, rep := range s.Replicas {
			on := placement.NodeByID(st.Map, rep.Node)
			r := replicaRow{Replica: rep.Id, Node: on.GetName(), Region: on.GetRegion(), Zone: on.GetZone(),
				Role: "unknown"}
			if slices.Contains(h.DownNodes, rep.Node) {
				r.Problem = "down"
			} else if slices.Contains(h.LaggingNodes, rep.Node) {
				r.Problem = "lagging"
			}
			for _, x := range statuses[rep.Node].GetReplicas() {
				if x.Shard != s.Id {
					continue
				}
				r.ReplicaStatus, r.Role = x, strings.ToLower(x.Role)
				if rep.Node == h.LeaderNode {
					row.Leader, row.Term, row.CommitIndex = r.Node, x.Term, x.CommitIndex
					row.Holds, row.Waits, row.Sessions = x.Holds, x.Waits, x.Registrations
				}
			}
			row.Replicas = append(row.Replicas, r)
		}
		rows = append(rows, row)
	}
	return rows
}

// regions returns the regions of the shard's replicas. The home region is the first.
func (s shardRow) regions() []string {
	all := []string{s.Region}
	for _, r := range s.Replicas {
		if r.Region != "" && !slices.Contains(all, r.Region) {
			all = append(all, r.Region)
		}
	}
	return all
}
