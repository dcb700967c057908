package placement

import (
	"slices"
	"strings"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/internal/tenancy/quota"
	"google.golang.org/protobuf/proto"
)

// draft holds the settings of a map while they are edited. It owns its lists but shares their elements, and it
// validates nothing.
type draft struct {
	teams                      []*placementv1.Team
	issuers                    []*placementv1.Issuer
	identities                 []*placementv1.Identity
	quotas                     []*placementv1.Quota
	limits                     []*placementv1.Limit
	pins                       []*placementv1.Pin
	patterns                   []string
	keys, certificates, tokens []string
	claims                     []*placementv1.ClaimMatch
}

func draftOf(m *placementv1.Map) *draft {
	doc := m.GetSettings().GetPolicy()
	revoked := doc.GetRevoked()
	return &draft{
		teams: slices.Clone(m.GetTeams()), pins: slices.Clone(m.GetPins()),
		issuers: slices.Clone(doc.GetIssuers()), identities: slices.Clone(doc.GetIdentities()),
		quotas:   slices.Clone(m.GetSettings().GetQuotas().GetQuotas()),
		limits:   slices.Clone(m.GetSettings().GetLimits().GetLimits()),
		patterns: slices.Clone(m.GetSettings().GetStrictOnly().GetPatterns()),
		keys:     slices.Clone(revoked.GetKeys()), certificates: slices.Clone(revoked.GetCertificates()),
		tokens: slices.Clone(revoked.GetTokens()), claims: slices.Clone(revoked.GetOidc()),
	}
}

func (d *draft) list() []*placementv1.Setting {
	all := appendSettings(nil, d.teams)
	all = appendSettings(all, d.issuers)
	all = appendSettings(all, d.identities)
	all = appendSettings(all, d.quotas)
	all = appendSettings(all, d.pins)
	for kind := KindStrictOnly; kind <= KindRevokedToken; kind++ {
		for _, name := range *d.listOf(kind) {
			all = append(all, Listed(Key{kind, name}))
		}
	}
	return appendSettings(appendSettings(all, d.claims), d.limits)
}

func appendSettings[V proto.Message](all []*placementv1.Setting, values []V) []*placementv1.Setting {
	for _, v := range values {
		all = append(all, SettingOf(v))
	}
	return all
}

func (d *draft) index() map[Key]*placementv1.Setting {
	all := d.list()
	index := make(map[Key]*placementv1.Setting, len(all))
	for _, s := range all {
		index[KeyOf(s.Key)] = s
	}
	return index
}

// without returns a draft with the elements of d that other does not share. A change replaces few of many elements.
func (d *draft) without(other *draft) *draft {
	return &draft{
		teams: unshared(d.teams, other.teams), issuers: unshared(d.issuers, other.issuers),
		identities: unshared(d.identities, other.identities), quotas: unshared(d.quotas, other.quotas),
		pins: unshared(d.pins, other.pins), patterns: unshared(d.patterns, other.patterns),
		keys: unshared(d.keys, other.keys), certificates: unshared(d.certificates, other.certificates),
		tokens: unshared(d.tokens, other.tokens), claims: unshared(d.claims, other.claims),
		limits: unshared(d.limits, other.limits),
	}
}

func unshared[V comparable](list, other []V) []V {
	if slices.Equal(list, other) {
		return nil
	}
	shared := make(map[V]bool, len(other))
	for _, v := range other {
		shared[v] = true
	}
	return slices.DeleteFunc(slices.Clone(list), func(v V) bool { return shared[v] })
}

// get returns a setting of a known kind, or nil if it is absent.
func (d *draft) get(k Key) *placementv1.Setting {
	switch k.Kind {
	case KindTeam:
		return getElement(d.teams, (*placementv1.Team).GetName, k.Name)
	case KindIssuer:
		return getElement(d.issuers, (*placementv1.Issuer).GetName, k.Name)
	case KindIdentity:
		return getElement(d.identities, (*placementv1.Identity).GetName, k.Name)
	case KindClientQuota, KindNameQuota, KindPrefixQuota:
		return getElement(d.quotas, quotaKey, k)
	case KindLimit:
		return getElement(d.limits, (*placementv1.Limit).GetPattern, k.Name)
	case KindPin:
		return getElement(d.pins, (*placementv1.Pin).GetPrefix, k.Name)
	case KindRevokedClaim:
		return getElement(d.claims, claimName, k.Name)
	}
	if slices.Contains(*d.listOf(k.Kind), k.Name) {
		return Listed(k)
	}
	return nil
}

func getElement[V proto.Message, K comparable](list []V, keyOf func(V) K, key K) *placementv1.Setting {
	if i := slices.IndexFunc(list, func(v V) bool { return keyOf(v) == key }); i >= 0 {
		return SettingOf(list[i])
	}
	return nil
}

