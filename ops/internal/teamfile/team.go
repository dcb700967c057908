// Package teamfile reads and writes the files in which admins keep a cluster's settings: team files and policy files.
// It also plans the edits that make a cluster match a set of team files. See docs/operate/teams.md.
package teamfile

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/internal/tenancy/policy"
	"github.com/mortise-lock/mortise/internal/tenancy/quota"
	"github.com/mortise-lock/mortise/placement"
	"github.com/mortise-lock/mortise/proto/textfile"
	"google.golang.org/protobuf/proto"
)

// maxTeamBytes bounds the encoded settings of a team, so that one request can replace all of them.
const maxTeamBytes = placement.MaxSettingsUpdateBytes / 2

// Team is a team file.
type Team struct {
	Name string
	// File names the file in messages.
	File string
	// Revision is that of the settings from which the file was written, if it has one.
	Revision Revision
	// Removed is set if the file removes the team. Settings is then empty.
	Removed  bool
	Settings []*placementv1.Setting
	// Revoked has the file's entries of the deny list, which have no owner.
	Revoked []*placementv1.Setting

	// noIdentity is set if the file says that the team has no identity, as opposed to omitting the identity.
	noIdentity bool
	// outside has the rules that the file marks as outside the team's own names.
	outside map[rule]bool
}

// teamDocument has the keys of a team file.
type teamDocument struct {
	Team         string                     `json:"team"`
	Revision     Revision                   `json:"revision,omitzero"`
	Removed      bool                       `json:"removed,omitempty"`
	Certificates []string                   `json:"certificates,omitempty"`
	Tokens       []*placementv1.StaticToken `json:"tokens,omitempty"`
	Oidc         []*placementv1.ClaimMatch  `json:"oidc,omitempty"`
	Anonymous    bool                       `json:"anonymous,omitempty"`
	Grants       []*grantDocument           `json:"grants,omitempty"`
	Quotas       []*quotaDocument           `json:"quotas,omitempty"`
	Limits       []*limitDocument           `json:"limits,omitempty"`
	Pins         []*pinDocument             `json:"pins,omitempty"`
	StrictOnly   []*patternDocument         `json:"strict_only,omitempty"`
	Issuers      []*placementv1.Issuer      `json:"issuers,omitempty"`
	Revoked      *placementv1.Revoked       `json:"revoked,omitempty"`
}

type grantDocument struct {
	Prefix  *string  `json:"prefix"`
	Verbs   []string `json:"verbs"`
	Outside bool     `json:"outside,omitempty"`
}

// patternDocument is written as its pattern alone, unless it is outside the team's names.
type patternDocument struct {
	Pattern string `json:"pattern"`
	Outside bool   `json:"outside"`
}

func (d *patternDocument) UnmarshalText(text []byte) error {
	d.Pattern = string(text)
	return nil
}

func (d *patternDocument) MarshalJSON() ([]byte, error) {
	if !d.Outside {
		return json.Marshal(d.Pattern)
	}
	type mapping patternDocument
	return json.Marshal(mapping(*d))
}

func (d *patternDocument) setting() (*placementv1.Setting, error) {
	return placement.Listed(placement.Key{Kind: placement.KindStrictOnly, Name: d.Pattern}), CheckPattern(d.Pattern)
}

// entry is an element of a list of settings.
type entry interface {
	setting() (*placementv1.Setting, error)
	isOutside() bool
}

func (d *patternDocument) isOutside() bool { return d.Outside }
func (d *quotaDocument) isOutside() bool   { return d.Outside }
func (d *limitDocument) isOutside() bool   { return d.Outside }
func (d *pinDocument) isOutside() bool     { return d.Outside }

type quotaDocument struct {
	Client     *string `json:"client,omitempty"`
	Name       *string `json:"name,omitempty"`
	Prefix     *string `json:"prefix,omitempty"`
	Rate       *uint32 `json:"rate,omitempty"`
	Burst      *uint32 `json:"burst,omitempty"`
	Sessions   *uint32 `json:"sessions,omitempty"`
	Holds      *uint32 `json:"holds,omitempty"`
	Waiters    *uint32 `json:"waiters,omitempty"`
	MaxTTL     *millis `json:"max_ttl,omitempty"`
	MaxMinHold *millis `json:"max_min_hold,omitempty"`
	Outside    bool    `json:"outside,omitempty"`
}

type pinDocument struct {
	Prefix    *string  `json:"prefix"`
	Region    string   `json:"region"`
	Survive   string   `json:"survive,omitempty"`
	Fallbacks []string `json:"fallbacks,omitempty"`
	Automatic bool     `json:"automatic,omitempty"`
	Outside   bool     `json:"outside,omitempty"`
}

