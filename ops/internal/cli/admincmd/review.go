package admincmd

import (
	"context"
	"fmt"
	"slices"
	"strings"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/internal/tenancy/policy"
	"github.com/mortise-lock/mortise/ops/internal/cli"
	"github.com/mortise-lock/mortise/ops/internal/teamfile"
	"github.com/mortise-lock/mortise/placement"
)

// settingsChange is the result of the commands that show their differences.
type settingsChange struct {
	teamfile.Diff
	// Revision is that of the change. If nothing was changed, it is the revision that was compared.
	Revision string
	DryRun   bool
	// RemainingSuperusers are the credentials whose access the change fails to reduce.
	RemainingSuperusers []string
	// Moves are the migrations that changed pins cause.
	Moves *placementv1.Rehoming
	// Access describes the access, sessions and holds that the change ends, and the access that it gives to the clients
	// that match several identities.
	Access []string
}

// review has the gateway check a proposal, prints warnings, and unless it is a dry run, has the user confirm the plan
// and commits it. The caller prints the result.
func (a app) review(ctx context.Context, p *proposal, plan string, rules proposalRules) (settingsChange, error) {
	c := settingsChange{
		Diff: teamfile.Describe(p.differences), Revision: revisionOf(p.before).String(), DryRun: a.DryRun,
	}
	if len(p.differences) == 0 {
		return c, nil
	}
	withHint := func(err error) error {
		if isStale(err) {
			return cli.WithHint(err, rules.staleHint)
		}
		return cli.WithHint(err, rules.help)
	}
	if err := a.checkNodeKeys(ctx, p, rules); err != nil {
		return c, err
	}
	checked, err := a.send(ctx, p.before, p.batches[0], true)
	if err != nil {
		return c, withHint(err)
	}
	c.RemainingSuperusers, c.Moves = checked.RemainingSuperusers, checked.Moves
	if len(p.batches) > 1 {
		c.Moves = a.movesOfAllBatches(ctx, p)
	}
	c.Access = a.describeAccess(ctx, p)
	a.warnAbout(p, c.RemainingSuperusers)
	a.warn("", teamfile.ReachWarnings(p.after, p.differences, rules.teams))
	if a.DryRun {
		return c, nil
	}
	if err := a.Confirm("%s", strings.TrimSpace(plan+"\n"+c.describe())); err != nil {
		return c, err
	}
	revision, err := a.commit(ctx, p)
	c.Revision = revision.String()
	return c, withHint(err)
}

// movesOfAllBatches previews the pins of a large change together, because they can share shards. It returns nil if that
// preview fails, which does not affect the change.
func (a app) movesOfAllBatches(ctx context.Context, p *proposal) *placementv1.Rehoming {
	pins := slices.DeleteFunc(slices.Clone(p.differences),
		func(d placement.Difference) bool { return d.Key.Kind != placement.KindPin })
	r, _ := a.send(ctx, p.before, &placementv1.ChangeSettingsRequest{Edits: placement.Edits(pins, 0)}, true)
	return r.GetMoves()
}

// describe returns the differences and their effect on locks, in whole lines.
func (c settingsChange) describe() string {
	text := c.Text()
	if len(c.Moves.GetFromShards()) > 0 || c.Moves.GetAddedShards() > 0 {
		text += rehoming{Rehoming: c.Moves}.effect() + "\n"
	}
	return text + marked("*", c.Access)
}

// marked returns whole lines that start with a mark.
func marked(mark string, lines []string) string {
	var text strings.Builder
	for _, line := range lines {
		fmt.Fprintln(&text, mark, line)
	}
	return text.String()
}

func (a app) warnAbout(p *proposal, remainingSuperusers []string) {
	for _, credential := range remainingSuperusers {
		flag := "--san"
		if _, isToken := policy.ParseHash(credential); isToken {
			flag = "--token-hash"
		}
		a.Logf("warning: %s keeps all access, because auth.superusers lists it; to end that, run "+
			"mortise policy revoke %s '%[1]s'", credential, flag)
	}
	if p.before.Settings.GetPolicy() == nil && p.after.Settings.GetPolicy() != nil {
		a.Logf("warning: this will install the first policy, which denies all clients that it does not list")
	}
	if len(p.batches) > 1 {
		a.Logf("the change is large, and takes effect in %d parts", len(p.batches))
	}
	if slices.ContainsFunc(p.before.Settings.GetPolicy().GetIdentities(), teamfile.Administers) &&
		!slices.ContainsFunc(p.after.Settings.GetPolicy().GetIdentities(), teamfile.Administers) {
		a.Logf("warning: the policy will have no admin of the cluster, so only a superuser can make this change")
	}
	a.warn("", teamfile.LimitWarnings(p.before, p.after))
	for _, d := range p.differences {
		if d.Key.Kind != placement.KindPin {
			continue
		}
		pin := placement.PinOf(p.after, d.Key.Name)
		if placement.PinOf(p.before, d.Key.Name).GetSurvivesRegion() && !pin.GetSurvivesRegion() {
			a.Logf("warning: the survival goal of %s changes from region to zone", describePrefix(d.Key.Name))
		}
		if d.New != nil && pin.Region != placement.PinOf(p.before, d.Key.Name).GetRegion() {
			WarnIfUnreplicated(a.App, p.after, pin)
		}
	}
}

// warn prints warnings about a file, or about the command line if file is empty.
func (a app) warn(file string, warnings []string) {
	for _, w := range warnings {
		a.Logf("warning: %s", strings.TrimPrefix(fmt.Sprintf("%s: %s", file, w), ": "))
	}
}

// warnIfOwned tells the user that a change of a team's setting lasts only until the team's file is applied.
func (a app) warnIfOwned(m *placementv1.Map, keys ...placement.Key) {
	owners := placement.Owners(m)
	for _, k := range keys {
		if team := owners[k]; team != "" {
			a.Logf("warning: the %v belongs to the team %s; change its file too, or 'mortise team apply' will "+
				"undo this", k, team)
		}
	}
}

func keysOf(differences []placement.Difference) (keys []placement.Key) {
	for _, d := range differences {
		keys = append(keys, d.Key)
	}
	return keys
}

// reviewAndPrint is review for a command whose result has no further fields.
func (a app) reviewAndPrint(ctx context.Context, p *proposal, plan string, rules proposalRules) error {
	switch c, err := a.review(ctx, p, plan, rules); {
	case err != nil:
		return err
	case len(p.differences) == 0:
		return a.Printf(c, "these settings are already in force")
	case a.DryRun:
		return a.Printf(c, "%sdry run: nothing was changed", c.describe())
	default:
		return a.Printf(c, "revision %s is in force", c.Revision)
	}
}
