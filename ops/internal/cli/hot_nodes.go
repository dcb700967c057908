package cli

import (
	"cmp"
	"fmt"
	"slices"

	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
	"github.com/spf13/cobra"
)

// hotNode is the JSON output for a node's load as leader and follower. Acquires and waits count only the
// shards that it leads.
type hotNode struct {
	ID      uint64   `json:"id"`
	Name    string   `json:"name"`
	Leaders int      `json:"leaders"`
	Recent  ratesRow `json:"recent"`
	Minute  ratesRow `json:"minute"`
	// Reporting is true if the node's last load report is less than 5 s old.
	Reporting bool   `json:"reporting"`
	Hint      string `json:"hint"`
}

// nodeHint suggests a remedy for a node that is not reporting or is loaded well above the mean.
func nodeHint(n *placementv1.NodeLoad, mean float64, wait string) string {
	switch c := n.Minute.GetCommands(); {
	case !n.Reporting:
		return "no recent load report; see 'mortise node ls'"
	case c >= minHintRate && c > mean*overloadRatio:
		return wait + "; see 'mortise shard balance plan'"
	}
	return ""
}

// hotNodeList is the JSON output of hot nodes.
type hotNodeList struct {
	Nodes []hotNode `json:"nodes"`
}

func newHotNodes(a *app) *cobra.Command {
	c := &cobra.Command{
		Use:   "nodes",
		Short: "List nodes by load",
		Long: example("mortise hot nodes --watch") +
			`Lists nodes by commands per second over the last minute, busiest first. COMMANDS/S
includes follower replicas. LEADERS is the number of shards that the node leads;
ACQUIRES/S and WAITS/S count only those shards. Busy nodes more than 15% above the
mean get a hint.
` + exitCodesHelp(69),
		Args: exactArgs(0, "no arguments"),
	}
	a.outputFlags(c)
	c.RunE = func(cmd *cobra.Command, _ []string) error {
		r, m, err := a.loads(cmd.Context(), "hot nodes", 1, a.placementMap)
		if err != nil {
			return err
		}
		leads, sum, reporting := map[uint64]int{}, 0.0, 0
		for _, s := range r.Shards {
			leads[s.LeaderNode]++
		}
		for _, n := range r.Nodes {
			if n.Reporting {
				sum, reporting = sum+n.Minute.GetCommands(), reporting+1
			}
		}
		slices.SortStableFunc(r.Nodes, func(a, b *placementv1.NodeLoad) int {
			return cmp.Compare(b.Minute.GetCommands(), a.Minute.GetCommands())
		})
		rows := []hotNode{}
		var table [][]string
		for _, n := range r.Nodes {
			h := hotNode{
				n.Node, nodeName(m, n.Node), leads[n.Node], ratesOf(n.Recent), ratesOf(n.Minute), n.Reporting,
				nodeHint(n, sum/float64(max(1, reporting)), balancerHint(m)),
			}
			rows = append(rows, h)
			table = append(table, slices.Concat([]string{h.Name, fmt.Sprint(h.Leaders)}, h.Minute.cells(),
				[]string{orDash(h.Hint)}))
		}
		return a.print(hotNodeList{Nodes: rows}, "NODE LEADERS COMMANDS/S ACQUIRES/S WAITS/S BYTES/S HINT", table)
	}
	return a.watchable(c)
}
