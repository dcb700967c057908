package cli

import (
	"fmt"
	"time"

	"github.com/spf13/cobra"
)

// balanceStatusResult is the JSON output of shard balance status.
type balanceStatusResult struct {
	Leader         string             `json:"leader"`
	LeaderUptimeMS uint64             `json:"leader_uptime_ms"`
	MapGeneration  uint64             `json:"map_generation"`
	Balance        balanceRow         `json:"balance"`
	Nodes          []nodePlacementRow `json:"nodes"`
	Operators      []operatorRow      `json:"operators"`
	Migrations     []migrationRow     `json:"migrations"`
	Transfers      []changeRow        `json:"transfers"`
	Notes          []string           `json:"notes"`
}

func newBalanceStatus(a *app) *cobra.Command {
	c := &cobra.Command{
		Use:   "status",
		Short: "Show balancer settings, node states and running operators",
		Long: example("mortise shard balance status --watch") +
			`Shows the balancer's settings, blocked changes, nodes and running operators.

  STATE         down after 5s without a heartbeat; unknown before the first one
  HEARTBEAT     the node's last report to the meta shard's leader
  SAFE-TO-STOP  whether the node can stop without interrupting any shard
` + exitCodesHelp(69),
		Args: exactArgs(0, "no arguments"),
	}
	a.outputFlags(c)
	c.RunE = func(cmd *cobra.Command, _ []string) error {
		p, err := a.placement(cmd.Context(), "shard balance status")
		if err != nil {
			return err
		}
		nodes := []nodePlacementRow{}
		var table [][]string
		for _, n := range p.PlacementStatusResponse.Nodes {
			r := p.node(n.Node)
			nodes = append(nodes, r)
			heartbeat, stop := "ok", "yes"
			switch {
			case !r.Reported:
				heartbeat = "never"
			case r.Down:
				heartbeat = formatMillis(r.HeartbeatAgeMS/1000*1000) + " ago"
			}
			state := r.State
			switch {
			case r.Down && r.State == "active":
				state, stop = "down", "-"
			case r.Down:
				state, stop = "down,"+r.State, "-"
			case !r.Reported && r.State == "active":
				state, stop = "unknown", "-"
			case r.State == "active": // an active node can receive leaders at any time
				stop = "no: drain it first"
			case !r.SafeToStop:
				stop = "no: " + r.UnsafeReason
			}
			table = append(table, []string{
				r.Name, state, heartbeat, fmt.Sprint(r.Leaders), fmt.Sprint(r.Replicas), stop,
			})
		}
		balance, leader, notes := balanceOf(p.PlacementStatusResponse.Balance), nodeName(p.Map, p.LeaderNode),
			append([]string{}, p.Notes...)
		operators, migrations := p.operators(), p.migrations()
		if a.output == "json" {
			return a.printJSON(balanceStatusResult{
				Leader: leader, LeaderUptimeMS: p.LeaderUptimeMs, MapGeneration: p.MapGeneration,
				Balance: balance, Nodes: nodes, Operators: operators, Migrations: migrations,
				Transfers: p.changes(p.Transfers), Notes: notes,
			}, "  ")
		}
		fmt.Fprintf(a.Out, "%s\nmeta shard leader: %s, map generation %d\n", balance, leader, p.MapGeneration)
		for _, n := range notes {
			fmt.Fprintln(a.Out, "note: "+n)
		}
		fmt.Fprintln(a.Out)
		if err := a.print(nil, "NODE STATE HEARTBEAT LEADERS REPLICAS SAFE-TO-STOP", table); err != nil ||
			len(operators)+len(migrations) == 0 {
			return err
		}
		fmt.Fprintln(a.Out)
		return a.print(nil, operatorHeader, operatorTable(operators, migrations))
	}
	return a.watchable(c)
}

// eventRow is the JSON output for a placement event.
type eventRow struct {
	At string `json:"at"`
	// Shard is -1 if the event concerns no shard.
	Shard int64 `json:"shard"`
	// Operator is 0 if the event concerns no operator.
	Operator uint64 `json:"operator"`
	Text     string `json:"text"`
}

// historyResult is the JSON output of shard balance history.
type historyResult struct {
	Events         []eventRow `json:"events"`
	Leader         string     `json:"leader"`
	LeaderUptimeMS uint64     `json:"leader_uptime_ms"`
}

func newBalanceHistory(a *app) *cobra.Command {
	var limit int
	c := &cobra.Command{
		Use:   "history",
		Short: "Show recent placement events",
		Long: example("mortise shard balance history --limit 200") +
			`Shows recent automatic and manual placement changes, oldest first. The meta shard's
leader keeps the last 200 events in memory. Events from earlier leaders are only in
those nodes' logs.
` + exitCodesHelp(69),
		Args: exactArgs(0, "no arguments"),
	}
	a.outputFlags(c)
	c.Flags().IntVar(&limit, "limit", 20, "maximum number of events to show")
	c.RunE = func(cmd *cobra.Command, _ []string) error {
		if limit < 1 {
			return usagef("mortise shard balance history --limit 20", "--limit must be at least 1, got %d", limit)
		}
		p, err := a.placement(cmd.Context(), "shard balance history")
		if err != nil {
			return err
		}
		rows := []eventRow{}
		var table [][]string
		for _, e := range p.Events[max(0, len(p.Events)-limit):] {
			r, shard, operator := eventRow{formatTime(e.UnixMs), -1, e.Operator, e.Text}, "-", "-"
			if e.Shard != nil {
				r.Shard, shard = int64(*e.Shard), fmt.Sprint(*e.Shard)
			}
			if e.Operator != 0 {
				operator = fmt.Sprint(e.Operator)
			}
			rows = append(rows, r)
			table = append(table, []string{
				time.UnixMilli(int64(e.UnixMs)).Format(time.DateTime), shard, operator, e.Text,
			})
		}
		return a.print(historyResult{
			Events: rows, Leader: nodeName(p.Map, p.LeaderNode), LeaderUptimeMS: p.LeaderUptimeMs,
		}, "TIME SHARD OPERATOR EVENT", table)
	}
	return a.watchable(c)
}
