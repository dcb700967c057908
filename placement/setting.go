package placement

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/internal/tenancy/policy"
	"github.com/mortise-lock/mortise/internal/tenancy/quota"
	"google.golang.org/protobuf/proto"
)

// The kinds of settings.
const (
	KindTeam               = placementv1.SettingKind_SETTING_KIND_TEAM
	KindIssuer             = placementv1.SettingKind_SETTING_KIND_ISSUER
	KindIdentity           = placementv1.SettingKind_SETTING_KIND_IDENTITY
	KindClientQuota        = placementv1.SettingKind_SETTING_KIND_CLIENT_QUOTA
	KindNameQuota          = placementv1.SettingKind_SETTING_KIND_NAME_QUOTA
	KindPrefixQuota        = placementv1.SettingKind_SETTING_KIND_PREFIX_QUOTA
	KindPin                = placementv1.SettingKind_SETTING_KIND_PIN
	KindStrictOnly         = placementv1.SettingKind_SETTING_KIND_STRICT_ONLY
	KindRevokedKey         = placementv1.SettingKind_SETTING_KIND_REVOKED_KEY
	KindRevokedCertificate = placementv1.SettingKind_SETTING_KIND_REVOKED_CERTIFICATE
	KindRevokedToken       = placementv1.SettingKind_SETTING_KIND_REVOKED_TOKEN
	KindRevokedClaim       = placementv1.SettingKind_SETTING_KIND_REVOKED_CLAIM
	KindLimit              = placementv1.SettingKind_SETTING_KIND_LIMIT
)

var kindNames = map[placementv1.SettingKind]string{
	KindTeam: "team", KindIssuer: "issuer", KindIdentity: "identity", KindClientQuota: "client quota",
	KindNameQuota: "name quota", KindPrefixQuota: "prefix quota", KindPin: "pin",
	KindStrictOnly: "strict-only pattern", KindRevokedKey: "revoked key",
	KindRevokedCertificate: "revoked certificate", KindRevokedToken: "revoked token", KindRevokedClaim: "revoked claim",
	KindLimit: "limit",
}

// Key identifies a setting. It is the comparable form of placementv1.SettingKey.
type Key struct {
	Kind placementv1.SettingKind
	Name string
}

// KeyOf is the inverse of Key.Proto. k may be nil.
func KeyOf(k *placementv1.SettingKey) Key { return Key{k.GetKind(), k.GetName()} }

// Proto returns the protobuf form of k.
func (k Key) Proto() *placementv1.SettingKey {
	return &placementv1.SettingKey{Kind: k.Kind, Name: k.Name}
}

// String describes k for messages and audit records, so it never has a token or the whole hash of a token.
func (k Key) String() string {
	kind := kindNames[k.Kind]
	switch {
	case kind == "":
		return fmt.Sprintf("setting of the unknown kind %d", k.Kind)
	case k.Kind != KindRevokedToken:
		return fmt.Sprintf("%s %.600q", kind, k.Name)
	}
	if hash, ok := policy.ParseHash(k.Name); ok {
		return kind + " " + hash.Abbreviated()
	}
	return kind
}

// Compare orders keys by kind and name.
func (k Key) Compare(o Key) int {
	return cmp.Or(cmp.Compare(k.Kind, o.Kind), strings.Compare(k.Name, o.Name))
}

// IsRevocation reports whether the setting is part of the deny list.
func (k Key) IsRevocation() bool { return k.Kind >= KindRevokedKey && k.Kind <= KindRevokedClaim }

// AffectsAccess reports whether the setting is part of the access policy, or is a team, which can own an identity.
func (k Key) AffectsAccess() bool {
	return k.Kind == KindTeam || k.Kind == KindIssuer || k.Kind == KindIdentity || k.IsRevocation()
}

func quotaKey(q *placementv1.Quota) Key {
	switch q.GetScope() {
	case quota.Client:
		return Key{KindClientQuota, q.Pattern}
	case quota.Name:
		return Key{KindNameQuota, q.Pattern}
	case quota.Prefix:
		return Key{KindPrefixQuota, q.Pattern}
	}
	return Key{}
}

var claimEscaper = strings.NewReplacer("%", "%25", "=", "%3D")

func claimName(c *placementv1.ClaimMatch) string {
	return c.GetIssuer() + " " + claimEscaper.Replace(cmp.Or(c.GetClaim(), "sub")) + "=" + c.GetValue()
}

