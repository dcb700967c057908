package cli

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
	"github.com/spf13/cobra"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

func newCluster(a *app) *cobra.Command {
	return group("cluster", "Look at the cluster as a whole", "look", "mortise cluster status", newClusterStatus(a))
}

func newNode(a *app) *cobra.Command {
	return group("node", "Look at nodes, and take them out of service", "look", `
		mortise node ls
		mortise node drain n2 --wait                 # before it is stopped for a while
		mortise node decommission n2 --wait          # before it is stopped for good`,
		newNodeLs(a), newNodeDrain(a), newNodeUndrain(a), newNodeDecommission(a), newNodeReplace(a))
}

func newShard(a *app) *cobra.Command {
	return group("shard", "Look at shards and at where they are, move and divide them", "look", `
		mortise shard ls
		mortise shard transfer-leader 3 --to n2
		mortise shard split 3 --wait
		mortise shard balance status`,
		newShardLs(a), newShardShow(a), newShardMap(a), newShardMove(a), newShardTransfer(a),
		newShardSplit(a), newShardMerge(a), newShardIsolate(a), newShardBalance(a))
}

func (a *app) clusterStatus(ctx context.Context, doing string) (*placementv1.ClusterStatusResponse, error) {
	return call(ctx, a, doing, func(ctx context.Context, cc *grpc.ClientConn) (*placementv1.ClusterStatusResponse, error) {
		st, err := placementv1.NewPlacementServiceClient(cc).ClusterStatus(ctx, &placementv1.ClusterStatusRequest{})
		if err == nil && (st.Health == nil || len(st.Shards) != len(st.Map.GetShards())) {
			return nil, status.Error(codes.FailedPrecondition, "the server reports no health; it is older than this CLI")
		}
		return st, err
	})
}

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
	// Why it is not ready, by its own word; empty if it is.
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
	// The meta shard has replicas in others, too.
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

// unreachable is the role of a replica whose node does not answer.
const unreachable = "UNREACHABLE"

