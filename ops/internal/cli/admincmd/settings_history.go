package admincmd

import (
	"context"
	"fmt"
	"slices"
	"strings"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/ops/internal/cli"
	"github.com/mortise-lock/mortise/ops/internal/teamfile"
	"github.com/mortise-lock/mortise/placement"
	"github.com/spf13/cobra"
)

func newSettings(a app) *cobra.Command {
	c := cli.Group("settings", "List and undo changes of the settings", "admin", `
		mortise settings history
		mortise settings history 3f9a01c2/41         # the differences of one change
		mortise settings rollback 3f9a01c2/40 --team payouts`,
		newSettingsHistory(a), newSettingsRollback(a))
	c.Long += `
The cluster records each change of the policy, quotas, limits, pins, strict-only
patterns and teams, whichever command makes it. It keeps the last 1,000 changes, up to
1 MiB. A revision names the state after a change. The part before its slash is the
start of the cluster's ID, and can be omitted.
`
	return c
}

// recordedChange is an entry of settings history.
type recordedChange struct {
	teamfile.Diff
	Revision      string
	UnixMs        uint64 `json:"unix_ms"`
	Actor, Reason string
	Teams         []string
}

// summary names what a change has touched.
func summary(differences []placement.Difference) string {
	switch {
	case len(differences) == 1:
		return differences[0].Key.String()
	case slices.ContainsFunc(differences, func(d placement.Difference) bool { return d.Team == "" }):
		return cli.Plural(len(differences), "setting")
	}
	return strings.TrimPrefix(describeTeams(differences), "the ")
}

func newSettingsHistory(a app) *cobra.Command {
	c := &cobra.Command{
		Use:   "history [REVISION]",
		Short: "List recent changes and who made them",
		Long: cli.Example(`
			mortise settings history --team payouts
			mortise settings history 3f9a01c2/41`) +
			`Lists the changes of the settings, newest first. With REVISION, shows the differences
of that change. Under access control the actor is the verified identity, and otherwise
the user name that the command has stated.
` + cli.ExitCodes(66, 69, 77),
		Args: cli.RangeArgs(0, 1, "at most one revision"),
	}
	team := c.Flags().String("team", "", "only the changes of this team")
	a.CompleteFlag(c, "team", a.teamNames)
	limit := cli.Bounded(c, new(20), "limit", 1, 0, "maximum number of changes")
	return a.Query(c, func(ctx context.Context, args []string) error {
		m, err := a.teamsView(ctx)
		if err != nil {
			return err
		}
		var only teamfile.Revision
		if len(args) == 1 {
			only, err = parseRevision(m, args[0])
			if err != nil {
				return err
			}
		}
		return a.printHistory(m, only, strings.TrimSpace(*team), *limit)
	})
}

func (a app) printHistory(m *placementv1.Map, only teamfile.Revision, team string, limit int) error {
	var changes []recordedChange
	table := cli.NewTable("REVISION TIME ACTOR CHANGED REASON")
	oldest := teamfile.NewRevision(m.ClusterId, max(1, m.ChangesSince))
	footer := fmt.Sprintf("the oldest revision for a rollback is %v", oldest)
	for c, differences := range placement.History(m) {
		differences = slices.DeleteFunc(differences,
			func(d placement.Difference) bool { return team != "" && d.Team != team })
		if len(differences) == 0 || only.Generation != 0 && c.Generation != only.Generation {
			continue
		}
		if len(changes) == limit {
			footer = "there are older changes; raise --limit to list them"
			break
		}
		r := recordedChange{
			Diff: teamfile.Describe(differences), Revision: teamfile.NewRevision(m.ClusterId, c.Generation).String(),
			UnixMs: uint64(max(c.UnixMs, 0)), Actor: c.Actor, Reason: c.Reason, Teams: teamsOf(differences),
		}
		changes = append(changes, r)
		table.Add(r.Revision, cli.If(r.UnixMs > 0, cli.Timestamp(r.UnixMs)), r.Actor, summary(differences), r.Reason)
	}
	switch {
	case changes == nil && only.Generation != 0:
		return cli.Errorf(cli.NotFound, "mortise settings history", "the history has no such change at %v", only)
	case changes == nil && team != "" && teamfile.FromCluster(m, team) == nil:
		return noTeam(team)
	case only.Generation != 0:
		footer = changes[0].Text()
	}
	return a.Print(cli.Object{"changes": changes, "revision": revisionOf(m).String(), "oldest": oldest.String()},
		table, footer)
}

func newSettingsRollback(a app) *cobra.Command {
	c := &cobra.Command{
		Use:   "rollback REVISION",
		Short: "Return to the settings of an earlier revision",
		Long: cli.Example(`
			mortise settings rollback 3f9a01c2/40 --dry-run
			mortise settings rollback 3f9a01c2/40 --team payouts --reason typo`) +
			`Undoes the changes after REVISION, of all teams or of one, after showing the
differences. The rollback is a new change, which can be undone too. Revert the team
files as well, or their next 'mortise team apply' repeats the changes.

A rollback lifts no revocation, and leaves a pin that has been promoted. It does
restore a credential that was only removed, so revoke a leaked credential. If that
revocation has been lifted since, it returns with the credential.
` + cli.ExitCodes(66, 69, 77),
		Args: cli.ExactArgs(1, "one revision"),
	}
	team := c.Flags().String("team", "", "undo only the changes of this team")
	a.CompleteFlag(c, "team", a.teamNames)
	flags := cli.ChangeFlags{Reason: inHistory, DryRun: "show the differences without applying them"}
	return a.Change(c, flags, func(ctx context.Context, args []string) error {
		if c.Flags().Changed("team") && strings.TrimSpace(*team) == "" { // as from an unset variable
			return cli.Usagef("mortise team ls", "--team must not be empty; omit it to roll back all teams")
		}
		m, err := a.teamsMap(ctx)
		if err != nil {
			return err
		}
		revision, err := parseRevision(m, args[0])
		if err != nil {
			return err
		}
		return a.rollBack(ctx, m, revision, strings.TrimSpace(*team))
	})
}

func (a app) rollBack(ctx context.Context, m *placementv1.Map, revision teamfile.Revision, team string) error {
	const history = "mortise settings history"
	differences, promoted, err := placement.Rollback(m, revision.Generation, team)
	if err != nil {
		return cli.Failf(history, "%s: %w", a.Op, err)
	}
	if a.Reason == "" {
		a.Reason = "rollback to " + revision.String()
	}
	rules := proposalRules{invalid: cli.Failed, help: history, staleHint: history, allowOverlap: true}
	p, err := a.propose(m, separately(placement.Edits(differences, m.Generation)), rules)
	if err != nil {
		return err
	}
	if err := a.confirmEarlierLimits(ctx, p); err != nil {
		return err
	}
	for _, k := range promoted {
		a.Logf("the %v has been promoted since, and stays as it is", k)
	}
	for _, d := range p.differences {
		for _, credential := range teamfile.NewCredentials(d) {
			a.Logf("warning: a removed credential returns, unless it is revoked: %s", credential)
		}
	}
	return a.reviewAndPrint(ctx, p, "this will roll back to revision "+revision.String(), rules)
}
