package placement

import (
	"cmp"
	"fmt"
	"iter"
	"slices"
	"time"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/internal/tenancy/policy"
	"google.golang.org/protobuf/proto"
)

// Limits of Map.changes. The newest change is kept whatever its size.
const (
	MaxChanges      = 1000
	MaxChangesBytes = 1 << 20
)

// An identity that does not administer the cluster may make maxTenantChanges changes within tenantChangeWindow.
const (
	maxTenantChanges   = 200
	tenantChangeWindow = 24 * time.Hour
)

// checkTenantChanges rejects a change of a pin or a limit by an identity that does not administer the cluster and has
// used up its share of the history. Such an identity could otherwise displace the changes of all other teams within
// seconds.
func checkTenantChanges(m *placementv1.Map, e *placementv1.Command) error {
	actor := cmp.Or(e.GetSetPin().GetActor(), e.GetRemovePin().GetActor())
	id := find(m.Settings.GetPolicy().GetIdentities(), func(id *placementv1.Identity) bool { return id.Name == actor })
	if q := e.GetChangeSettings(); q.GetForced() {
		actor = q.Actor
	} else if id == nil || isAdmin(id) {
		return nil
	}
	if e.UnixMs == 0 { // a preview has no time
		return nil
	}
	recent := 0
	for _, c := range m.Changes {
		if c.Actor == actor && e.UnixMs-c.UnixMs < tenantChangeWindow.Milliseconds() {
			recent++
		}
	}
	if recent >= maxTenantChanges {
		return ruleErrorf("actor", "%s may make at most %d changes of pins and limits in %.0f hours: wait, or ask an "+
			"admin of the cluster", actor, maxTenantChanges, tenantChangeWindow.Hours())
	}
	return nil
}

// Revision returns the generation from which the settings of m have been unchanged.
func Revision(m *placementv1.Map) uint64 {
	if n := len(m.GetChanges()); n > 0 {
		return m.Changes[n-1].Generation
	}
	return max(1, m.GetChangesSince())
}

// ChangeOf returns the change of settings that the request has made in m, or nil.
func (r Request) ChangeOf(m *placementv1.Map) *placementv1.SettingsChange {
	return find(m.GetChanges(), func(c *placementv1.SettingsChange) bool { return r.ID != 0 && c.RequestId == r.ID })
}

// recordChange extends the history if the entry, of whatever kind, has changed a setting of old. m must have its new
// generation.
func (m *mutableMap) recordChange(old *placementv1.Map, e *placementv1.Command) {
	if VersionOf(old) < TeamsVersion {
		if VersionOf(m.Map) >= TeamsVersion {
			m.ChangesSince, m.AdminsVersion = m.Generation, m.Settings.GetVersion()
		}
		return
	}
	if m.Settings == old.Settings && slices.Equal(m.Pins, old.Pins) && slices.Equal(m.Teams, old.Teams) {
		return
	}
	c := &placementv1.SettingsChange{Generation: m.Generation, UnixMs: e.UnixMs, RequestId: e.RequestId}
	for _, d := range diffSettings(m.Map, old) {
		c.Undo = append(c.Undo, d.after())
		if d.Key.Kind == KindIssuer || d.Key.IsRevocation() || isAdmin(d.Old.GetIdentity()) ||
			isAdmin(d.New.GetIdentity()) {
			m.AdminsVersion = m.Settings.GetVersion()
		}
	}
	if !slices.EqualFunc(throughLastAdmin(old), throughLastAdmin(m.Map), func(a, b *placementv1.Identity) bool {
		return samePatterns(a, b) && isTeams(old, a) == isTeams(m.Map, b)
	}) {
		m.AdminsVersion = m.Settings.GetVersion()
	}
	request := commandOf(e)
	if promotion := e.GetPromotePin(); promotion != nil {
		request, c.Promotion = promotion.Request, true
		// The region of an automatic pin is no difference, but a rollback must not return to the lost region.
		if p := PinOf(old, promotion.Request.GetPrefix()); p.Region != promotion.Request.GetRegion() {
			c.Undo = []*placementv1.Setting{SettingOf(p)}
		}
	}
	if len(c.Undo) == 0 {
		return
	}
	if q, ok := request.(interface {
		GetActor() string
		GetReason() string
	}); ok {
		c.Actor, c.Reason = q.GetActor(), q.GetReason()
	}
	first, bytes := len(m.Changes), proto.Size(c)
	for ; first > 0 && len(m.Changes)-first < MaxChanges-1; first-- {
		bytes += proto.Size(m.Changes[first-1])
		if bytes > MaxChangesBytes {
			break
		}
	}
	if first > 0 {
		m.ChangesSince = m.Changes[first-1].Generation
	}
	m.Changes = append(slices.Clone(m.Changes[first:]), c)
}

// isAdmin reports whether an identity, which may be nil, administers the cluster.
func isAdmin(id *placementv1.Identity) bool {
	return slices.ContainsFunc(id.GetGrants(), func(g *placementv1.Grant) bool {
		return g.GetPrefix() == "" && slices.Contains(g.GetVerbs(), policy.Admin.String())
	})
}

// isTeams reports whether Policy.teams lists the identity.
func isTeams(m *placementv1.Map, id *placementv1.Identity) bool {
	_, found := slices.BinarySearch(m.Settings.GetPolicy().GetTeams(), id.GetName())
	return found
}