// view is a status as rows.
func view(st *placementv1.ClusterStatusResponse) (nodes []nodeRow, shards []shardRow) {
	nodes, shards = []nodeRow{}, []shardRow{} // an empty list in JSON, not null
	places := map[uint64]*placementv1.Node{}
	said := map[uint64]*placementv1.NodeStatus{}
	for _, s := range st.Nodes {
		said[s.Node] = s
	}
	for _, n := range st.Map.Nodes {
		places[n.Id] = n
		s := said[n.Id]
		r := nodeRow{ID: n.Id, Name: n.Name, Region: n.Region, Zone: n.Zone, Address: n.Address, GatewayAddress: n.GatewayAddress, HTTPAddress: n.HttpAddress,
			Reachable: s.GetReachable(), Error: s.GetError(), Version: s.GetVersion(), PID: s.GetPid(), UptimeMS: s.GetUptimeMs(),
			Replicas: len(s.GetReplicas()), DiskBytes: s.GetDiskBytes(), LowOnSpace: s.GetLowOnSpace(),
			NotReady: s.GetNotReady(), FsyncP50US: s.GetFsyncP50Us(), FsyncP99US: s.GetFsyncP99Us(),
			AdminState: stateName(n.State)}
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
		row := shardRow{ID: m.Id, Region: m.Region, Replicas: []replicaRow{}, State: shardStateName(h.State)}
		for _, rep := range m.Replicas {
			on := places[rep.Node]
			r := replicaRow{Replica: rep.Id, Node: on.GetName(), Region: on.GetRegion(), Zone: on.GetZone(), Role: unreachable}
			if slices.Contains(h.DownNodes, rep.Node) {
				r.Problem = "down"
			} else if slices.Contains(h.LaggingNodes, rep.Node) {
				r.Problem = "lagging"
			}
			for _, x := range said[rep.Node].GetReplicas() {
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

// regions are those of its replicas: one, but for the meta shard.
func (s shardRow) regions() []string {
	all := []string{s.Region}
	for _, r := range s.Replicas {
		if r.Region != "" && !slices.Contains(all, r.Region) {
			all = append(all, r.Region)
		}
	}
	return all
}

func newNodeLs(a *app) *cobra.Command {
	c := &cobra.Command{
		Use:     "ls",
		Short:   "List nodes",
		Long:    example("mortise node ls -o json") + "Lists the nodes of the placement map, each with what it says of itself. LEADS is\nthe replicas that lead, of all that the node has. STATE is up, draining or\ndecommissioning, or what is wrong: down, full or unready.\n" + exits(69),
		Aliases: []string{"list"},
		Args:    exactArgs(0, "no argument"),
	}
	a.reading(c)
	only := a.regionFlag(c)
	c.RunE = func(cmd *cobra.Command, _ []string) error {
		st, err := a.clusterStatus(cmd.Context(), "node ls")
		if err == nil {
			err = only.check(st.Map)
		}
		if err != nil {
			return err
		}
		nodes, _ := view(st)
		nodes = slices.DeleteFunc(nodes, func(n nodeRow) bool { return only.out(n.Region) })
		var table [][]string
		for _, n := range nodes {
			state, pid, leads, fsync := "up", fmt.Sprint(n.PID), fmt.Sprintf("%d/%d", n.Leaders, n.Replicas), (time.Duration(n.FsyncP99US) * time.Microsecond).String()
			if !n.Reachable {
				pid, leads, fsync = "-", "-", "-"
			}
			if n.State != "active" {
				state = n.State
			}
			table = append(table, []string{fmt.Sprint(n.ID), n.Name, n.Region, orDash(n.Zone), state, n.Address, orDash(n.GatewayAddress), orDash(n.HTTPAddress),
				pid, leads, fsync})
		}
		return a.print(map[string]any{"nodes": nodes}, "ID NAME REGION ZONE STATE ADDRESS GATEWAY HTTP PID LEADS FSYNC-P99", table)
	}
	return a.watchable(c)
}

func newShardLs(a *app) *cobra.Command {
	c := &cobra.Command{
		Use:   "ls",
		Short: "List shards",
		Long: example("mortise shard ls -o json") + "Lists the Raft groups with their leaders and replicas. Shard 0 is the meta shard,\nwhich holds the placement map, with replicas in all regions; the others hold the locks\nof one region, each those whose names hash to it. NODES are the nodes with a replica.\nWhile nobody leads a shard, its term and counts are unknown: - in the table, and 0\nin JSON beside an empty leader.\n" +
			"STATE is healthy, lagging, under_replicated, no_quorum or no_leader.\n" + exits(69),
		Aliases: []string{"list"},
		Args:    exactArgs(0, "no argument"),
	}
	a.reading(c)
	only := a.regionFlag(c)
	c.RunE = func(cmd *cobra.Command, _ []string) error {
		st, err := a.clusterStatus(cmd.Context(), "shard ls")
		if err == nil {
			err = only.check(st.Map)
		}
		if err != nil {
			return err
		}
		_, shards := view(st)
		shards = slices.DeleteFunc(shards, func(s shardRow) bool { return only.out(s.regions()...) })
		var table [][]string
		for _, s := range shards {
			var on []string
			for _, r := range s.Replicas {
				on = append(on, r.Node)
			}
			term, holds, waits, sessions := "-", "-", "-", "-" // unknown without a leader
			if s.Leader != "" {
				term, holds, waits, sessions = fmt.Sprint(s.Term), fmt.Sprint(s.Holds), fmt.Sprint(s.Waits), fmt.Sprint(s.Sessions)
			}
			table = append(table, []string{fmt.Sprint(s.ID), list(s.regions()), orDash(s.Leader), term, strings.Join(on, ","),
				holds, waits, sessions, s.State})
		}
		return a.print(map[string]any{"shards": shards}, "ID REGION LEADER TERM NODES HOLDS WAITS SESSIONS STATE", table)
	}
	return a.watchable(c)
}

func newShardTransfer(a *app) *cobra.Command {
	var to string
	var yes, wait bool
	c := &cobra.Command{
		Use:   "transfer-leader SHARD --to NODE",
		Short: "Move a shard's leadership to another node",
		Long:  example("mortise shard transfer-leader 3 --to n2") + "Moves the leadership. Holders and waiters notice nothing but a pause of\nmilliseconds. The node must have a replica of the shard; it is named by name or\nid, as mortise node ls shows them. One that has not caught up gets five seconds\nfor it.\n" + exits(66, 69),
		Args:  exactArgs(1, "one shard id"),
	}
	a.complete(a.asking(c), a.shardIDs)
	a.nodeFlag(c, &to, "to", "required: the node that shall lead")
	c.Flags().BoolVar(&yes, "yes", false, "do not ask; needed without a terminal")
	c.Flags().BoolVar(&wait, "wait", true, "return when the node leads; it always does")
	c.RunE = func(cmd *cobra.Command, args []string) error {
		id, err := strconv.ParseUint(args[0], 10, 32)
		if err != nil {
			return usagef("mortise shard ls", "the shard must be a number; %q is not", args[0])
		}
		if to == "" {
			return usagef("mortise shard transfer-leader "+args[0]+" --to NODE", "--to is required")
		}
		st, err := a.clusterStatus(cmd.Context(), "shard transfer-leader")
		if err != nil {
			return err
		}
		node := uint64(0)
		for _, n := range st.Map.Nodes {
			if n.Name == to || fmt.Sprint(n.Id) == to {
				node = n.Id
			}
		}
		if node == 0 {
			return &Error{Kind: NotFound, Err: fmt.Errorf("--to: there is no node %s", to), Next: "mortise node ls"}
		}
		if err := a.confirm(cmd, yes, fmt.Sprintf("this moves the leadership of shard %d to node %s", id, to)); err != nil {
			return err
		}
		if err := a.transfer(cmd.Context(), &placementv1.TransferLeaderRequest{Shard: uint32(id), ToNode: node}); err != nil {
			return err
		}
		a.sayf("node %s leads shard %d", to, id)
		return nil
	}
	return c
}

// caughtUp is how long a transfer waits for a target that lags, at most: one that
// has just started, or been handed something, is there within that time.
const caughtUp = 5 * time.Second

// transfer asks for a transfer, again while its target is not caught up.
func (a *app) transfer(ctx context.Context, q *placementv1.TransferLeaderRequest) error {
	end := time.Now().Add(min(caughtUp, a.timeout))
	for told := false; ; told = true {
		var answer error
		_, err := call(ctx, a, "shard transfer-leader", func(ctx context.Context, cc *grpc.ClientConn) (r *placementv1.TransferLeaderResponse, _ error) {
			r, answer = placementv1.NewPlacementServiceClient(cc).TransferLeader(ctx, q)
			return r, answer
		})
		if status.Code(answer) != codes.FailedPrecondition {
			return err
		}
		if time.Now().After(end) {
			return &Error{Kind: Failed, Err: fmt.Errorf("%w; try again in a moment, if the node is up", errors.Unwrap(err)), Next: "mortise node ls"}
		}
		if !told {
			a.sayf("the node has not caught up with the shard; trying for %v", min(caughtUp, a.timeout))
		}
		select {
		case <-ctx.Done():
			return err
		case <-time.After(250 * time.Millisecond):
		}
	}
}
