package admincmd

import (
	"context"
	"encoding/json"
	"math"
	"slices"
	"strings"
	"time"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/ops/internal/cli"
	"github.com/mortise-lock/mortise/ops/internal/teamfile"
	"github.com/mortise-lock/mortise/placement"
	"github.com/spf13/cobra"
)

func newTeam(a app) *cobra.Command {
	c := cli.Group("team", "Apply each team's settings from a file", "admin", `
		mortise team check teams/
		mortise team apply teams/ --dry-run
		mortise team apply teams/payouts.yaml --yes --reason onboarding`,
		newTeamApply(a), newTeamCheck(a), newTeamExport(a), newTeamLs(a), newTeamRm(a), newTeamShow(a))
	c.Long += `
A team's file has its identity, grants, quotas, limits, pins, strict-only patterns and
revocations.

  team: payouts
  certificates: ["spiffe://example.org/payouts/*"]
  grants:
    - {prefix: payouts/, verbs: [acquire, read]}
  quotas:
    - {client: payouts, rate: 5000, max_ttl: 1m}
    - {prefix: payouts/, holds: 50000}
  limits:
    - {name: "payouts/export/*", limit: 4}
  pins:
    - {prefix: payouts/, region: eu}
  strict_only: ["payouts/ledger/*"]

See docs/operate/teams.md for all keys, and 'mortise settings' for the history.
`
	return c
}

var (
	somePaths = cli.RangeArgs(1, math.MaxInt, "at least one file or directory")
	teamRules = proposalRules{
		invalid: cli.BadConfig, help: "mortise help team",
		staleHint: "see 'mortise settings history', then apply the newest file with a newer revision or without one",
	}
)

// loadTeams reads team files, and prints their warnings.
func (a app) loadTeams(paths []string) ([]*teamfile.Team, error) {
	teams, err := teamfile.Load(paths, a.In)
	if err != nil {
		return nil, &cli.Error{Kind: cli.BadConfig, Err: err, Next: teamRules.help}
	}
	for _, t := range teams {
		a.warn(t.File, t.Warnings(time.Now()))
	}
	return teams, nil
}

func newTeamCheck(a app) *cobra.Command {
	c := &cobra.Command{
		Use:   "check PATH...",
		Short: "Check team files without a cluster",
		Long: cli.Example("mortise team check teams/") +
			`Checks each file, that no two files claim the same setting or credential, that no rule
reaches outside its team's names without "outside: true", and that the files together
are within the limits. It prints what they would set. It needs no cluster and no
credential, so it cannot check regions, issuers or the teams whose files it is not
given.
` + cli.ExitCodes(78),
		Args: somePaths,
	}
	c.RunE = func(_ *cobra.Command, args []string) error {
		teams, err := a.loadTeams(args)
		if err != nil {
			return err
		}
		var names []string
		var all []placement.Difference
		for _, t := range teams {
			names = append(names, t.Name)
			for _, s := range slices.Concat(t.Settings, t.Revoked) {
				all = append(all, placement.Difference{Key: placement.KeyOf(s.Key), New: s})
			}
		}
		var admins []string
		for _, d := range all {
			if teamfile.Administers(d.New.GetIdentity()) {
				admins = append(admins, d.Key.Name)
			}
		}
		if admins != nil {
			a.Logf("these teams are admins of the cluster, and may govern all names: %s", strings.Join(admins, ", "))
		}
		settings := teamfile.Describe(all).Added
		return a.Print(cli.Object{"teams": names, "settings": settings}, strings.Join(settings, "\n"),
			"no error in "+cli.Plural(len(teams), "team file"))
	}
	return a.OutputFlag(c)
}

// teamRow is a line of team ls.
type teamRow struct {
	Name                             string
	Identity                         bool
	Quotas, Limits, Pins, StrictOnly int
}

