package placement

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/internal/tenancy/policy"
	"github.com/mortise-lock/mortise/internal/tenancy/quota"
	"google.golang.org/protobuf/proto"
	"pgregory.net/rapid"
)

type setting = *placementv1.Setting

func identity(name, prefix string, verbs ...string) setting {
	return SettingOf(&placementv1.Identity{
		Name: name, Certificates: []string{"spiffe://example.org/" + name + "/*"},
		Grants: []*placementv1.Grant{{Prefix: &prefix, Verbs: verbs}},
	})
}

func rateQuota(scope quota.Scope, pattern string, rate uint32) setting {
	return SettingOf(&placementv1.Quota{Scope: scope, Pattern: pattern, Rate: &rate})
}

func revokedToken(token string) setting {
	return Listed(Key{KindRevokedToken, policy.HashToken(token).String()})
}

// owning returns the settings and a team that owns them.
func owning(name string, all ...setting) []setting {
	team := &placementv1.Team{Name: name}
	for _, s := range all {
		team.Keys = append(team.Keys, s.Key)
	}
	return append(all, SettingOf(team))
}

func teamSettings(name string, rate uint32) []setting {
	return owning(name, identity(name, name+"/", "acquire", "read"), rateQuota(quota.Client, name, rate),
		rateQuota(quota.Prefix, name+"/", rate), Listed(Key{KindStrictOnly, name + "/ledger/*"}))
}

func request(seen uint64, all ...setting) *placementv1.ChangeSettingsRequest {
	q := &placementv1.ChangeSettingsRequest{Actor: "ann"}
	for _, s := range all {
		q.Edits = append(q.Edits, &placementv1.SettingEdit{Setting: s, Seen: seen})
	}
	return q
}

// restoring returns the request that makes the given changes.
func restoring(m *placementv1.Map, diffs []Difference) *placementv1.ChangeSettingsRequest {
	return &placementv1.ChangeSettingsRequest{Edits: Edits(diffs, m.Generation), Actor: "ann", AllowOverlap: true}
}

func wantRejection(t *testing.T, m *Machine, c Command, want string) error {
	t.Helper()
	before := proto.CloneOf(m.Map())
	err := apply(t, m, c).Rejected
	if _, ok := errors.AsType[*RuleError](err); !ok || !strings.Contains(err.Error(), want) {
		t.Errorf("got %v, want a rejection with %q", err, want)
	}
	if !proto.Equal(before, m.Map()) {
		t.Errorf("the map has changed, although the command was to be rejected with %q", want)
	}
	return err
}

// describeSettings lists the settings independently of SameSetting and Diff. Only the identities keep their order.
func describeSettings(m *placementv1.Map, keep func(Key) bool) string {
	var identities, others []string
	for _, s := range ListSettings(m) {
		if k := KeyOf(s.Key); k.Kind == KindIdentity && keep(k) {
			identities = append(identities, s.String())
		} else if keep(k) {
			others = append(others, s.String())
		}
	}
	slices.Sort(others)
	return strings.Join(append(identities, others...), "\n")
}

func notRevocation(k Key) bool { return !k.IsRevocation() }

func TestTeamsDoNotConflict(t *testing.T) {
	rapid.Check(t, func(rt *rapid.T) {
		m := testMachine(t)
		names := []string{"a", "b", "c", "d", "e"}
		for round := range uint32(2) {
			seen := m.Map().Generation
			for _, name := range rapid.Permutation(names).Draw(rt, "order") {
				q := request(seen, teamSettings(name, 10+round)...)
				if res := apply(t, m, q); !res.Changed {
					rt.Fatalf("team %s: %v", name, res.Rejected)
				}
				if res := apply(t, m, q); res.Changed || res.Rejected != nil {
					rt.Fatalf("team %s again: changed %t, rejected with %v", name, res.Changed, res.Rejected)
				}
			}
			index := IndexSettings(m.Map())
			for _, name := range names {
				for _, s := range teamSettings(name, 10+round) {
					if !proto.Equal(index[KeyOf(s.Key)], s) {
						rt.Fatalf("%v was lost", s)
					}
				}
			}
		}
	})
}

