package admincmd

import (
	"context"
	"errors"
	"slices"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/ops/internal/cli"
	"github.com/mortise-lock/mortise/ops/internal/teamfile"
	"github.com/mortise-lock/mortise/placement"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
)

// maxBatchBytes leaves room in a request for the actor and the reason.
const maxBatchBytes = placement.MaxSettingsUpdateBytes - 1<<10

// A proposal is a change of the settings that the state machine has accepted in a preview.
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
	// cutOffNodes permits revoking the keys of running nodes.
	cutOffNodes bool
	// teams are the files of the run, if it has any.
	teams []*teamfile.Team
}

// propose previews edits of the settings in m. It keeps the edits of each group in one request.
func (a app) propose(m *placementv1.Map, groups [][]*placementv1.SettingEdit, rules proposalRules) (*proposal, error) {
	if err := a.requireTeams(m); err != nil {
		return nil, err
	}
	p, size := &proposal{before: m, after: m}, 0
	for _, group := range groups {
		n := proto.Size(&placementv1.ChangeSettingsRequest{Edits: group})
		size += n
		if p.batches == nil || size > maxBatchBytes {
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
	q.SettingsVersion, q.DryRun = new(m.Settings.GetVersion()), dryRun
	return a.Driver.ChangeSettings(ctx, q)
}

func isStale(err error) bool {
	return status.Code(err) == codes.Aborted || errors.Is(err, placement.ErrStale)
}

// commit applies a proposal, and returns the revision of its last request. If a shard has not confirmed a change of
// the limits, commit applies the remaining requests, and returns an error that wraps errLimitsPending.
func (a app) commit(ctx context.Context, p *proposal) (revision teamfile.Revision, err error) {
	m := p.before
	var pending []uint32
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
		pending = append(pending, r.PendingShards...)
	}
	return revision, a.checkPending(revision, pending)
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