// throughLastAdmin returns the identities that can hide an admin from its credential.
func throughLastAdmin(m *placementv1.Map) []*placementv1.Identity {
	list := m.Settings.GetPolicy().GetIdentities()
	for len(list) > 0 && !isAdmin(list[len(list)-1]) {
		list = list[:len(list)-1]
	}
	return list
}

// samePatterns reports whether two identities have the same name, SANs and claims.
func samePatterns(a, b *placementv1.Identity) bool {
	return a == b || a.GetName() == b.GetName() && slices.Equal(a.GetCertificates(), b.GetCertificates()) &&
		slices.EqualFunc(a.GetOidc(), b.GetOidc(), func(a, b *placementv1.ClaimMatch) bool { return proto.Equal(a, b) })
}

// changesAfter returns the recorded changes with a higher generation, oldest first.
func changesAfter(m *placementv1.Map, generation uint64) []*placementv1.SettingsChange {
	i := len(m.Changes)
	for i > 0 && m.Changes[i-1].Generation > generation {
		i--
	}
	return m.Changes[i:]
}

// lastChangeOf returns the newest change of a setting after a generation, and the setting's state before that change.
// Both are nil if the history has no such change.
func lastChangeOf(m *placementv1.Map, k Key, after uint64) (*placementv1.SettingsChange, *placementv1.Setting) {
	for _, c := range slices.Backward(changesAfter(m, after)) {
		if s := find(c.Undo, func(s *placementv1.Setting) bool { return KeyOf(s.Key) == k }); s != nil {
			return c, s
		}
	}
	return nil, nil
}

// checkSeen returns an error that wraps ErrStale unless the history shows that the setting of each conditional edit is
// as its author has seen it, and that no team has since adopted a setting that an edit removes.
func checkSeen(m *placementv1.Map, edits []*placementv1.SettingEdit) error {
	oldest := m.Generation
	for _, e := range edits {
		oldest = min(oldest, cmp.Or(e.Seen, oldest))
	}
	last, adopted := make(map[Key]*placementv1.SettingsChange), make(map[Key]*placementv1.SettingsChange)
	for _, c := range changesAfter(m, oldest) {
		for _, s := range c.Undo {
			last[KeyOf(s.Key)] = c
			for _, k := range keysGainedSince(m, s) {
				adopted[k] = c
			}
		}
	}
	for _, e := range edits {
		k := KeyOf(e.Setting.Key)
		removes := e.Setting.Value == nil && !e.CheckOnly
		switch {
		case e.Seen == 0:
		case e.Seen > m.Generation:
			return fmt.Errorf("%w: the %v was read at revision %d, which this cluster has not reached", ErrStale, k,
				e.Seen)
		case last[k].GetGeneration() > e.Seen:
			return staleError(last[k], fmt.Sprintf("changed the %v", k))
		case removes && adopted[k].GetGeneration() > e.Seen:
			return staleError(adopted[k], fmt.Sprintf("gave the %v to a team", k))
		case e.Seen < m.ChangesSince:
			return fmt.Errorf("%w: the %v was read at revision %d, but the history begins at revision %d", ErrStale, k,
				e.Seen, m.ChangesSince)
		}
	}
	return nil
}

// keysGainedSince returns the keys that a team owns in m but not in an earlier state. It returns nil if that state is
// of another kind of setting.
func keysGainedSince(m *placementv1.Map, earlier *placementv1.Setting) []Key {
	if earlier.Key.Kind != KindTeam {
		return nil
	}
	i, found := slices.BinarySearchFunc(m.Teams, earlier.Key.Name, func(t *placementv1.Team, name string) int {
		return cmp.Compare(t.Name, name)
	})
	if !found {
		return nil
	}
	return unshared(keysOf(m.Teams[i]), keysOf(earlier.GetTeam()))
}

func staleError(c *placementv1.SettingsChange, action string) error {
	if c.UnixMs != 0 {
		action += " at " + time.UnixMilli(c.UnixMs).UTC().Format(time.RFC3339)
	}
	return fmt.Errorf("%w: %s %s, in revision %d", ErrStale, cmp.Or(c.Actor, "the balancer"), action, c.Generation)
}

// History returns the recorded changes with their differences, newest first. m must have its policy.
func History(m *placementv1.Map) iter.Seq2[*placementv1.SettingsChange, []Difference] {
	return func(yield func(*placementv1.SettingsChange, []Difference) bool) {
		state, owners := IndexSettings(m), Owners(m)
		for _, c := range slices.Backward(m.GetChanges()) {
			diffs := make([]Difference, len(c.Undo))
			for i, s := range c.Undo {
				k := KeyOf(s.Key)
				if s.Value == nil {
					s = nil
				}
				diffs[i] = Difference{Key: k, Old: s, New: state[k], Team: teamOf(k, owners[k])}
				state[k] = s
			}
			for _, d := range diffs {
				for _, k := range d.New.GetTeam().GetKeys() {
					delete(owners, KeyOf(k))
				}
			}
			for _, d := range diffs {
				for _, k := range d.Old.GetTeam().GetKeys() {
					owners[KeyOf(k)] = d.Key.Name
				}
			}
			for i, d := range diffs {
				diffs[i].Team = cmp.Or(d.Team, owners[d.Key])
			}
			if !yield(c, diffs) {
				return
			}
		}
	}
}