func TestStaleEdits(t *testing.T) {
	m := testMachine(t)
	must(t, m, request(0, teamSettings("a", 1)...))
	seen := m.Map().Generation
	entry := Request{}.Entry(request(seen, rateQuota(quota.Client, "a", 2)))
	entry.UnixMs = time.Date(2030, 1, 31, 12, 0, 0, 0, time.UTC).UnixMilli()
	must(t, m, entry)

	other := identity("b", "b/", "read")
	err := wantRejection(t, m, request(seen, other, rateQuota(quota.Client, "a", 3)),
		`ann changed the client quota "a" at 2030-01-31T12:00:00Z, in revision 3`)
	if !errors.Is(err, ErrStale) || !IsConflict(err) {
		t.Errorf("%v is no conflict", err)
	}
	checked := request(seen, other, Absent(Key{KindClientQuota, "a"}))
	checked.Edits[1].CheckOnly = true
	wantRejection(t, m, checked, "outdated read")
	wantRejection(t, m, request(99, other), "has not reached")
	must(t, m, request(seen, other, rateQuota(quota.Client, "a", 2))) // an edit that agrees is not stale

	// The history covers every command, and the commands for pins consult it.
	seen = m.Map().Generation
	must(t, m, &placementv1.UpdateSettingsRequest{Settings: strictOnly("x"), Actor: "bob"})
	wantRejection(t, m, request(seen, Absent(Key{KindStrictOnly, "x"})), "bob changed")
	must(t, m, request(seen, SettingOf(&placementv1.Pin{Prefix: "a/", Region: "eu"})))
	wantRejection(t, m, Request{7, seen}.Entry(&placementv1.RemovePinRequest{Prefix: "a/", Actor: "bob"}), "conflicts")
	must(t, m, Request{8, seen}.Entry(&placementv1.SetPinRequest{Prefix: "b/", Region: "eu", Actor: "bob"}))
	wantRejection(t, m, request(seen, Absent(Key{KindPin, "b/"})), "bob changed")
}

// A team that adopts a setting does not change its value, but the author of a removal has taken it for unowned.
func TestRemovalOfAdoptedSetting(t *testing.T) {
	m := testMachine(t)
	adopted, owned := identity("a", "a/", "read"), rateQuota(quota.Client, "a", 1)
	must(t, m, request(0, append(owning("a", owned), adopted, identity("root", "", "admin"))...))
	seen := m.Map().Generation
	must(t, m, request(seen, owning("a", owned, adopted)...))
	must(t, m, request(0, owning("a", owned, adopted, rateQuota(quota.Prefix, "a/", 1))...))
	wantRejection(t, m, request(seen, Absent(KeyOf(adopted.Key))), `ann gave the identity "a" to a team, in revision 3`)
	must(t, m, request(seen, Absent(KeyOf(owned.Key))))
	must(t, m, request(seen+1, Absent(KeyOf(adopted.Key))))
}

// A client reads the policy again only after a conflict.
func TestStaleWholePolicyIsAConflict(t *testing.T) {
	m := testMachine(t)
	must(t, m, request(0, identity("root", "", "admin")))
	read := m.Map().Settings
	must(t, m, request(0, teamSettings("a", 1)...))
	q := &placementv1.UpdateSettingsRequest{Settings: read, ExpectedVersion: &read.Version}
	if err := cmp.Or(CheckProposal(m.Map(), q), apply(t, m, q).Rejected); !IsConflict(err) {
		t.Errorf("got %v", err)
	}
}

func TestRetryAfterLaterChange(t *testing.T) {
	m := testMachine(t)
	first := Request{ID: 5}.Entry(request(0, rateQuota(quota.Client, "a", 1)))
	must(t, m, first)
	must(t, m, request(0, rateQuota(quota.Client, "a", 2)))
	if res := apply(t, m, first); res.Changed || res.Rejected != nil || len(res.Map.Requests) > 0 {
		t.Errorf("changed %t, rejected with %v, requests %v", res.Changed, res.Rejected, res.Map.Requests)
	}
}

