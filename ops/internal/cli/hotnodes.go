package cli

import (
	"cmp"
	"fmt"
	"slices"

	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
	"github.com/spf13/cobra"
)

// hotNode is the documented JSON of what a node has to do, as a leader and as a
// follower; acquires and waits are those of the shards that it leads.
type hotNode struct {
	ID     uint64   `json:"id"`
	Name   string   `json:"name"`
	Leads  int      `json:"leads"`
	Now    ratesRow `json:"now"`
	Minute ratesRow `json:"minute"`
	// Its last report is younger than 5 s.
	Reporting bool   `json:"reporting"`
	Hint      string `json:"hint"`
}

// nodeHint compares a node with the mean of those that report.
func nodeHint(n *placementv1.NodeLoad, mean float64, wait string) string {
	switch c := n.Minute.GetCommands(); {
	case !n.Reporting:
		return "it is silent; mortise node ls says more"
	case c >= warm && c > mean*uneven:
		return wait + "; mortise shard balance plan shows what is due"
	}
	return ""
}

func newHotNodes(a *app) *cobra.Command {
	c := &cobra.Command{
		Use:   "nodes",
		Short: "List what each node has to do",
		Long: example("mortise hot nodes --watch") + `Lists nodes by commands per second over the last minute, as leaders and as followers,
the busiest first. LEADS is the shards that a node leads; ACQUIRES/S and WAITS/S are
those of these shards. The balancer evens out what differs by more than a sixth.
` + exits(69),
		Args: exactArgs(0, "no argument"),
	}
	a.reading(c)
	c.RunE = func(cmd *cobra.Command, _ []string) error {
		r, m, err := a.loads(cmd.Context(), "hot nodes", 1)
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
			h := hotNode{n.Node, nameOf(m, n.Node), leads[n.Node], ratesOf(n.Recent), ratesOf(n.Minute), n.Reporting, nodeHint(n, sum/float64(max(1, reporting)), patience(m))}
			rows = append(rows, h)
			table = append(table, slices.Concat([]string{h.Name, fmt.Sprint(h.Leads)}, h.Minute.cells(), []string{orDash(h.Hint)}))
		}
		return a.print(map[string]any{"nodes": rows}, "NODE LEADS COMMANDS/S ACQUIRES/S WAITS/S BYTES/S HINT", table)
	}
	return a.watchable(c)
}
