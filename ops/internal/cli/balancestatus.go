package cli

import (
	"fmt"

	"github.com/spf13/cobra"
)

func newBalanceStatus(a *app) *cobra.Command {
	c := &cobra.Command{
		Use:   "status",
		Short: "Say what the cluster changes, what keeps it from more, and which nodes can be stopped",
		Long: example("mortise shard balance status --watch") + `Shows the settings, what is due and can't be done now, each node with how far it is
from being free to go, and the changes of shards in progress. HEARD is the time since
a node's last report to the node that decides, which leads the meta shard. STOP tells of nodes that drain or leave whether anybody would notice if they
stopped now. STATE is down after 5 s without a report, and unknown before the first.
` + exits(69),
		Args: exactArgs(0, "no argument"),
	}
	a.reading(c)
	c.RunE = func(cmd *cobra.Command, _ []string) error {
		p, err := a.placement(cmd.Context(), "shard balance status")
		if err != nil {
			return err
		}
		nodes := []placedNode{}
		var table [][]string
		for _, n := range p.PlacementStatusResponse.Nodes {
			r := p.node(n.Node)
			nodes = append(nodes, r)
			heard, stop := "now", "yes"
			switch {
			case !r.Reported:
				heard = "never"
			case r.Down:
				heard = ms(r.SilentMS/1000*1000) + " ago"
			}
			state := r.State
			switch {
			case r.Down && r.State == "active":
				state, stop = "down", "-"
			case r.Down:
				state, stop = "down,"+r.State, "-"
			case !r.Reported && r.State == "active":
				state, stop = "unknown", "-"
			case r.State == "active": // shards may come to it at any time
				stop = "drain it first"
			case !r.SafeToStop:
				stop = "no: " + r.UnsafeReason
			}
			table = append(table, []string{r.Name, state, heard, fmt.Sprint(r.Leaders), fmt.Sprint(r.Replicas), stop})
		}
		balance, decides, notes := balanceOf(p.PlacementStatusResponse.Balance), nameOf(p.Map, p.LeaderNode), append([]string{}, p.Notes...)
		operators, migrations := p.operators(), p.migrations()
		if a.output == "json" {
			return a.printJSON(map[string]any{"decides": decides, "deciding_ms": p.LeaderUptimeMs, "map_generation": p.MapGeneration, "balance": balance,
				"nodes": nodes, "operators": operators, "migrations": migrations, "transfers": p.changes(p.Transfers), "notes": notes}, "  ")
		}
		fmt.Fprintf(a.Out, "%s\n%s decides; map generation %d\n", balance, decides, p.MapGeneration)
		for _, n := range notes {
			fmt.Fprintln(a.Out, "note: "+n)
		}
		fmt.Fprintln(a.Out)
		if err := a.print(nil, "NODE STATE HEARD LEADS REPLICAS STOP", table); err != nil || len(operators)+len(migrations) == 0 {
			return err
		}
		fmt.Fprintln(a.Out)
		return a.print(nil, operatorHeader, operatorTable(operators, migrations))
	}
	return a.watchable(c)
}