func TestChangeSettingsRejections(t *testing.T) {
	m := testMachine(t)
	must(t, m, request(0, teamSettings("a", 1)...))
	good := rateQuota(quota.Name, "x", 1)
	misnamed, unanchored := identity("b", "b/", "read"), identity("b", "b/", "read")
	placed := rateQuota(quota.Name, "y", 1)
	misnamed.Key.Name, placed.Before, unanchored.Before = "c", new(""), new("gone")
	wide := SettingOf(&placementv1.Identity{Name: "b", Certificates: []string{"spiffe://example.org/*"}})
	for want, all := range map[string][]setting{
		"known kind":               {nil},
		"repeat the key":           {good},
		"matches its key: ident":   {misnamed},
		"matches its key: pin":     {Listed(Key{KindPin, "p/"})},
		"only for an identity":     {placed},
		"which does not exist":     {unanchored},
		"both a and b list":        owning("b", rateQuota(quota.Client, "a", 1)),
		"must not own the revok":   owning("b", revokedToken("t")),
		"team may have letters":    owning("b c"),
		"policy is ambiguous":      {wide},
		"verbs must be among":      {identity("b", "b/", "fly")},
		"revoked.tokens[0]":        {Listed(Key{KindRevokedToken, "a secret"})},
		"must not contain *":       {rateQuota(quota.Prefix, "b/*", 1)},
		`pin "b/": region must`:    {SettingOf(&placementv1.Pin{Prefix: "b/", Region: "mars"})},
		"default pin cannot":       {Absent(Key{KindPin, ""})},
		"at most 258048 bytes":     {Listed(Key{KindStrictOnly, strings.Repeat("x", MaxSettingsUpdateBytes)})},
		"strict_only pattern \"\"": {Listed(Key{KindStrictOnly, ""})},
	} {
		err := wantRejection(t, m, request(0, append(all, good)...), want)
		if strings.Contains(fmt.Sprint(err), "secret") {
			t.Errorf("the message has a token: %v", err)
		}
	}
	allowed := request(0, wide)
	allowed.AllowOverlap = true
	must(t, m, allowed)

	replace := &placementv1.UpdateSettingsRequest{Settings: &placementv1.Settings{
		Policy: &placementv1.Policy{Identities: []*placementv1.Identity{wide.GetIdentity()}},
	}}
	if err := CheckProposal(m.Map(), replace); err == nil || !strings.Contains(err.Error(), "belongs to the team a") {
		t.Errorf("a whole policy without a team's identity: %v", err)
	}
}

func TestEquivalentEditsAndWithdrawals(t *testing.T) {
	m := testMachine(t)
	must(t, m, request(0, identity("a", "a/", "acquire", "read")))
	must(t, m, request(0, identity("a", "b/", "acquire", "read")))
	if got := m.Map().Settings.Policy.Identities[0].Withdrawn; !slices.Equal(got, []string{"a/"}) {
		t.Errorf("withdrawn: %q", got)
	}
	if res := apply(t, m, request(1, identity("a", "b/", "read", "acquire"))); res.Changed || res.Rejected != nil {
		t.Errorf("another order of verbs: changed %t, rejected with %v", res.Changed, res.Rejected)
	}
}

// Of two admins that remove each other, the second has been checked against a policy that no longer holds.
func TestAdminsVersion(t *testing.T) {
	m := testMachine(t)
	must(t, m, request(0, identity("x", "", "admin"), identity("y", "", "admin")))
	checkedAt := func(version uint64, all ...setting) Command {
		q := request(0, all...)
		q.SettingsVersion = &version
		return q
	}
	must(t, m, checkedAt(1, teamSettings("a", 1)...))
	must(t, m, checkedAt(1, Absent(Key{KindIdentity, "y"})))
	wantRejection(t, m, checkedAt(2, Absent(Key{KindIdentity, "x"})), ErrAdminsChanged.Error())
	must(t, m, checkedAt(3, revokedToken("t")))
	wantRejection(t, m, checkedAt(3, revokedToken("u")), ErrAdminsChanged.Error())
}

// A credential gets the first identity that it matches, so an identity without any verb can lock an admin out.
func TestAdminsVersionCoversEarlierIdentities(t *testing.T) {
	matching := func(name, san string, before *string) setting {
		s := SettingOf(&placementv1.Identity{Name: name, Certificates: []string{san}})
		s.Before = before
		return s
	}
	const ofAdmin = "spiffe://example.org/x/*"
	for name, c := range map[string]struct {
		edit setting
		want bool
	}{
		"inserted before an admin": {matching("new", ofAdmin, new("x")), true},
		"new SAN before an admin":  {matching("first", ofAdmin, nil), true},
		"moved before an admin":    {matching("last", ofAdmin, new("first")), true},
		"new grant":                {identity("first", "b/", "read"), false},
		"appended":                 {matching("new", ofAdmin, nil), false},
		"new SAN after the admins": {matching("last", "other", nil), false},
	} {
		m := testMachine(t)
		commit := func(all ...setting) {
			q := request(0, all...)
			q.AllowOverlap = true
			must(t, m, q)
		}
		commit(identity("first", "a/", "read"), identity("x", "", "admin"), identity("y", "", "admin"),
			matching("last", ofAdmin, nil))
		commit(c.edit)
		q := request(0, Absent(Key{KindIdentity, "y"}))
		q.SettingsVersion = new(uint64(1))
		if err := apply(t, m, q).Rejected; errors.Is(err, ErrAdminsChanged) != c.want {
			t.Errorf("%s: got %v", name, err)
		}
	}
}

