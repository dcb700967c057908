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

// teamChange is the result of team apply.
type teamChange struct {
	settingsChange
	// Unpruned describes the teams and settings that no file names, and that stay.
	Unpruned []string
	// Remaining explains each difference from the files that the run leaves.
	Remaining []string
	// Drift is true if the cluster differed from the files.
	Drift bool
}

func newTeamApply(a app) *cobra.Command {
	c := &cobra.Command{
		Use:   "apply PATH...",
		Short: "Make the cluster match team files",
		Long: cli.Example(`
			mortise team apply teams/payouts.yaml
			mortise team apply teams/ --all --dry-run    # exit code 3 reports drift
			mortise team apply teams/ --all --prune --yes --reason "$COMMIT"`) +
			`Shows how the cluster differs from the files, and applies the differences. PATH is a
file, "-" for standard input, or a directory, which stands for the .yaml, .yml and
.json files in it and below it. An error in any file changes nothing.

A file replaces its team's identity, sets the quotas, limits, pins, strict-only
patterns and issuers that it names, and adds its revocations. Those settings that it no
longer names stay until --prune. A file with the line "removed: true" removes its team.

A team without a file is never changed. With --all it is drift, and so is a revocation
that no file has. If a file describes an admin of the cluster, so is an identity
without a team, unless it is in the policy file of --policy.

Runs for different teams do not conflict. A run is rejected if a team that it would
change has been changed since the run read the settings, or since the revision in the
team's file or in --revision.

With --dry-run, exit code 3 means that the cluster differs from the files. With
--prune, it means that the files were applied, but that a team or an identity stays
which they only omit. If a shard does not confirm a change of the limits, the change is
stored, and the exit code is 69.
` + cli.ExitCodes(69, 77, 78),
		Args: somePaths,
	}
	var o teamfile.Options
	c.Flags().BoolVar(&o.Prune, "prune", false, "remove the settings that a team's file no longer names")
	c.Flags().BoolVar(&o.All, "all", false, "the files describe all teams, so any other team is drift")
	revision := c.Flags().String("revision", "", "fail if a team to be changed has changed since this revision")
	policyPath := c.Flags().String("policy", "", "with --all, compare the identities without a team with this `file`")
	_ = c.MarkFlagFilename("policy") // fails only for unknown flags
	flags := cli.ChangeFlags{Reason: inHistory, DryRun: "show the differences without applying them"}
	return a.Change(c, flags, func(ctx context.Context, args []string) error {
		teams, err := a.loadTeams(args)
		if err != nil {
			return err
		}
		var policyFile *teamfile.Policy
		if *policyPath != "" {
			if !o.All {
				return cli.Usagef("mortise team apply --help", "--policy requires --all")
			}
			doc, err := a.readPolicy(*policyPath)
			if err != nil {
				return err
			}
			policyFile, o.Revoked = &doc, doc.Revoked
		}
		m, err := a.teamsMap(ctx)
		if err != nil {
			return err
		}
		if c.Flags().Changed("revision") {
			o.Revision, err = parseRevision(m, *revision)
			if err != nil {
				return err
			}
		}
		return a.applyTeams(ctx, m, teams, policyFile, o)
	})
}

