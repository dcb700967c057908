package placement

import (
	"cmp"
	"errors"
	"fmt"
	"slices"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/internal/tenancy/policy"
	"google.golang.org/protobuf/proto"
)

// ErrStale is wrapped by the rejection of an edit whose setting may have changed since the edit's author read it.
var ErrStale error = &RuleError{Field: "request", Rule: "is based on an outdated read, and changed nothing"}

// ErrAdminsChanged rejects a ChangeSettingsRequest that a gateway has checked against an outdated set of admins.
var ErrAdminsChanged error = &RuleError{
	Field: "settings_version", Rule: "is outdated: the admins of the cluster were changed concurrently",
}

// changeSettings applies all edits or none. A request that changes nothing succeeds whatever it has seen.
func (m *mutableMap) changeSettings(c *placementv1.ChangeSettingsRequest) (bool, error) {
	if err := cmp.Or(checkEdits(c), CheckActor(c.Actor, c.Reason), checkLimitEdits(m.Map, c)); err != nil {
		return false, err
	}
	d := draftOf(m.Map)
	var changing, tested []*placementv1.SettingEdit
	for _, e := range c.Edits {
		if !e.CheckOnly {
			changed, err := d.edit(e.Setting)
			if err != nil {
				return false, err
			}
			if !changed {
				continue
			}
			changing = append(changing, e)
		}
		tested = append(tested, e)
	}
	if len(changing) == 0 {
		return false, nil
	}
	if c.Forced {
		if err := checkForced(m.Map, changing); err != nil {
			return false, err
		}
	}
	if err := checkSeen(m.Map, tested); err != nil {
		return false, err
	}
	if c.SettingsVersion != nil && *c.SettingsVersion < m.AdminsVersion {
		return false, ErrAdminsChanged
	}
	for _, e := range changing {
		if k := KeyOf(e.Setting.Key); k.Kind == KindPin {
			if err := m.editPin(c, k, e.Setting.GetPin()); err != nil {
				return false, fmt.Errorf("%v: %w", k, err)
			}
		}
	}
	old := m.Settings
	m.Settings, m.Teams = d.settings(old), d.sortedTeams()
	m.markTeams(old)
	if next := m.Settings.GetPolicy(); !c.AllowOverlap && next != old.GetPolicy() {
		if err := policy.CheckOverlap(old.GetPolicy(), next); err != nil {
			return false, ruleErrorf("policy", "is ambiguous: %v", err)
		}
	}
	return true, nil
}

// checkEdits validates the form of a request. Validate checks the values once they are part of the map.
func checkEdits(c *placementv1.ChangeSettingsRequest) error {
	// The limit leaves room for the actor that a gateway substitutes.
	if size := proto.Size(&placementv1.ChangeSettingsRequest{Edits: c.Edits}); size > MaxSettingsUpdateBytes {
		return ruleErrorf("edits", "must have at most %d bytes, got %d", MaxSettingsUpdateBytes, size)
	}
	if hasUnknownFields(c) {
		return ruleErrorf("edits", "have fields that this server does not know; upgrade the cluster first")
	}
	seen := make(map[Key]bool, len(c.Edits))
	for i, e := range c.Edits {
		s := e.GetSetting()
		k, rule := KeyOf(s.GetKey()), ""
		switch v := valueOf(s); {
		case kindNames[k.Kind] == "":
			rule = "must have a key of a known kind"
		case seen[k]:
			rule = "must not repeat the key of another edit"
		case v != nil && KeyOf(SettingOf(v).Key) != k,
			v == nil && s.Value != nil && (!s.GetListed() || new(draft).listOf(k.Kind) == nil):
			rule = "must have a value that matches its key"
		case s.Before != nil && (s.GetIdentity() == nil || *s.Before == k.Name):
			rule = "may set before only for an identity, and only to another identity"
		}
		if rule != "" {
			return ruleErrorf(fmt.Sprintf("edits[%d]", i), "%s: %v", rule, k)
		}
		seen[k] = true
	}
	return nil
}

// edit puts a copy of s into the draft, unless the draft already has an equivalent.
func (d *draft) edit(s *placementv1.Setting) (changed bool, _ error) {
	moves := false
	if s.Before != nil {
		next := d.position(*s.Before)
		if next == len(d.identities) && *s.Before != "" {
			return false, fmt.Errorf("%w: the %v is to precede the identity %.64q, which does not exist", ErrStale,
				KeyOf(s.Key), *s.Before)
		}
		moves = d.position(s.Key.Name)+1 != next
	}
	if !moves && SameSetting(d.get(KeyOf(s.Key)), s) {
		return false, nil
	}
	s = proto.CloneOf(s)
	if id := s.GetIdentity(); id != nil {
		at := d.position(id.Name)
		policy.RecordWithdrawals(&placementv1.Policy{Identities: d.identities[at:min(at+1, len(d.identities))]},
			&placementv1.Policy{Identities: []*placementv1.Identity{id}})
	}
	d.put(s)
	return true, nil
}

// editPin sets the pin with the key k to p, or removes that pin if p is nil.
func (m *mutableMap) editPin(c *placementv1.ChangeSettingsRequest, k Key, p *placementv1.Pin) error {
	if p == nil {
		_, err := m.removePin(&placementv1.RemovePinRequest{Prefix: k.Name})
		return err
	}
	old, region := find(m.Pins, func(o *placementv1.Pin) bool { return o.Prefix == k.Name }), p.Region
	if old.GetAutomatic() && p.Automatic && !slices.Contains(p.Fallbacks, old.Region) {
		region = old.Region
	}
	// A file that predates a promotion would move the locks back to the lost region.
	if last, undo := lastChangeOf(m.Map, k, 0); last.GetPromotion() && undo.GetPin().GetRegion() == region {
		return ruleErrorf("region", "must not be %s, from which %s promoted the pin: write %s, or move the locks "+
			"back with mortise pin set", region, last.Actor, old.GetRegion())
	}
	_, err := m.putPin(&placementv1.SetPinRequest{
		Prefix: p.Prefix, Region: region, Fallbacks: &placementv1.Fallbacks{Regions: p.Fallbacks},
		Automatic: &p.Automatic, SurvivesRegion: &p.SurvivesRegion, Reason: c.Reason,
		Actor: cmp.Or(c.Actor, "an admin"), // an empty actor would be the balancer
	})
	return err
}

// PolicyAfter returns the policy that a request gives m, without validating the policy. The result is nil if it is
// empty, and the policy of m itself if the request does not change that policy.
func PolicyAfter(m *placementv1.Map, c *placementv1.ChangeSettingsRequest) (*placementv1.Policy, error) {
	if err := checkEdits(c); err != nil {
		return nil, err
	}
	d := draftOf(m)
	for _, e := range c.Edits {
		if KeyOf(e.Setting.Key).AffectsAccess() && !e.CheckOnly {
			if _, err := d.edit(e.Setting); err != nil {
				return nil, err
			}
		}
	}
	after := &placementv1.Map{Teams: d.teams, ClusterVersion: m.GetClusterVersion()}
	return WithTeams(d.policy(m.GetSettings().GetPolicy()), after), nil
}

// IsConflict reports whether a command was rejected because of a concurrent change.
func IsConflict(rejection error) bool {
	return slices.ContainsFunc([]error{ErrConflict, ErrSettingsChanged, ErrStale, ErrAdminsChanged},
		func(target error) bool { return errors.Is(rejection, target) })
}