func TestSettingsAtVersion1(t *testing.T) {
	first := testMachine(t).Map()
	first.ClusterVersion = 1
	m, _ := NewMachine(first, 1)
	q := request(1, identity("a", "a/", "read"), revokedToken("t"), rateQuota(quota.Client, "a", 1))
	if CheckProposal(m.Map(), q) == nil || CheckProposal(m.Map(), &placementv1.Command{UnixMs: 1}) == nil {
		t.Error("a field of version 2 may be proposed")
	}
	preview, err := Preview(m.Map(), q)
	if err != nil {
		t.Fatal(err)
	}
	must(t, m, &placementv1.UpdateSettingsRequest{Settings: preview.Settings})
	must(t, m, &placementv1.SetPinRequest{Prefix: "a/", Region: "eu", Actor: "ann"})
	if got := m.Map(); !proto.Equal(got.Settings, preview.Settings) ||
		len(got.Changes) > 0 || got.ChangesSince != 0 || got.AdminsVersion != 0 {
		t.Errorf("got %v", got)
	}
	if _, err := Preview(m.Map(), request(0, owning("a")...)); err == nil {
		t.Error("a team was accepted")
	}
	var patterns []string
	for i := range maxStrictOnlyPatternsV1 + 1 {
		patterns = append(patterns, fmt.Sprint(i))
	}
	many := &placementv1.UpdateSettingsRequest{Settings: strictOnly(patterns...)}
	wantRejection(t, m, many, "at most 256 patterns")

	must(t, m, &placementv1.FinalizeUpgradeCommand{Version: 2, NextNodeId: first.NextNodeId})
	if got := m.Map(); Revision(got) != got.Generation {
		t.Errorf("revision %d at generation %d", Revision(got), got.Generation)
	}
	wantRejection(t, m, request(2, identity("b", "b/", "read")), "the history begins at revision 4")
	must(t, m, many)
}

func TestExportHasTeams(t *testing.T) {
	m := testMachine(t)
	must(t, m, request(0, teamSettings("a", 1)...))
	imported, err := Import(testMachine(t).Map(), Export(m.Map(), nil, time.Unix(1e9, 0)))
	if err != nil || len(Diff(m.Map(), imported)) > 0 || len(imported.Teams) != 1 || len(imported.Changes) > 0 {
		t.Errorf("got %v, %v", imported, err)
	}
}

func TestPinsThatMovedOnTheirOwn(t *testing.T) {
	m := threeRegions(t, 1)
	automatic := SettingOf(&placementv1.Pin{Prefix: "a/", Region: "eu", Fallbacks: []string{"us"}, Automatic: true})
	fixed := SettingOf(&placementv1.Pin{Prefix: "b/", Region: "eu", Fallbacks: []string{"us"}})
	must(t, m, request(0, automatic, fixed, SettingOf(&placementv1.Pin{Prefix: "c/", Region: "eu"})))
	must(t, m, &placementv1.SetPinRequest{Prefix: "a/", Region: "us"})
	if res := apply(t, m, request(2, automatic)); res.Changed || res.Rejected != nil || Revision(res.Map) != 2 {
		t.Errorf("the balancer's move counts as a change: %t, %v", res.Changed, res.Rejected)
	}
	must(t, m, &placementv1.PromotePinCommand{
		Request: &placementv1.PromotePinRequest{Prefix: "b/", Region: "us", Actor: "bob"},
	})
	wantRejection(t, m, request(m.Map().Generation, fixed), "from which bob promoted the pin")
	must(t, m, &placementv1.SetPinRequest{Prefix: "c/", Region: "eu", Automatic: new(true), Actor: "bob"},
		&placementv1.PromotePinCommand{Request: &placementv1.PromotePinRequest{Prefix: "c/", Region: "us"}})
	if diffs, promoted, err := Rollback(m.Map(), 2, ""); len(diffs) > 0 || len(promoted) != 2 || err != nil {
		t.Errorf("got %v, %v, %v", diffs, promoted, err)
	}
}

