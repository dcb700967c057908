package cli

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"time"

	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
	"github.com/spf13/cobra"
)

func newOperator(a *app) *cobra.Command {
	return group("operator", "Look at changes of shards in progress, and cancel them", "look", `
		mortise operator ls --watch
		mortise operator cancel 17 --reason mistake`,
		newOperatorLs(a), newOperatorCancel(a))
}

// operatorRow is the documented JSON of an operator.
type operatorRow struct {
	ID    uint64 `json:"id"`
	Shard uint32 `json:"shard"`
	// Names of nodes that lose and that get a replica.
	From []string `json:"from"`
	To   []string `json:"to"`
	// Who asked for it; empty: the cluster itself.
	By              string `json:"by"`
	Reason          string `json:"reason"`
	StartedAt       string `json:"started_at"`
	Step            string `json:"step"`
	CaughtUpPercent uint32 `json:"caught_up_percent"`
	LagEntries      uint64 `json:"lag_entries"`
	// Why it is called off; empty: it is not.
	Cancel string `json:"cancel"`
}

func (p placed) operators() []operatorRow {
	rows := []operatorRow{}
	for _, o := range p.PlacementStatusResponse.Operators {
		rows = append(rows, operatorRow{ID: o.Operator.Id, Shard: o.Operator.Shard, From: namesOf(p.Map, o.FromNodes), To: namesOf(p.Map, o.ToNodes),
			By: o.Operator.Actor, Reason: o.Operator.Reason, StartedAt: at(o.Operator.StartedUnixMs), Step: o.Step,
			CaughtUpPercent: o.CaughtUpPercent, LagEntries: o.LagEntries, Cancel: o.Operator.CancelReason})
	}
	return rows
}

const operatorHeader = "ID SHARD FROM TO BY DONE STEP WHY"

// operatorTable lists both kinds in order of id.
func operatorTable(operators []operatorRow, migrations []migrationRow) (table [][]string) {
	for _, o := range operators {
		for len(migrations) > 0 && migrations[0].ID < o.ID {
			table, migrations = append(table, migrations[0].cells()), migrations[1:]
		}
		done := "-"
		if len(o.To) > 0 {
			done = fmt.Sprintf("%d%%", o.CaughtUpPercent)
		}
		table = append(table, changeCells(o.ID, o.Shard, list(o.From), list(o.To), o.By, done, o.Step, o.Reason, o.Cancel))
	}
	for _, h := range migrations {
		table = append(table, h.cells())
	}
	return table
}

func changeCells(id uint64, shard uint32, from, to, by, done, step, why, cancel string) []string {
	if by == "" {
		by = "the cluster"
	}
	if cancel != "" {
		why = "to be called off: " + cancel
	}
	return []string{fmt.Sprint(id), fmt.Sprint(shard), from, to, by, done, step, orDash(why)}
}

func list(names []string) string { return orDash(strings.Join(names, ",")) }

// inBrackets is a reason that may be missing, after a sentence.
func inBrackets(reason string) string {
	if reason == "" {
		return ""
	}
	return " (" + reason + ")"
}

// at is a time of the wall clock as JSON has it.
func at(unixMS uint64) string { return time.UnixMilli(int64(unixMS)).UTC().Format(time.RFC3339Nano) }

// change is an operator or a migration in progress.
type change struct {
	id    uint64
	shard uint32
	by    string
	step  string
}

func (p placed) inProgress() (all []change) {
	for _, o := range p.PlacementStatusResponse.Operators {
		all = append(all, change{o.Operator.Id, o.Operator.Shard, o.Operator.Actor, o.Step})
	}
	for _, h := range p.PlacementStatusResponse.Migrations {
		all = append(all, change{h.Migration.Id, h.Migration.FromShard, h.Migration.Actor, h.Step})
	}
	return all
}

// untilEnded waits until the changes that mine picks are over, and returns what was
// said of each last.
func (a *app) untilEnded(ctx context.Context, w *waiting, doing string, mine func(change) bool) (placed, error) {
	return a.until(ctx, w, doing, func(p placed) (bool, string) {
		var left []string
		for _, c := range p.inProgress() {
			if mine(c) {
				left = append(left, fmt.Sprintf("shard %d: %s", c.shard, c.step))
			}
		}
		if len(left) > 3 {
			left = append(left[:3], fmt.Sprintf("and %d more", len(left)-3))
		}
		return len(left) == 0, strings.Join(left, "; ")
	})
}

