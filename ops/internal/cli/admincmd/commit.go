package admincmd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/internal/tenancy/policy"
	"github.com/mortise-lock/mortise/ops/internal/cli"
	"github.com/mortise-lock/mortise/ops/internal/teamfile"
	"github.com/mortise-lock/mortise/placement"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
)

// maxBatchBytes leaves room in a request for the actor and the reason.
const maxBatchBytes = placement.MaxSettingsUpdateBytes - 1<<10

// A proposal is a change of the policy, quotas, pins, strict-only patterns or teams that the state machine has accepted
// in a preview.
type proposal struct {
	before, after *placementv1.Map
	differences   []placement.Difference
	// batches has more than one request only if the edits do not fit in one.
	batches []*placementv1.ChangeSettingsRequest
}

// proposalRules adapt a proposal to its command.
type proposalRules struct {
	// invalid is the kind of the error for edits that break a rule, and help is its hint.
	invalid cli.Kind
	help    string
	// staleHint is the hint for edits that another change has overtaken.
	staleHint    string
	allowOverlap bool
}

// propose previews edits of the settings in m. It keeps the edits of each group in one request.
func (a app) propose(m *placementv1.Map, groups [][]*placementv1.SettingEdit, rules proposalRules) (*proposal, error) {
	p, size := &proposal{before: m, after: m}, 0
	for _, group := range groups {
		n := proto.Size(&placementv1.ChangeSettingsRequest{Edits: group})
		size += n
		// Before TeamsVersion, all settings fit in one request or are invalid.
		if p.batches == nil || size > maxBatchBytes && hasTeams(m) {
			size, p.batches = n, append(p.batches, &placementv1.ChangeSettingsRequest{
				Actor: cli.CurrentUser(), Reason: a.Reason, AllowOverlap: rules.allowOverlap,
			})
		}
		q := p.batches[len(p.batches)-1]
		q.Edits = append(q.Edits, group...)
	}
	for _, q := range p.batches {
		next, err := placement.Preview(p.after, q)
		switch {
		case errors.Is(err, placement.ErrStale):
			return nil, cli.Failf(rules.staleHint, "%s: %w", a.Op, err)
		case err != nil:
			return nil, cli.Errorf(rules.invalid, rules.help, "%s: %w", a.Op, err)
		case next != p.after: // the run's own changes must not displace the history that later batches depend on
			next.Changes, next.ChangesSince = m.Changes, m.ChangesSince
		}
		p.after = next
	}
	if m.Settings.GetPolicy() != nil && p.after.Settings.GetPolicy() == nil {
		return nil, cli.Failf("mortise policy apply FILE", "the policy would be empty; add an identity first")
	}
	p.differences = placement.Diff(m, p.after)
	return p, nil
}

// separately returns a group for each edit, with the removals of issuers last.
func separately(edits []*placementv1.SettingEdit) [][]*placementv1.SettingEdit {
	var groups, last [][]*placementv1.SettingEdit
	for group := range slices.Chunk(edits, 1) {
		if s := group[0].Setting; s.Key.Kind == placement.KindIssuer && s.Value == nil {
			last = append(last, group)
		} else {
			groups = append(groups, group)
		}
	}
	return append(groups, last...)
}

func hasTeams(m *placementv1.Map) bool { return placement.VersionOf(m) >= placement.TeamsVersion }

// revisionOf returns the revision of the settings in m. Before TeamsVersion there is none.
func revisionOf(m *placementv1.Map) teamfile.Revision {
	if !hasTeams(m) {
		return teamfile.Revision{}
	}
	return teamfile.NewRevision(m.ClusterId, placement.Revision(m))
}

// send sends one request of a proposal. m is a map that has the earlier requests.
func (a app) send(
	ctx context.Context, m *placementv1.Map, q *placementv1.ChangeSettingsRequest, dryRun bool,
) (*placementv1.ChangeSettingsResponse, error) {
	if hasTeams(m) {
		q.SettingsVersion, q.DryRun = new(m.Settings.GetVersion()), dryRun
		return a.Driver.ChangeSettings(ctx, q)
	}
	// Until an upgrade is finalized, the cluster can only replace whole sections, so the CLI tests for stale edits.
	read := placement.IndexSettings(m)
	r, err := a.updateSettings(ctx, dryRun, func(now *placementv1.Map) (*placementv1.Settings, error) {
		current := placement.IndexSettings(now)
		for _, e := range q.Edits {
			k := placement.KeyOf(e.Setting.Key)
			if !placement.SameSetting(current[k], read[k]) && !placement.SameSetting(current[k], e.Setting) {
				return nil, cli.Failf("", "%s: %w: another admin has just changed the %v", a.Op, placement.ErrStale, k)
			}
		}
		next, err := placement.Preview(now, q)
		if err != nil {
			return nil, cli.Failf("", "%s: %w", a.Op, err)
		}
		return cmp.Or(placement.ChangedSections(now, next), new(placementv1.Settings)), nil
	})
	return &placementv1.ChangeSettingsResponse{RemainingSuperusers: r.GetRemainingSuperusers()}, err
}

func isStale(err error) bool {
	return status.Code(err) == codes.Aborted || errors.Is(err, placement.ErrStale)
}

// commit applies a proposal, and returns the revision of its last request.
func (a app) commit(ctx context.Context, p *proposal) (revision teamfile.Revision, err error) {
	m := p.before
	for i, q := range p.batches {
		if i > 0 {
			m, err = a.CurrentMap(ctx)
			refresh(q, p.before, m)
		}
		var r *placementv1.ChangeSettingsResponse
		if err == nil {
			r, err = a.send(ctx, m, q, false)
		}
		if err != nil {
			if i > 0 {
				a.Logf("%d of %d parts were applied, up to revision %v; rerun the command to complete the change",
					i, len(p.batches), revision)
			}
			return revision, err
		}
		revision = teamfile.NewRevision(m.ClusterId, r.Revision)
	}
	return revision, nil
}

// refresh bases the edits whose settings are still as read on the newer map m, which may be nil. The earlier requests
// of a large change can displace the history that would show the edits to be current. The removal of a setting that a
// team has adopted since stays stale.
func refresh(q *placementv1.ChangeSettingsRequest, before, m *placementv1.Map) {
	if m == nil {
		return
	}
	read, current := placement.IndexSettings(before), placement.IndexSettings(m)
	readOwners, owners := placement.Owners(before), placement.Owners(m)
	for _, e := range q.Edits {
		k := placement.KeyOf(e.Setting.Key)
		adopted := owners[k] != "" && owners[k] != readOwners[k]
		removes := e.Setting.Value == nil && !e.CheckOnly
		if e.Seen != 0 && placement.SameSetting(read[k], current[k]) && (!removes || !adopted) {
			e.Seen = m.Generation
		}
	}
}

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
	checked, err := a.send(ctx, p.before, p.batches[0], true)
	if err != nil {
		return c, withHint(err)
	}
	c.RemainingSuperusers, c.Moves = checked.RemainingSuperusers, checked.Moves
	a.warnAbout(p, c.RemainingSuperusers)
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

// describe returns the differences and their effect on locks, in whole lines.
func (c settingsChange) describe() string {
	if len(c.Moves.GetFromShards()) == 0 {
		return c.Text()
	}
	return c.Text() + rehoming{Rehoming: c.Moves}.effect() + "\n"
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
	a.warn("", teamfile.ReachWarnings(p.after, p.differences))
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