// put adds, replaces or removes a setting, whose value must match its key. It appends an identity whose next identity
// does not exist.
func (d *draft) put(s *placementv1.Setting) {
	k, present := KeyOf(s.Key), s.Value != nil
	switch k.Kind {
	case KindTeam:
		d.teams = putElement(d.teams, (*placementv1.Team).GetName, k.Name, s.GetTeam(), present)
	case KindIssuer:
		d.issuers = putElement(d.issuers, (*placementv1.Issuer).GetName, k.Name, s.GetIssuer(), present)
	case KindIdentity:
		name, placed := (*placementv1.Identity).GetName, present && s.Before != nil
		d.identities = putElement(d.identities, name, k.Name, s.GetIdentity(), present && !placed)
		if placed {
			d.identities = slices.Insert(d.identities, d.position(*s.Before), s.GetIdentity())
		}
	case KindClientQuota, KindNameQuota, KindPrefixQuota:
		d.quotas = putElement(d.quotas, quotaKey, k, s.GetQuota(), present)
	case KindLimit:
		d.limits = putElement(d.limits, (*placementv1.Limit).GetPattern, k.Name, s.GetLimit(), present)
	case KindPin:
		d.pins = putElement(d.pins, (*placementv1.Pin).GetPrefix, k.Name, s.GetPin(), present)
	case KindRevokedClaim:
		d.claims = putElement(d.claims, claimName, k.Name, s.GetClaim(), present)
	default:
		list := d.listOf(k.Kind)
		*list = putElement(*list, func(name string) string { return name }, k.Name, k.Name, present)
	}
}

// listOf returns the list for a kind whose value is Setting.listed, or else nil.
func (d *draft) listOf(kind placementv1.SettingKind) *[]string {
	switch kind {
	case KindStrictOnly:
		return &d.patterns
	case KindRevokedKey:
		return &d.keys
	case KindRevokedCertificate:
		return &d.certificates
	case KindRevokedToken:
		return &d.tokens
	}
	return nil
}

func putElement[V any, K comparable](list []V, keyOf func(V) K, key K, v V, present bool) []V {
	matches := func(v V) bool { return keyOf(v) == key }
	if !present {
		return slices.DeleteFunc(list, matches) // a deny list may have duplicates
	}
	if i := slices.IndexFunc(list, matches); i >= 0 {
		list[i] = v
		return list
	}
	return append(list, v)
}

// position returns the index of the named identity, or the number of identities if there is no such identity.
func (d *draft) position(name string) int {
	if i := slices.IndexFunc(d.identities, func(id *placementv1.Identity) bool { return id.Name == name }); i >= 0 {
		return i
	}
	return len(d.identities)
}

// policy returns the draft's policy, or nil if it is empty. It returns old if no element has been replaced.
func (d *draft) policy(old *placementv1.Policy) *placementv1.Policy {
	r := old.GetRevoked()
	if slices.Equal(d.issuers, old.GetIssuers()) && slices.Equal(d.identities, old.GetIdentities()) &&
		slices.Equal(d.keys, r.GetKeys()) && slices.Equal(d.certificates, r.GetCertificates()) &&
		slices.Equal(d.tokens, r.GetTokens()) && slices.Equal(d.claims, r.GetOidc()) {
		return old
	}
	doc := &placementv1.Policy{Issuers: d.issuers, Identities: d.identities, Teams: old.GetTeams()}
	if len(d.keys)+len(d.certificates)+len(d.tokens)+len(d.claims) > 0 {
		doc.Revoked = &placementv1.Revoked{Keys: d.keys, Certificates: d.certificates, Tokens: d.tokens, Oidc: d.claims}
	} else if len(d.issuers)+len(d.identities) == 0 {
		return nil
	}
	return doc
}

// settings returns the successor of old, which may be nil. It shares the unchanged sections with old, and is old if
// there are no others. The draft must not be edited afterwards.
func (d *draft) settings(old *placementv1.Settings) *placementv1.Settings {
	next := shallowCopy(old)
	next.Version++
	next.Policy = d.policy(next.Policy)
	if !slices.Equal(d.quotas, next.Quotas.GetQuotas()) {
		next.Quotas = nil
		if len(d.quotas) > 0 {
			slices.SortFunc(d.quotas, quota.Compare)
			next.Quotas = &placementv1.Quotas{Quotas: d.quotas}
		}
	}
	if !slices.Equal(d.patterns, next.StrictOnly.GetPatterns()) {
		next.StrictOnly = nil
		if len(d.patterns) > 0 {
			slices.Sort(d.patterns)
			next.StrictOnly = &placementv1.StrictOnly{Patterns: d.patterns}
		}
	}
	if !slices.Equal(d.limits, next.Limits.GetLimits()) {
		next.Limits = nil
		if len(d.limits) > 0 {
			slices.SortFunc(d.limits, compareLimits)
			next.Limits = &placementv1.Limits{Limits: d.limits}
		}
	}
	if next.Policy == old.GetPolicy() && next.Quotas == old.GetQuotas() && next.StrictOnly == old.GetStrictOnly() &&
		next.Limits == old.GetLimits() {
		return old
	}
	return next
}

// sortedTeams returns the draft's teams in the order of Map.teams.
func (d *draft) sortedTeams() []*placementv1.Team {
	slices.SortFunc(d.teams, func(a, b *placementv1.Team) int { return strings.Compare(a.Name, b.Name) })
	return d.teams
}

// view returns a map that has only the draft's settings. The draft must not be edited afterwards.
func (d *draft) view() *placementv1.Map {
	return &placementv1.Map{Teams: d.teams, Pins: d.pins, Settings: d.settings(nil)}
}