func newTeamLs(a app) *cobra.Command {
	c := &cobra.Command{
		Use:   "ls",
		Short: "List the teams",
		Long: cli.Example("mortise team ls") +
			"Lists the teams whose files have been applied, and counts their settings.\n" + cli.ExitCodes(69, 77),
	}
	return a.Listing(c, func(ctx context.Context, _ []string) error {
		m, err := a.teamsView(ctx)
		if err != nil {
			return err
		}
		var rows []teamRow
		table, settings := cli.NewTable("TEAM IDENTITY QUOTAS PINS STRICT-ONLY LIMITS"), placement.IndexSettings(m)
		for _, t := range m.Teams {
			row := teamRow{Name: t.Name}
			for _, k := range t.Keys {
				switch settings[placement.KeyOf(k)].GetValue().(type) {
				case *placementv1.Setting_Identity:
					row.Identity = true
				case *placementv1.Setting_Quota:
					row.Quotas++
				case *placementv1.Setting_Limit:
					row.Limits++
				case *placementv1.Setting_Pin:
					row.Pins++
				case *placementv1.Setting_Listed:
					row.StrictOnly++
				}
			}
			rows = append(rows, row)
			table.Add(row.Name, row.Identity, row.Quotas, row.Pins, row.StrictOnly, row.Limits)
		}
		return a.Print(cli.Object{"teams": rows}, table)
	})
}

func newTeamShow(a app) *cobra.Command {
	c := &cobra.Command{
		Use:   "show NAME",
		Short: "Print a team's settings as a file",
		Long: cli.Example("mortise team show payouts") +
			`Prints the team's current settings as YAML, or as JSON with -o json. 'mortise team
apply' accepts both, and uses the revision to detect later changes. Delete the
revision from a file that you keep.

For an identity of the policy that has no team yet, prints the file that 'mortise team
export' would write, with the quotas, limits, pins and patterns of its names.
` + cli.ExitCodes(66, 69, 77),
		Args: cli.ExactArgs(1, "one team"),
	}
	a.Complete(c, a.teamNames)
	return a.Query(c, func(ctx context.Context, args []string) error {
		m, err := a.teamsView(ctx)
		if err != nil {
			return err
		}
		t := teamfile.FromCluster(m, strings.TrimSpace(args[0]))
		if t == nil {
			return noTeam(args[0])
		}
		encoded, err := json.Marshal(t.Document())
		if err != nil {
			return err
		}
		text, err := t.YAML()
		if err != nil {
			return err
		}
		return a.Print(json.RawMessage(encoded), text)
	})
}

func newTeamRm(a app) *cobra.Command {
	c := &cobra.Command{
		Use:   "rm NAME",
		Short: "Remove a team with its settings",
		Long: cli.Example("mortise team rm payouts --dry-run") +
			`Removes the team's identity, quotas, limits, pins, strict-only patterns and issuers,
after showing them and the sessions that this ends. Its clients are denied, and their
locks expire within one session TTL. Delete the team's file too, after moving its
revocations to another file. NAME can also be an identity that has no team.
` + cli.ExitCodes(66, 69, 77, 78),
		Args: cli.ExactArgs(1, "one team"),
	}
	a.Complete(c, a.teamNames)
	flags := cli.ChangeFlags{Reason: inHistory, DryRun: "show the team's settings without removing them"}
	return a.Change(c, flags, func(ctx context.Context, args []string) error {
		m, err := a.teamsMap(ctx)
		if err != nil {
			return err
		}
		edits := teamfile.Removal(m, strings.TrimSpace(args[0]))
		if edits == nil {
			return noTeam(args[0])
		}
		p, err := a.propose(m, [][]*placementv1.SettingEdit{edits}, teamRules)
		if err != nil {
			return err
		}
		return a.reviewAndPrint(ctx, p, "this will remove the team "+args[0], teamRules)
	})
}

func noTeam(name string) error {
	return cli.Errorf(cli.NotFound, "mortise team ls", "team %s not found", cli.Quote(name))
}

func (a app) teamNames(ctx context.Context, _ string) (names []string, err error) {
	m, err := a.Map(ctx)
	for _, t := range m.GetTeams() {
		names = append(names, t.Name)
	}
	return names, err
}
