package admincmd

import (
	"context"
	"fmt"
	"slices"

	"github.com/mortise-lock/mortise/internal/observe/health"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/ops/internal/cli"
	"github.com/spf13/cobra"
)

// nodeColumns is the help for nodeTable.
const nodeColumns = `  STATE       up, draining, decommissioning, stopping, down, full (disk) or unready
  LEADERS     shards that the node leads / replicas that it hosts
  COMMANDS/S  the last minute's load as leader and follower; ACQUIRES/S as leader
  CPU         100% is one core
  NOTE        whether a drained node can stop without interrupting any shard
`

func newNodeLs(a app) *cobra.Command {
	c := &cobra.Command{
		Use:   "ls",
		Short: "List nodes",
		Long: cli.Example("mortise node ls -o json") +
			`Lists the nodes as 'mortise cluster status' does, but succeeds whatever the cluster's
health. Loads need a leader of the meta shard.

` + nodeColumns + cli.ExitCodes(66, 69),
	}
	only := a.regionFlag(c, "show only this region")
	return a.Listing(c, func(ctx context.Context, _ []string) error {
		st, err := a.ClusterStatus(ctx)
		if err == nil {
			err = only.check(st.Map)
		}
		if err != nil {
			return err
		}
		driver, loads := a.driverView(ctx, st)
		nodes := statusNodeRows(st, placementState{driver, st.Map}, loads, only)
		return a.Print(cli.Object{"nodes": nodes}, nodeTable(nodes), periodOfRates(nodes))
	})
}

// statusNodeRow adds the placement driver's view to a node. Those fields are null while the meta shard has no leader.
type statusNodeRow struct {
	nodeRow
	// Load is the mean of the last minute. Acquires and waits count only the shards that the node leads.
	Load      *placementv1.Rates
	Placement *placementv1.NodePlacement
}

// note explains the state of a node that an admin has taken out of service.
func (n statusNodeRow) note() string {
	switch {
	case n.AdminState == "":
		return ""
	case n.State == health.Down:
		return n.AdminState
	case n.Placement.GetSafeToStop():
		return "safe to stop"
	}
	return "not safe to stop" + cli.Parenthesize(n.Placement.GetUnsafeReason())
}

func statusNodeRows(
	st *placementv1.ClusterStatusResponse, p placementState, loads *placementv1.LoadsResponse, only *regionFilter,
) (rows []statusNodeRow) {
	p.judgeLinks(st)
	rates := map[uint64]*placementv1.Rates{}
	for _, l := range loads.GetNodes() {
		rates[l.Node] = l.Minute
	}
	for _, row := range nodeRows(st) {
		if !only.excludes(row.Region) {
			rows = append(rows, statusNodeRow{row, rates[row.Id], p.node(row.Id)})
		}
	}
	return rows
}

// periodOfRates returns the note below nodeTable, or "" if the table has no rates.
func periodOfRates(nodes []statusNodeRow) string {
	if slices.ContainsFunc(nodes, func(n statusNodeRow) bool { return n.Reachable && n.Load != nil }) {
		return ratePeriod
	}
	return ""
}

func nodeTable(nodes []statusNodeRow) *cli.Table {
	t := cli.NewTable(
		"NODE STATE REGION ZONE GATEWAY LEADERS COMMANDS/S ACQUIRES/S CPU MEMORY FSYNC-P99 VERSION UPTIME NOTE")
	for _, n := range nodes {
		reported := make([]any, 8)
		if n.Reachable {
			reported = []any{
				fmt.Sprintf("%d/%d", n.Leaders, n.Replicas),
				cli.If(n.Load != nil, n.Load.GetCommands()), cli.If(n.Load != nil, n.Load.GetAcquires()),
				cpu(n.Process), memory(n.Process), cli.Micros(n.FsyncP99Us), n.Version, uptime(n.UptimeMs),
			}
		}
		t.Add(slices.Concat([]any{n.Name, n.State, n.Region, n.Zone, n.GatewayAddress}, reported, []any{n.note()})...)
	}
	return t
}