// applyTeams applies the teams. It only compares the policy file, which may be nil.
func (a app) applyTeams(
	ctx context.Context, m *placementv1.Map, teams []*teamfile.Team, policyFile *teamfile.Policy, o teamfile.Options,
) error {
	for _, t := range teams {
		base, err := a.baseRevision(m, t.File, t.Revision)
		if err != nil {
			return err
		}
		t.Revision = base
	}
	plan, err := teamfile.NewPlan(m, teams, o)
	if err != nil {
		return &cli.Error{Kind: cli.BadConfig, Err: err, Next: "mortise team ls"}
	}
	rules := teamRules
	rules.teams = teams
	p, err := a.propose(m, plan.Groups, rules)
	if err != nil {
		return err
	}
	change := teamChange{Remaining: remainingDrift(plan)}
	if o.All {
		change.Remaining = append(change.Remaining, teamfile.PolicyDrift(p.after, teams, policyFile)...)
	}
	change.Drift = len(p.differences)+len(change.Remaining) > 0
	for _, k := range slices.Concat(plan.Unpruned, plan.Missing) {
		change.Unpruned = append(change.Unpruned, k.String())
	}
	if err := a.confirmEarlierLimits(ctx, p); err != nil {
		return err
	}
	change.settingsChange, err = a.review(ctx, p, "this will "+describeRun(p.differences), rules)
	if err != nil {
		return err
	}
	// A match must not hide the access that the run has not compared.
	if plan.Others > 0 {
		a.Logf("the cluster has %s without a file in this run; --all reports that as drift",
			cli.Plural(plan.Others, "team"))
	}
	if unowned := teamfile.Unowned(p.after); o.All && policyFile == nil && unowned != nil && change.Remaining == nil {
		a.Logf("these identities have no team, and only --policy compares them: %s", teamfile.Some(unowned))
	}
	switch remaining := marked("!", change.Remaining); {
	case !change.Drift:
		return a.Printf(change, "the cluster matches %s at revision %s", cli.Plural(len(teams), "team file"),
			change.Revision)
	case a.DryRun:
		err = a.Printf(change, "%s%sdry run at revision %s: nothing was changed", change.describe(), remaining,
			change.Revision)
	case len(p.differences) == 0:
		err = a.Printf(change, "%snothing was changed", remaining)
	default:
		err = a.Printf(change, "%srevision %s is in force", remaining, change.Revision)
	}
	if err != nil || !a.DryRun && (!o.Prune || len(plan.Missing) == 0) {
		return err
	}
	return &cli.Error{Kind: cli.CommandStatus, Code: int(cli.Degraded)}
}

// remainingDrift explains the differences that a plan leaves.
func remainingDrift(plan teamfile.Plan) (lines []string) {
	for _, k := range plan.Unpruned {
		lines = append(lines, fmt.Sprintf("%v is in no file; --prune removes it", k))
	}
	for _, k := range plan.Missing {
		remedy := `to remove it, write "removed: true" in its file, or run mortise team rm ` + k.Name
		if k.Kind == placement.KindIdentity {
			remedy = `to remove it, write "grants: []" in its team's file and use --prune, or write "removed: true"`
		}
		lines = append(lines, fmt.Sprintf("%v is in no file, and keeps its access; %s", k, remedy))
	}
	return append(lines, plan.Drift...)
}

// describeRun says which teams the differences remove, and how many they change.
func describeRun(differences []placement.Difference) string {
	var removed []string
	for _, d := range differences {
		if d.Key.Kind == placement.KindTeam && d.New == nil {
			removed = append(removed, d.Key.Name)
		}
	}
	others := slices.DeleteFunc(slices.Clone(differences),
		func(d placement.Difference) bool { return slices.Contains(removed, d.Team) })
	var parts []string
	if removed != nil {
		parts = append(parts, fmt.Sprintf("remove %s (%s)", cli.Plural(len(removed), "team"), teamfile.Some(removed)))
	}
	if teamsOf(others) != nil {
		parts = append(parts, "change "+describeTeams(others))
	} else if len(others) > 0 {
		parts = append(parts, "change the policy")
	}
	return strings.Join(parts, " and ")
}

// teamsOf returns the teams that own the differences, each once.
func teamsOf(differences []placement.Difference) (teams []string) {
	seen := map[string]bool{"": true}
	for _, d := range differences {
		if !seen[d.Team] {
			seen[d.Team], teams = true, append(teams, d.Team)
		}
	}
	return teams
}

func describeTeams(differences []placement.Difference) string {
	teams := teamsOf(differences)
	if len(teams) == 1 {
		return "the team " + teams[0]
	}
	return cli.Plural(len(teams), "team")
}
