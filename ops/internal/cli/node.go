package cli

import (
	"fmt"
	"slices"
	"time"

	"github.com/spf13/cobra"
)

func newNode(a *app) *cobra.Command {
	return group("node", "List, drain and decommission nodes", "admin", `
		mortise node ls
		mortise node drain n2 --wait                 # before maintenance
		mortise node decommission n2 --wait          # before permanent removal`,
		newNodeLs(a), newNodeShow(a),
		newNodeDrain(a), newNodeUndrain(a), newNodeDecommission(a), newNodeReplace(a))
}

// nodeList is the JSON output of node ls.
type nodeList struct {
	Nodes []nodeRow `json:"nodes"`
}

func newNodeLs(a *app) *cobra.Command {
	c := &cobra.Command{
		Use:   "ls",
		Short: "List nodes",
		Long: example("mortise node ls -o json") +
			`Lists the nodes in the placement map with the status that each reports.

  STATE    up, draining, decommissioning, down, full (low disk space) or unready
  LEADERS  shards that the node leads / replicas that it hosts
` + exitCodesHelp(69),
		Aliases: []string{"list"},
		Args:    exactArgs(0, "no arguments"),
	}
	a.outputFlags(c)
	only := a.regionFlag(c)
	c.RunE = func(cmd *cobra.Command, _ []string) error {
		st, err := a.clusterStatus(cmd.Context(), "node ls")
		if err == nil {
			err = only.check(st.Map)
		}
		if err != nil {
			return err
		}
		nodes, _ := statusRows(st)
		nodes = slices.DeleteFunc(nodes, func(n nodeRow) bool { return only.excludes(n.Region) })
		var table [][]string
		for _, n := range nodes {
			live := []string{"-", "-", "-", "-", "-"}
			if n.Reachable {
				live = []string{fmt.Sprint(n.PID), fmt.Sprintf("%d/%d", n.Leaders, n.Replicas),
					(time.Duration(n.FsyncP99US) * time.Microsecond).String(), orDash(n.Version),
					formatUptime(n.UptimeMS)}
			}
			table = append(table, append([]string{fmt.Sprint(n.ID), n.Name, n.Region, orDash(n.Zone), n.liveState(),
				n.Address, orDash(n.GatewayAddress), orDash(n.HTTPAddress)}, live...))
		}
		return a.print(nodeList{Nodes: nodes},
			"ID NAME REGION ZONE STATE ADDRESS GATEWAY HTTP PID LEADERS FSYNC-P99 VERSION UPTIME", table)
	}
	return a.watchable(c)
}