// SettingOf returns the setting whose value is v: a team, an issuer, an identity, a quota, a limit, a pin or a revoked
// claim. The setting shares memory with v.
func SettingOf(v proto.Message) *placementv1.Setting {
	var k Key
	s := new(placementv1.Setting)
	switch v := v.(type) {
	case *placementv1.Team:
		k, s.Value = Key{KindTeam, v.GetName()}, &placementv1.Setting_Team{Team: v}
	case *placementv1.Issuer:
		k, s.Value = Key{KindIssuer, v.GetName()}, &placementv1.Setting_Issuer{Issuer: v}
	case *placementv1.Identity:
		if len(v.GetWithdrawn()) > 0 {
			v = proto.CloneOf(v)
			v.Withdrawn = nil
		}
		k, s.Value = Key{KindIdentity, v.GetName()}, &placementv1.Setting_Identity{Identity: v}
	case *placementv1.Quota:
		k, s.Value = quotaKey(v), &placementv1.Setting_Quota{Quota: v}
	case *placementv1.Limit:
		k, s.Value = Key{KindLimit, v.GetPattern()}, &placementv1.Setting_Limit{Limit: v}
	case *placementv1.Pin:
		k, s.Value = Key{KindPin, v.GetPrefix()}, &placementv1.Setting_Pin{Pin: &placementv1.Pin{
			Prefix: v.GetPrefix(), Region: v.GetRegion(), Fallbacks: v.GetFallbacks(), Automatic: v.GetAutomatic(),
			SurvivesRegion: v.GetSurvivesRegion(),
		}}
	case *placementv1.ClaimMatch:
		k, s.Value = Key{KindRevokedClaim, claimName(v)}, &placementv1.Setting_Claim{Claim: v}
	}
	s.Key = k.Proto()
	return s
}

// Listed returns the setting for a strict-only pattern, or for a revoked key, certificate or token.
func Listed(k Key) *placementv1.Setting {
	return &placementv1.Setting{Key: k.Proto(), Value: &placementv1.Setting_Listed{Listed: true}}
}

// Absent returns the setting that removes k.
func Absent(k Key) *placementv1.Setting { return &placementv1.Setting{Key: k.Proto()} }

// valueOf returns the argument of SettingOf, or nil if s is absent or listed.
func valueOf(s *placementv1.Setting) proto.Message {
	switch v := s.GetValue().(type) {
	case *placementv1.Setting_Team:
		return v.Team
	case *placementv1.Setting_Issuer:
		return v.Issuer
	case *placementv1.Setting_Identity:
		return v.Identity
	case *placementv1.Setting_Quota:
		return v.Quota
	case *placementv1.Setting_Limit:
		return v.Limit
	case *placementv1.Setting_Pin:
		return v.Pin
	case *placementv1.Setting_Claim:
		return v.Claim
	}
	return nil
}

// ListSettings returns the settings of m by kind, with the identities in the order of the policy. The result shares
// memory with m.
func ListSettings(m *placementv1.Map) []*placementv1.Setting { return draftOf(m).list() }

// IndexSettings returns the result of ListSettings by key.
func IndexSettings(m *placementv1.Map) map[Key]*placementv1.Setting { return draftOf(m).index() }

// SameSetting reports whether two states of one setting have the same effect. nil is absent. Setting.before is ignored.
func SameSetting(a, b *placementv1.Setting) bool {
	switch {
	case a.GetValue() == nil || b.GetValue() == nil:
		return a.GetValue() == nil && b.GetValue() == nil
	case valueOf(a) == valueOf(b):
		return true
	}
	switch KeyOf(a.Key).Kind {
	case KindTeam:
		return slices.Equal(keysOf(a.GetTeam()), keysOf(b.GetTeam()))
	case KindIdentity:
		return slices.Equal(statementsOf(a.GetIdentity()), statementsOf(b.GetIdentity()))
	case KindPin:
		return samePin(a.GetPin(), b.GetPin())
	case KindRevokedClaim:
		return true // the key has all of the value
	}
	return proto.Equal(valueOf(a), valueOf(b))
}

// statementsOf returns the credentials and grants of an identity as a sorted set.
func statementsOf(id *placementv1.Identity) []string {
	all := []string{fmt.Sprint("anonymous ", id.GetAnonymous())}
	for _, san := range id.GetCertificates() {
		all = append(all, "certificate "+san)
	}
	for _, t := range id.GetTokens() {
		all = append(all, fmt.Sprintf("token %q %s", t.GetHash(), t.GetExpires()))
	}
	for _, c := range id.GetOidc() {
		all = append(all, "claim "+claimName(c))
	}
	for _, g := range id.GetGrants() {
		for _, verb := range g.GetVerbs() {
			all = append(all, fmt.Sprintf("grant %q %s", g.GetPrefix(), verb))
		}
	}
	slices.Sort(all)
	return slices.Compact(all)
}

// samePin ignores what the balancer does to an automatic pin: it changes the region, and if the new region is a
// fallback, it puts the old region in that place.
func samePin(a, b *placementv1.Pin) bool {
	if a.GetAutomatic() != b.GetAutomatic() || a.GetSurvivesRegion() != b.GetSurvivesRegion() {
		return false
	}
	if !a.GetAutomatic() || a.Region == b.Region {
		return a.GetRegion() == b.GetRegion() && slices.Equal(a.GetFallbacks(), b.GetFallbacks())
	}
	regions := func(p *placementv1.Pin) []string {
		return slices.Sorted(slices.Values(append([]string{p.Region}, p.Fallbacks...)))
	}
	return slices.Equal(a.Fallbacks, b.Fallbacks) || slices.Equal(regions(a), regions(b))
}