func TestPinLimitsApplyAfterAllEdits(t *testing.T) {
	pins := func(first, n, size int) (all []setting) {
		for i := range n {
			all = append(all, SettingOf(&placementv1.Pin{Prefix: fmt.Sprintf("%0*d", size, first+i), Region: "eu"}))
		}
		return all
	}
	m := testMachine(t)
	wantRejection(t, m, request(0, pins(0, 600, 16)...), "prefixes of at most 8192 bytes in total")
	must(t, m, request(0, pins(0, MaxPins-1, 4)...))
	another := pins(MaxPins, 1, 4)
	wantRejection(t, m, request(0, another...), "pins must be at most 1024")
	must(t, m, request(0, another[0], Absent(Key{KindPin, "0000"})))
}

func TestNewlyMisplaced(t *testing.T) {
	m := threeRegions(t, 1)
	must(t, m, request(0, SettingOf(&placementv1.Pin{Prefix: "a/", Region: "us"})))
	before := m.Map()
	must(t, m, request(0, SettingOf(&placementv1.Pin{Prefix: "b/", Region: "us"})))
	if got := NewlyMisplaced(before, m.Map()); len(got) != 1 || got[0].Pin.Prefix != "b/" {
		t.Errorf("got %v", got)
	}
}

func TestRevocationWhenSettingsAreFull(t *testing.T) {
	m := testMachine(t)
	// fill adds settings of decreasing size until not even the smallest fits.
	fill := func(sized func(name string) setting) (rejection error) {
		for size, i := 240<<10, 0; size > 8; i++ {
			rejection = apply(t, m, request(0, sized(fmt.Sprint(i, strings.Repeat("x", size))))).Rejected
			if rejection != nil {
				size /= 2
			}
		}
		return rejection
	}
	err := fill(func(san string) setting {
		name, _, _ := strings.Cut(san, "x")
		return SettingOf(&placementv1.Identity{Name: "id" + name, Certificates: []string{san}})
	})
	if !strings.Contains(err.Error(), "settings must have at most 8388608 bytes") {
		t.Fatalf("the settings are not full: %v", err)
	}
	must(t, m, request(0, revokedToken("leaked")))
	err = fill(func(san string) setting { return Listed(Key{KindRevokedCertificate, san}) })
	if !strings.Contains(err.Error(), "revoked must have at most 4194304 bytes") {
		t.Errorf("the deny list is not full: %v", err)
	}
}

func machineWithTeams(t testing.TB, teams int) *Machine {
	m := testMachine(t)
	var batch []setting
	for i := range teams {
		batch = append(batch, teamSettings(fmt.Sprint("team-", i), 1)...)
		if (i+1)%150 == 0 {
			must(t, m, request(0, batch...))
			batch = nil
		}
	}
	return m
}

// Allocations stand for the cost, because they do not depend on the machine's load.
func TestChangeCostIsLinearInTeams(t *testing.T) {
	cost := func(teams int) float64 {
		m, rate := machineWithTeams(t, teams), uint32(1)
		return testing.AllocsPerRun(3, func() {
			rate++
			must(t, m, request(m.Map().Generation, append(teamSettings("team-7", rate)[1:],
				identity("team-7", fmt.Sprint(rate), "read"))...))
		})
	}
	if small, large := cost(150), cost(1500); large > 10*small {
		t.Errorf("%.0f allocations with 150 teams, %.0f with 1,500", small, large)
	}
}

func BenchmarkChangeOneTeam(b *testing.B) {
	for _, teams := range []int{150, 1500} {
		b.Run(fmt.Sprint(teams), func(b *testing.B) {
			m, rate := machineWithTeams(b, teams).Map(), uint32(1)
			for b.Loop() {
				rate++
				if _, err := Preview(m, request(m.Generation, append(teamSettings("team-7", rate)[1:],
					identity("team-7", fmt.Sprint(rate), "read"))...)); err != nil {
					b.Fatal(err)
				}
			}
		})
	}
}