// millis is a limit on a duration.
type millis uint32

func (m *millis) MarshalText() ([]byte, error) {
	return []byte((time.Duration(*m) * time.Millisecond).String()), nil
}

func (m *millis) UnmarshalText(text []byte) error {
	d, err := textfile.Duration(string(text))
	if err == nil {
		*(*uint32)(m), err = LimitMillis(d)
	}
	return err
}

// ParseTeam parses the text of a team file, and makes the checks that need neither a cluster nor other files. Its
// errors start with the file's name.
func ParseTeam(file string, text []byte) (*Team, error) {
	var doc teamDocument
	root, err := unmarshal(text, &doc, false)
	if err != nil {
		return nil, inFile(file, err)
	}
	if doc.Removed { // the other keys may stay in the file, and other teams may take their settings
		doc = teamDocument{Team: doc.Team, Revision: doc.Revision, Removed: true, Revoked: doc.Revoked}
	}
	t := &Team{
		Name: strings.TrimSpace(doc.Team), File: file, Revision: doc.Revision, Removed: doc.Removed,
		noIdentity: doc.Grants != nil, outside: map[rule]bool{},
	}
	if err := t.addAll(&doc); err != nil {
		return nil, inFile(file, locate(root, err))
	}
	return t, nil
}

// addAll converts the document. Its errors start with the path of a field.
func (t *Team) addAll(doc *teamDocument) error {
	paths, size := map[placement.Key]string{}, 0
	add := func(path string, s *placementv1.Setting) error {
		k := placement.KeyOf(s.Key)
		if earlier, found := paths[k]; found {
			return fmt.Errorf("%s repeats the %v of %s", path, k, earlier)
		}
		size += proto.Size(s) + proto.Size(s.Key)
		if size > maxTeamBytes {
			return fmt.Errorf("a team's settings must take at most %d KiB; divide the team", maxTeamBytes>>10)
		}
		paths[k], t.Settings = path, append(t.Settings, s)
		return nil
	}
	id := &placementv1.Identity{
		Name: t.Name, Certificates: doc.Certificates, Tokens: doc.Tokens, Oidc: doc.Oidc, Anonymous: doc.Anonymous,
	}
	for _, g := range doc.Grants {
		id.Grants = append(id.Grants, &placementv1.Grant{Prefix: g.Prefix, Verbs: g.Verbs})
		if g.Outside && g.Prefix != nil {
			t.outside[grantRule(*g.Prefix)] = true
		}
	}
	normalizeIssuers(doc.Issuers)
	if err := cmp.Or(normalizeRevoked(doc.Revoked), checkIdentity(id, doc.Issuers, doc.Revoked)); err != nil {
		return err
	}
	t.Revoked = revocationsOf(doc.Revoked)
	for i, issuer := range doc.Issuers {
		if err := add(fmt.Sprintf("issuers[%d]", i), placement.SettingOf(issuer)); err != nil {
			return err
		}
	}
	if hasCredential(id) || len(id.Grants) > 0 {
		if err := add("team", placement.SettingOf(id)); err != nil {
			return err
		}
	}
	return cmp.Or(addList(t, "quotas", doc.Quotas, add), addList(t, "limits", doc.Limits, add),
		addList(t, "pins", doc.Pins, add), addList(t, "strict_only", doc.StrictOnly, add))
}

func addList[E entry](t *Team, key string, list []E, add func(string, *placementv1.Setting) error) error {
	for i, e := range list {
		path := fmt.Sprintf("%s[%d]", key, i)
		s, err := e.setting()
		if err != nil {
			return fmt.Errorf("%s: %w", path, err)
		}
		if err := add(path, s); err != nil {
			return err
		}
		if e.isOutside() {
			t.outside[rule(placement.KeyOf(s.Key))] = true
		}
	}
	return nil
}

// checkIdentity normalizes and validates a team's identity, issuers and revocations.
func checkIdentity(id *placementv1.Identity, issuers []*placementv1.Issuer, revoked *placementv1.Revoked) error {
	if err := normalizeIdentity(id); err != nil {
		return err
	}
	if err := compile([]*placementv1.Identity{id}, issuers, revoked); err != nil {
		text := strings.TrimPrefix(err.Error(), "identities["+id.Name+"].")
		return errors.New(strings.Replace(text, "identities[0].name", "team", 1))
	}
	for i, g := range id.Grants {
		if err := CheckPrefix(g.GetPrefix()); err != nil {
			return fmt.Errorf("grants[%d].%w", i, err)
		}
	}
	return nil
}

