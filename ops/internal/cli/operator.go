package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"

	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
	"github.com/spf13/cobra"
)

func newOperator(a *app) *cobra.Command {
	return group("operator", "List and cancel running replica moves and migrations", "admin", `
		mortise operator ls --watch
		mortise operator cancel 17 --reason mistake`,
		newOperatorLs(a), newOperatorCancel(a))
}

// operatorRow is the JSON output for an operator.
type operatorRow struct {
	ID    uint64 `json:"id"`
	Shard uint32 `json:"shard"`
	// From and To name the nodes that lose and gain a replica.
	From []string `json:"from"`
	To   []string `json:"to"`
	// Actor is the requesting user, or empty for an automatic operator.
	Actor           string `json:"actor"`
	Reason          string `json:"reason"`
	StartedAt       string `json:"started_at"`
	Step            string `json:"step"`
	CaughtUpPercent uint32 `json:"caught_up_percent"`
	LagEntries      uint64 `json:"lag_entries"`
	// CancelReason is empty unless the operator is being cancelled.
	CancelReason string `json:"cancel_reason"`
}

func (p placementState) operators() []operatorRow {
	rows := []operatorRow{}
	for _, o := range p.PlacementStatusResponse.Operators {
		rows = append(rows, operatorRow{
			ID: o.Operator.Id, Shard: o.Operator.Shard, From: nodeNamesOf(p.Map, o.FromNodes),
			To: nodeNamesOf(p.Map, o.ToNodes), Actor: o.Operator.Actor, Reason: o.Operator.Reason,
			StartedAt: formatTime(o.Operator.StartedUnixMs), Step: o.Step, CaughtUpPercent: o.CaughtUpPercent,
			LagEntries: o.LagEntries, CancelReason: o.Operator.CancelReason,
		})
	}
	return rows
}

const operatorHeader = "ID SHARD FROM TO ACTOR PROGRESS STEP REASON"

// operatorTable merges operators and migrations into one table, ordered by ID.
func operatorTable(operators []operatorRow, migrations []migrationRow) (table [][]string) {
	for _, o := range operators {
		for len(migrations) > 0 && migrations[0].ID < o.ID {
			table, migrations = append(table, migrations[0].cells()), migrations[1:]
		}
		done := "-"
		if len(o.To) > 0 {
			done = fmt.Sprintf("%d%%", o.CaughtUpPercent)
		}
		table = append(table, changeCells(o.ID, o.Shard, formatList(o.From), formatList(o.To), o.Actor, done, o.Step,
			o.Reason, o.CancelReason))
	}
	for _, h := range migrations {
		table = append(table, h.cells())
	}
	return table
}

func changeCells(id uint64, shard uint32, from, to, by, done, step, cause, cancel string) []string {
	if cancel != "" {
		cause = "cancelling: " + cancel
	}
	return []string{fmt.Sprint(id), fmt.Sprint(shard), from, to, cmp.Or(by, "balancer"), done, step, orDash(cause)}
}

// change is an operator or a migration in progress.
type change struct {
	id    uint64
	shard uint32
	actor string
	step  string
}

func (p placementState) inProgress() (all []change) {
	for _, o := range p.PlacementStatusResponse.Operators {
		all = append(all, change{o.Operator.Id, o.Operator.Shard, o.Operator.Actor, o.Step})
	}
	for _, h := range p.PlacementStatusResponse.Migrations {
		all = append(all, change{h.Migration.Id, h.Migration.FromShard, h.Migration.Actor, h.Step})
	}
	return all
}

// waitForChanges waits until no running change satisfies match, and returns the final placement state.
func (a *app) waitForChanges(
	ctx context.Context, w *waitOptions, op string, match func(change) bool,
) (placementState, error) {
	return a.waitFor(ctx, w, op, func(p placementState) (bool, string) {
		var left []string
		for _, c := range p.inProgress() {
			if match(c) {
				left = append(left, fmt.Sprintf("shard %d: %s", c.shard, c.step))
			}
		}
		if len(left) > 3 {
			left = append(left[:3], fmt.Sprintf("and %d more", len(left)-3))
		}
		return len(left) == 0, strings.Join(left, "; ")
	})
}

// lastEvent returns the text of the operator's most recent event, or "".
func (p placementState) lastEvent(operator uint64) (text string) {
	for _, e := range p.Events {
		if e.Operator == operator {
			text = e.Text
		}
	}
	return text
}