// lastWord is what was last told of an operator; empty: nothing that is known.
func (p placed) lastWord(operator uint64) (text string) {
	for _, e := range p.Events {
		if e.Operator == operator {
			text = e.Text
		}
	}
	return text
}

func newOperatorLs(a *app) *cobra.Command {
	c := &cobra.Command{
		Use:   "ls",
		Short: "List changes of shards in progress",
		Long: example("mortise operator ls --watch") + `Lists what is under way: an operator brings replicas of one shard to nodes, takes
them off nodes, or both, or it moves names from the shard to another one. DONE is how
much of the shard's log the replicas that come have, or how many of the names in use
have moved. Leaderships move in milliseconds and are not listed.
` + exits(69),
		Aliases: []string{"list"},
		Args:    exactArgs(0, "no argument"),
	}
	a.reading(c)
	c.RunE = func(cmd *cobra.Command, _ []string) error {
		p, err := a.placement(cmd.Context(), "operator ls")
		if err != nil {
			return err
		}
		operators, migrations := p.operators(), p.migrations()
		return a.print(map[string]any{"operators": operators, "migrations": migrations}, operatorHeader, operatorTable(operators, migrations))
	}
	return a.watchable(c)
}

func newOperatorCancel(a *app) *cobra.Command {
	var yes bool
	var reason string
	var w waiting
	c := &cobra.Command{
		Use:   "cancel ID --reason TEXT",
		Short: "Call a change of a shard off",
		Long: example("mortise operator cancel 17 --reason mistake") + `Asks for the change to be called off: replicas that were on their way are removed.
Once the shard has changed a voter, the change is carried to its end all the same.
Names that have moved to another shard by then stay there, the others where they are.
With --wait it returns when the operator is over, and says how it ended. What the
cluster began it may begin again: mortise shard balance pause keeps it from that.
` + exits(66, 69),
		Args: exactArgs(1, "one id, as operator ls shows it"),
	}
	a.asking(c)
	c.Flags().StringVar(&reason, "reason", "", "required: why, for those who read mortise shard balance history")
	c.Flags().BoolVar(&yes, "yes", false, "do not ask; needed without a terminal")
	w.add(c, "it is over")
	c.RunE = func(cmd *cobra.Command, args []string) error {
		id, err := strconv.ParseUint(args[0], 10, 64)
		if err != nil {
			return usagef("mortise operator ls", "the operator must be a number; %q is not", args[0])
		}
		if reason == "" {
			return usagef("mortise operator cancel "+args[0]+" --reason TEXT", "--reason is required")
		}
		doing := "operator cancel " + args[0]
		p, err := a.placement(cmd.Context(), doing)
		if err != nil {
			return err
		}
		plan := ""
		for _, o := range p.operators() {
			if o.ID == id {
				plan = fmt.Sprintf("this calls off operator %d of shard %d, from %s to %s%s", id, o.Shard, list(o.From), list(o.To), inBrackets(o.Reason))
			}
		}
		for _, h := range p.migrations() {
			if h.ID == id {
				plan = fmt.Sprintf("this calls off operator %d, which moves names from shard %d to shard %d%s; what has moved stays there", id, h.FromShard, h.ToShard, inBrackets(h.Reason))
			}
		}
		if plan == "" {
			text := "no operator " + args[0] + " is in progress"
			if last := p.lastWord(id); last != "" {
				text += "; it ended: " + last
			}
			return &Error{Kind: NotFound, Err: errors.New(text), Next: "mortise operator ls"}
		}
		if err := a.confirm(cmd, yes, plan); err != nil {
			return err
		}
		if _, err := placing(cmd.Context(), a, doing, &placementv1.CancelOperatorRequest{Operator: id, Reason: signed(reason)},
			placementv1.PlacementServiceClient.CancelOperator); err != nil {
			return orNext(err, "mortise operator ls")
		}
		if !w.on() {
			a.sayf("operator %d is to be called off", id)
			return nil
		}
		if p, err = a.untilEnded(cmd.Context(), &w, doing, func(c change) bool { return c.id == id }); err != nil {
			return err
		}
		a.sayf("operator %d is over: %s", id, orDash(p.lastWord(id)))
		return nil
	}
	return c
}
