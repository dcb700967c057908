// Package teamfile reads and writes the files in which admins keep a cluster's settings: team files and policy files.
// It also plans the edits that make a cluster match a set of team files. See docs/operate/teams.md.
package teamfile

import (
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
	Settings []*placementv1.Setting
}

// teamDocument has the keys of a team file.
type teamDocument struct {
	Team         string                     `json:"team"`
	Revision     Revision                   `json:"revision,omitzero"`
	Certificates []string                   `json:"certificates,omitempty"`
	Tokens       []*placementv1.StaticToken `json:"tokens,omitempty"`
	Oidc         []*placementv1.ClaimMatch  `json:"oidc,omitempty"`
	Anonymous    bool                       `json:"anonymous,omitempty"`
	Grants       []*placementv1.Grant       `json:"grants,omitempty"`
	Quotas       []*quotaDocument           `json:"quotas,omitempty"`
	Pins         []*pinDocument             `json:"pins,omitempty"`
	StrictOnly   []string                   `json:"strict_only,omitempty"`
	Issuers      []*placementv1.Issuer      `json:"issuers,omitempty"`
}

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
}

type pinDocument struct {
	Prefix    *string  `json:"prefix"`
	Region    string   `json:"region"`
	Survive   string   `json:"survive,omitempty"`
	Fallbacks []string `json:"fallbacks,omitempty"`
	Automatic bool     `json:"automatic,omitempty"`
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
	t := &Team{Name: strings.TrimSpace(doc.Team), File: file, Revision: doc.Revision}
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
		Grants: doc.Grants,
	}
	normalizeIssuers(doc.Issuers)
	if err := checkIdentity(id, doc.Issuers); err != nil {
		return err
	}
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
	if err := addList("quotas", doc.Quotas, (*quotaDocument).setting, add); err != nil {
		return err
	}
	if err := addList("pins", doc.Pins, (*pinDocument).setting, add); err != nil {
		return err
	}
	return addList("strict_only", doc.StrictOnly, func(pattern string) (*placementv1.Setting, error) {
		return placement.Listed(placement.Key{Kind: placement.KindStrictOnly, Name: pattern}), CheckPattern(pattern)
	}, add)
}

func addList[T any](
	key string, list []T, convert func(T) (*placementv1.Setting, error), add func(string, *placementv1.Setting) error,
) error {
	for i, entry := range list {
		path := fmt.Sprintf("%s[%d]", key, i)
		s, err := convert(entry)
		if err != nil {
			return fmt.Errorf("%s: %w", path, err)
		}
		if err := add(path, s); err != nil {
			return err
		}
	}
	return nil
}

// checkIdentity normalizes and validates a team's identity and issuers.
func checkIdentity(id *placementv1.Identity, issuers []*placementv1.Issuer) error {
	if err := normalizeIdentity(id); err != nil {
		return err
	}
	if err := compile([]*placementv1.Identity{id}, issuers); err != nil {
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

// compile validates a part of a policy. The cluster may have further issuers, so the identities may name any issuer.
func compile(identities []*placementv1.Identity, issuers []*placementv1.Issuer) error {
	doc := &placementv1.Policy{Identities: identities, Issuers: slices.Clip(issuers)}
	for _, id := range identities {
		for i, c := range id.Oidc {
			known := slices.ContainsFunc(doc.Issuers, func(e *placementv1.Issuer) bool { return e.Name == c.Issuer })
			if known || len(doc.Issuers) >= policy.MaxIssuers {
				continue
			}
			assumed := &placementv1.Issuer{Name: c.Issuer, Url: "https://issuer.invalid/" + c.Issuer, Audience: "-"}
			alone := &placementv1.Policy{Issuers: []*placementv1.Issuer{assumed}, Identities: placeholder}
			if _, err := policy.Compile(alone); err != nil {
				return fmt.Errorf("oidc[%d].issuer must be the name of an issuer, not its URL, got %.80q", i, c.Issuer)
			}
			doc.Issuers = append(doc.Issuers, assumed)
		}
	}
	_, err := policy.Compile(doc)
	return err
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
			warnings = append(warnings, identityWarnings(s.GetIdentity(), now)...)
		case placement.KindStrictOnly, placement.KindNameQuota:
			warnings = append(warnings, PatternWarnings(k.Name)...)
		default:
		}
	}
	return warnings
}

// Document returns the file's content for encoding/json.
func (t *Team) Document() any {
	doc := teamDocument{Team: t.Name, Revision: t.Revision}
	for _, s := range t.Settings {
		switch v := s.Value.(type) {
		case *placementv1.Setting_Issuer:
			doc.Issuers = append(doc.Issuers, v.Issuer)
		case *placementv1.Setting_Identity:
			id := v.Identity
			doc.Certificates, doc.Tokens, doc.Oidc = id.Certificates, id.Tokens, id.Oidc
			doc.Anonymous, doc.Grants = id.Anonymous, id.Grants
		case *placementv1.Setting_Quota:
			q := v.Quota
			d := &quotaDocument{
				Rate: q.Rate, Burst: q.Burst, Sessions: q.Sessions, Holds: q.Holds, Waiters: q.Waiters,
				MaxTTL: (*millis)(q.MaxTtlMs), MaxMinHold: (*millis)(q.MaxMinHoldMs),
			}
			*d.subjects()[q.Scope], doc.Quotas = &q.Pattern, append(doc.Quotas, d)
		case *placementv1.Setting_Pin:
			p := v.Pin
			doc.Pins = append(doc.Pins,
				&pinDocument{&p.Prefix, p.Region, placement.GoalName(p.SurvivesRegion), p.Fallbacks, p.Automatic})
		case *placementv1.Setting_Listed:
			doc.StrictOnly = append(doc.StrictOnly, s.Key.Name)
		}
	}
	return doc
}

// YAML returns the text of the file.
func (t *Team) YAML() (string, error) { return encode(t.Document()) }