// operatorList is the JSON output of operator ls.
type operatorList struct {
	Operators  []operatorRow  `json:"operators"`
	Migrations []migrationRow `json:"migrations"`
}

func newOperatorLs(a *app) *cobra.Command {
	c := &cobra.Command{
		Use:   "ls",
		Short: "List running operators",
		Long: example("mortise operator ls --watch") +
			`Lists running operators. An operator adds, removes or moves replicas of one shard,
or migrates locks to another shard. PROGRESS is the share of the Raft log that new
replicas have received, or the share of locks migrated. Leadership transfers take
milliseconds and are not listed.
` + exitCodesHelp(69),
		Aliases: []string{"list"},
		Args:    exactArgs(0, "no arguments"),
	}
	a.outputFlags(c)
	c.RunE = func(cmd *cobra.Command, _ []string) error {
		p, err := a.placement(cmd.Context(), "operator ls")
		if err != nil {
			return err
		}
		operators, migrations := p.operators(), p.migrations()
		return a.print(operatorList{Operators: operators, Migrations: migrations}, operatorHeader,
			operatorTable(operators, migrations))
	}
	return a.watchable(c)
}

func newOperatorCancel(a *app) *cobra.Command {
	var yes bool
	var reason string
	var w waitOptions
	c := &cobra.Command{
		Use:   "cancel ID --reason TEXT",
		Short: "Cancel a running operator",
		Long: example("mortise operator cancel 17 --reason mistake") +
			`Cancels an operator and removes the replicas that it was adding. An operator that
has already changed the shard's voters runs to completion. A cancelled migration is
not rolled back: locks that have moved stay on the destination.

With --wait, reports the operator's outcome. The balancer may schedule the same
change again; 'mortise shard balance pause' prevents that.
` + exitCodesHelp(66, 69),
		Args: exactArgs(1, "one operator ID"),
	}
	a.requestFlags(c)
	c.Flags().StringVar(&reason, "reason", "", "reason, recorded in the balancer's history (required)")
	c.Flags().BoolVar(&yes, "yes", false, yesUsage)
	w.add(c, "the operator has finished")
	c.RunE = func(cmd *cobra.Command, args []string) error {
		id, err := strconv.ParseUint(args[0], 10, 64)
		if err != nil {
			return usagef("mortise operator ls", "the operator must be a number, got %q", args[0])
		}
		if reason == "" {
			return usagef("mortise operator cancel "+args[0]+" --reason TEXT", "--reason is required")
		}
		op := "operator cancel " + args[0]
		p, err := a.placement(cmd.Context(), op)
		if err != nil {
			return err
		}
		plan := ""
		for _, o := range p.operators() {
			if o.ID == id {
				plan = fmt.Sprintf("this will cancel operator %d on shard %d, from %s to %s%s",
					id, o.Shard, formatList(o.From), formatList(o.To), parenthesize(o.Reason))
			}
		}
		for _, h := range p.migrations() {
			if h.ID == id {
				plan = fmt.Sprintf("this will cancel operator %d, a migration from shard %d to shard %d%s; locks "+
					"already migrated will not move back", id, h.FromShard, h.ToShard, parenthesize(h.Reason))
			}
		}
		if plan == "" {
			text := "operator " + args[0] + " is not running"
			if last := p.lastEvent(id); last != "" {
				text += "; last event: " + last
			}
			return &Error{Kind: NotFound, Err: errors.New(text), Next: "mortise operator ls"}
		}
		if err := a.confirm(cmd, yes, plan); err != nil {
			return err
		}
		if _, err := callPlacement(cmd.Context(), a, op,
			&placementv1.CancelOperatorRequest{Operator: id, Reason: withUser(reason)},
			placementv1.PlacementServiceClient.CancelOperator); err != nil {
			return withHint(err, "mortise operator ls")
		}
		if !w.enabled() {
			a.logf("requested cancellation of operator %d", id)
			return nil
		}
		if p, err = a.waitForChanges(cmd.Context(), &w, op, func(c change) bool { return c.id == id }); err != nil {
			return err
		}
		a.logf("operator %d finished: %s", id, orDash(p.lastEvent(id)))
		return nil
	}
	return c
}
