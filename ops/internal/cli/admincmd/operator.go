package admincmd

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/ops/internal/cli"
	"github.com/mortise-lock/mortise/proto/textfile"
	"github.com/spf13/cobra"
)

func newOperator(a app) *cobra.Command {
	return cli.Group("operator", "List and cancel running replica moves and migrations", "admin", `
		mortise operator ls --watch
		mortise operator cancel 17 --reason mistake`,
		newOperatorLs(a), newOperatorCancel(a))
}

// change is an operator or a migration in progress.
type change struct {
	id                          uint64
	shard                       uint32
	isMigration                 bool
	from, to, progress, step    string
	actor, reason, cancelReason string
}

// inProgress returns the operators and migrations, ordered by ID.
func (p placementState) inProgress() (all []change) {
	for _, s := range p.PlacementStatusResponse.Operators {
		o, progress := s.Operator, ""
		if len(s.ToNodes) > 0 {
			progress = fmt.Sprintf("%d%%", s.CaughtUpPercent)
		}
		from, to := cli.List(nodeNamesOf(p.Map, s.FromNodes)), cli.List(nodeNamesOf(p.Map, s.ToNodes))
		all = append(all, change{o.Id, o.Shard, false, from, to, progress, s.Step, o.Actor, o.Reason, o.CancelReason})
	}
	for _, s := range p.PlacementStatusResponse.Migrations {
		h, progress := s.Migration, ""
		if s.NamesFound > 0 {
			progress = fmt.Sprintf("%d%%", 100*min(s.NamesMoved, s.NamesFound)/s.NamesFound)
		}
		from, to := fmt.Sprint("shard ", h.FromShard), fmt.Sprint("shard ", h.ToShard)
		all = append(all, change{h.Id, h.FromShard, true, from, to, progress, s.Step, h.Actor, h.Reason,
			h.CancelReason})
	}
	slices.SortFunc(all, func(a, b change) int { return cmp.Compare(a.id, b.id) })
	return all
}

func (p placementState) operatorTable() *cli.Table {
	t := cli.NewTable("ID SHARD FROM TO ACTOR PROGRESS STEP REASON")
	for _, c := range p.inProgress() {
		if c.cancelReason != "" {
			c.reason = "cancelling: " + c.cancelReason
		}
		t.Add(c.id, c.shard, c.from, c.to, cmp.Or(c.actor, "balancer"), c.progress, c.step, c.reason)
	}
	return t
}

// waitForChanges waits until no running change satisfies match, and returns the final placement state.
func (a app) waitForChanges(ctx context.Context, match func(change) bool) (placementState, error) {
	return a.waitFor(ctx, func(p placementState) string {
		var left []string
		for _, c := range p.inProgress() {
			if match(c) {
				left = append(left, fmt.Sprintf("shard %d: %s", c.shard, c.step))
			}
		}
		if len(left) > 3 {
			left = append(left[:3], fmt.Sprintf("and %d more", len(left)-3))
		}
		return strings.Join(left, "; ")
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

func newOperatorLs(a app) *cobra.Command {
	c := &cobra.Command{
		Use:   "ls",
		Short: "List running operators",
		Long: cli.Example("mortise operator ls --watch") +
			`Lists running operators. An operator adds, removes or moves replicas of one shard,
or migrates locks to another shard. PROGRESS is the share of the Raft log that new
replicas have received, or the share of locks migrated. Leadership transfers take
milliseconds and are not listed.
` + cli.ExitCodes(69),
	}
	return a.Listing(c, func(ctx context.Context, _ []string) error {
		p, err := a.placement(ctx)
		if err != nil {
			return err
		}
		r := p.PlacementStatusResponse
		return a.Print(cli.Object{"operators": r.Operators, "migrations": r.Migrations}, p.operatorTable())
	})
}

func newOperatorCancel(a app) *cobra.Command {
	c := &cobra.Command{
		Use:   "cancel ID --reason TEXT",
		Short: "Cancel a running operator",
		Long: cli.Example("mortise operator cancel 17 --reason mistake") +
			`Cancels an operator and removes the replicas that it was adding. An operator that
has already changed the shard's voters runs to completion. A cancelled migration is
not rolled back: locks that have moved stay on the destination.

With --wait, reports the operator's outcome. The balancer may schedule the same
change again; 'mortise shard balance pause' prevents that.
` + cli.ExitCodes(66, 69),
		Args: cli.ExactArgs(1, "one operator ID"),
	}
	flags := cli.ChangeFlags{Reason: cli.InHistory, Wait: "the operator has finished", NoResult: true}
	return cli.Require(a.Change(c, flags, a.cancelOperator), "reason")
}

func (a app) cancelOperator(ctx context.Context, args []string) error {
	const list = "mortise operator ls"
	id, err := textfile.Uint(args[0], 64)
	if err != nil {
		return cli.Usagef(list, "the operator must be a number, got %q", args[0])
	}
	p, err := a.placement(ctx)
	if err != nil {
		return err
	}
	running, match := p.inProgress(), func(c change) bool { return c.id == id }
	switch i := slices.IndexFunc(running, match); {
	case i < 0 && p.lastEvent(id) != "":
		err = cli.Errorf(cli.NotFound, list, "operator %d is not running; last event: %s", id, p.lastEvent(id))
	case i < 0:
		err = cli.Errorf(cli.NotFound, list, "operator %d is not running", id)
	case running[i].isMigration:
		err = a.Confirm("this will cancel operator %d, a migration from %s to %s%s; locks already migrated will not "+
			"move back", id, running[i].from, running[i].to, cli.Parenthesize(running[i].reason))
	default:
		err = a.Confirm("this will cancel operator %d on shard %d, from %s to %s%s",
			id, running[i].shard, running[i].from, running[i].to, cli.Parenthesize(running[i].reason))
	}
	if err != nil {
		return err
	}
	if _, err := a.Driver.CancelOperator(ctx, &placementv1.CancelOperatorRequest{Operator: id}); err != nil {
		return cli.WithHint(err, list)
	}
	if !a.Waits() {
		a.Logf("requested cancellation of operator %d", id)
	} else if p, err = a.waitForChanges(ctx, match); err == nil {
		a.Logf("operator %d finished: %s", id, cli.OrDash(p.lastEvent(id)))
	}
	return err
}