// compile validates a part of a policy. The cluster may have further issuers, so the claims may name any issuer.
func compile(identities []*placementv1.Identity, issuers []*placementv1.Issuer, revoked *placementv1.Revoked) error {
	doc := &placementv1.Policy{Identities: identities, Issuers: slices.Clip(issuers), Revoked: revoked}
	for _, id := range identities {
		if err := assumeIssuers(doc, "oidc", id.Oidc); err != nil {
			return err
		}
	}
	if err := assumeIssuers(doc, "revoked.oidc", revoked.GetOidc()); err != nil {
		return err
	}
	_, err := policy.Compile(doc)
	return err
}

// assumeIssuers adds the issuers that the claims name, and that doc lacks.
func assumeIssuers(doc *placementv1.Policy, path string, claims []*placementv1.ClaimMatch) error {
	for i, c := range claims {
		known := slices.ContainsFunc(doc.Issuers, func(e *placementv1.Issuer) bool { return e.Name == c.Issuer })
		if known || len(doc.Issuers) >= policy.MaxIssuers {
			continue
		}
		assumed := &placementv1.Issuer{Name: c.Issuer, Url: "https://issuer.invalid/" + c.Issuer, Audience: "-"}
		alone := &placementv1.Policy{Issuers: []*placementv1.Issuer{assumed}, Identities: placeholder}
		if _, err := policy.Compile(alone); err != nil {
			return fmt.Errorf("%s[%d].issuer must be the name of an issuer, not its URL, got %.80q", path, i, c.Issuer)
		}
		doc.Issuers = append(doc.Issuers, assumed)
	}
	return nil
}

var placeholder = []*placementv1.Identity{{Name: "-"}}

func (d *quotaDocument) subjects() map[quota.Scope]**string {
	return map[quota.Scope]**string{quota.Client: &d.Client, quota.Name: &d.Name, quota.Prefix: &d.Prefix}
}

func (d *quotaDocument) setting() (*placementv1.Setting, error) {
	q := &placementv1.Quota{
		Rate: d.Rate, Burst: d.Burst, Sessions: d.Sessions, Holds: d.Holds, Waiters: d.Waiters,
		MaxTtlMs: (*uint32)(d.MaxTTL), MaxMinHoldMs: (*uint32)(d.MaxMinHold),
	}
	if proto.Size(q) == 0 {
		return nil, errors.New("a quota needs at least one limit, such as rate")
	}
	subjects := 0
	for scope, pattern := range d.subjects() {
		if *pattern != nil {
			q.Scope, q.Pattern, subjects = scope, **pattern, subjects+1
		}
	}
	if subjects != 1 {
		return nil, errors.New("a quota needs exactly one of client, name and prefix")
	}
	if err := CheckQuota(q); err != nil {
		return nil, err
	}
	return placement.SettingOf(q), nil
}

func (d *pinDocument) setting() (*placementv1.Setting, error) {
	normalizeAll(d.Fallbacks, strings.TrimSpace)
	p := &placementv1.Pin{Region: strings.TrimSpace(d.Region), Fallbacks: d.Fallbacks, Automatic: d.Automatic}
	goal := keyword(d.Survive)
	p.SurvivesRegion = goal == placement.GoalName(true)
	switch {
	case d.Prefix == nil:
		return nil, errors.New(`prefix must be set; "" is the default pin`)
	case p.Region == "":
		return nil, errors.New("region must be set")
	case goal != "" && goal != placement.GoalName(p.SurvivesRegion):
		return nil, fmt.Errorf("survive must be zone or region, got %.40q", d.Survive)
	case p.SurvivesRegion && (p.Automatic || len(p.Fallbacks) > 0):
		return nil, errors.New("automatic and fallbacks do not apply to the survival goal region")
	case slices.Contains(p.Fallbacks, p.Region):
		return nil, errors.New("fallbacks must not contain the home region")
	}
	p.Prefix = *d.Prefix
	return placement.SettingOf(p), CheckPrefix(p.Prefix)
}

// Warnings describes the rules that probably match nothing.
func (t *Team) Warnings(now time.Time) (warnings []string) {
	for _, s := range t.Settings {
		switch k := placement.KeyOf(s.Key); k.Kind {
		case placement.KindIdentity:
			warnings = slices.Concat(warnings, identityWarnings(s.GetIdentity(), now), t.openPrefixes())
		case placement.KindStrictOnly, placement.KindNameQuota, placement.KindLimit:
			warnings = append(warnings, PatternWarnings(k.Name)...)
		default:
		}
	}
	return warnings
}
