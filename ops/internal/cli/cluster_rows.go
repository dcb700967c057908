package cli

import (
	"slices"

	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
)

type nodeRow struct {
	ID             uint64 `json:"id"`
	Name           string `json:"name"`
	Region         string `json:"region"`
	Zone           string `json:"zone"`
	Address        string `json:"address"`
	GatewayAddress string `json:"gateway_address"`
	HTTPAddress    string `json:"http_address"`
	Reachable      bool   `json:"reachable"`
	Error          string `json:"error"`
	Version        string `json:"version"`
	PID            uint64 `json:"pid"`
	UptimeMS       uint64 `json:"uptime_ms"`
	Replicas       int    `json:"replicas"`
	Leaders        int    `json:"leaders"`
	DiskBytes      uint64 `json:"disk_bytes"`
	LowOnSpace     bool   `json:"low_on_space"`
	// NotReady is the reason that the node reports for not being ready, or empty.
	NotReady   string `json:"not_ready"`
	FsyncP50US uint64 `json:"fsync_p50_us"`
	FsyncP99US uint64 `json:"fsync_p99_us"`
	// State is down, full or unready if the node has that problem, and AdminState otherwise.
	State string `json:"state"`
	// AdminState is active, draining or decommissioning.
	AdminState string `json:"admin_state"`
}

type replicaRow struct {
	Replica uint64 `json:"replica"`
	Node    string `json:"node"`
	Region  string `json:"region"`
	Zone    string `json:"zone"`
	Role    string `json:"role"`
	Applied uint64 `json:"applied_index"`
	First   uint64 `json:"first_index"`
	Last    uint64 `json:"last_index"`
	// Problem is down or lagging for a voter that does not count towards the quorum, and empty otherwise.
	Problem string `json:"problem"`
}

type shardRow struct {
	ID uint32 `json:"id"`
	// Region is the shard's region. The meta shard also has replicas in other regions.
	Region   string       `json:"region"`
	Leader   string       `json:"leader"`
	Term     uint64       `json:"term"`
	Commit   uint64       `json:"commit_index"`
	Holds    uint64       `json:"holds"`
	Waits    uint64       `json:"waits"`
	Sessions uint64       `json:"sessions"`
	Replicas []replicaRow `json:"replicas"`
	// State is healthy, lagging, under_replicated, no_quorum or no_leader.
	State string `json:"state"`
}

// roleUnreachable is the role shown for a replica whose node does not respond.
const roleUnreachable = "UNREACHABLE"

// statusRows converts a cluster status to output rows, in placement map order.
func statusRows(st *placementv1.ClusterStatusResponse) (nodes []nodeRow, shards []shardRow) {
	nodes, shards = []nodeRow{}, []shardRow{} // an empty list in JSON, not null
	nodesByID := map[uint64]*placementv1.Node{}
	statuses := map[uint64]*placementv1.NodeStatus{}
	for _, s := range st.Nodes {
		statuses[s.Node] = s
	}
	for _, n := range st.Map.Nodes {
		nodesByID[n.Id] = n
		s := statuses[n.Id]
		r := nodeRow{
			ID: n.Id, Name: n.Name, Region: n.Region, Zone: n.Zone, Address: n.Address,
			GatewayAddress: n.GatewayAddress, HTTPAddress: n.HttpAddress, Reachable: s.GetReachable(),
			Error: s.GetError(), Version: s.GetVersion(), PID: s.GetPid(), UptimeMS: s.GetUptimeMs(),
			Replicas: len(s.GetReplicas()), DiskBytes: s.GetDiskBytes(), LowOnSpace: s.GetLowOnSpace(),
			NotReady: s.GetNotReady(), FsyncP50US: s.GetFsyncP50Us(), FsyncP99US: s.GetFsyncP99Us(),
			AdminState: stateName(n.State),
		}
		switch {
		case !r.Reachable:
			r.State = "down"
		case r.LowOnSpace:
			r.State = "full"
		case r.NotReady != "":
			r.State = "unready"
		default:
			r.State = r.AdminState
		}
		for _, x := range st.Shards {
			if x.LeaderNode == n.Id {
				r.Leaders++
			}
		}
		nodes = append(nodes, r)
	}
	for i, m := range st.Map.Shards {
		h := st.Shards[i]
		row := shardRow{ID: m.Id, Region: m.Region, Replicas: []replicaRow{}, State: enumName(h.State, "SHARD_STATE_")}
		for _, rep := range m.Replicas {
			on := nodesByID[rep.Node]
			r := replicaRow{
				Replica: rep.Id, Node: on.GetName(), Region: on.GetRegion(), Zone: on.GetZone(), Role: roleUnreachable,
			}
			if slices.Contains(h.DownNodes, rep.Node) {
				r.Problem = "down"
			} else if slices.Contains(h.LaggingNodes, rep.Node) {
				r.Problem = "lagging"
			}
			for _, x := range statuses[rep.Node].GetReplicas() {
				if x.Shard != m.Id {
					continue
				}
				r.Role, r.Applied, r.First, r.Last = x.Role, x.AppliedIndex, x.FirstIndex, x.LastIndex
				if rep.Node == h.LeaderNode {
					row.Leader, row.Term, row.Commit = on.GetName(), x.Term, x.CommitIndex
					row.Holds, row.Waits, row.Sessions = x.Holds, x.Waits, x.Registrations
				}
			}
			row.Replicas = append(row.Replicas, r)
		}
		shards = append(shards, row)
	}
	return nodes, shards
}

// regions returns the regions of the shard's replicas. Only the meta shard spans several.
func (s shardRow) regions() []string {
	all := []string{s.Region}
	for _, r := range s.Replicas {
		if r.Region != "" && !slices.Contains(all, r.Region) {
			all = append(all, r.Region)
		}
	}
	return all
}
