package placement

import (
	"bytes"
	"cmp"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/internal/tenancy/quota"
	"google.golang.org/protobuf/proto"
	"pgregory.net/rapid"
)

// randomChange returns a command that changes some of a few settings.
func randomChange(t *rapid.T, m *placementv1.Map) Command {
	name := rapid.SampledFrom([]string{"a", "b", "c", "d", "e"}).Draw(t, "name")
	rate := rapid.Uint32Range(1, 3).Draw(t, "rate")
	switch rapid.IntRange(0, 7).Draw(t, "kind") {
	case 0:
		var all []setting
		for _, s := range teamSettings(name, rate) {
			all = append(all, Absent(KeyOf(s.Key)))
		}
		return request(m.Generation, all...)
	case 1:
		doc := proto.CloneOf(m.Settings.Policy)
		doc.Identities = rapid.Permutation(doc.Identities).Draw(t, "order")
		return &placementv1.UpdateSettingsRequest{Settings: &placementv1.Settings{Policy: doc}}
	case 2:
		return &placementv1.SetPinRequest{Prefix: name + "/", Region: "eu", Automatic: new(rate == 1), Actor: "bob"}
	case 3:
		return request(0, revokedToken(name), Absent(Key{KindPin, name + "/"}))
	case 4:
		return request(0, identity(name, fmt.Sprint(name, rate), "acquire"))
	}
	return request(m.Generation, teamSettings(name, rate)...)
}

func TestRollbackRestoresEveryRevision(t *testing.T) {
	rapid.Check(t, func(rt *rapid.T) {
		m, replica := testMachine(t), testMachine(t)
		var maps, copies []*placementv1.Map
		step := func(c Command) {
			if err := apply(t, m, c).Rejected; err != nil {
				rt.Fatal(err)
			}
			apply(t, replica, c)
			var err error
			replica, err = Restore(bytes.NewReader(replica.Snapshot().Bytes()))
			if err != nil || replica.Hash() != m.Hash() {
				rt.Fatalf("a replica that restarts from snapshots has diverged: %v", err)
			}
			maps, copies = append(maps, m.Map()), append(copies, proto.CloneOf(m.Map()))
		}
		step(request(0, identity("root", "", "admin")))
		for range rapid.IntRange(1, 25).Draw(rt, "steps") {
			if rapid.IntRange(0, 4).Draw(rt, "rollback") > 0 {
				step(randomChange(rt, m.Map()))
				continue
			}
			before, old := m.Map(), maps[rapid.IntRange(0, len(maps)-1).Draw(rt, "to")]
			team := rapid.SampledFrom([]string{"", "", "a"}).Draw(rt, "team")
			owned, ownedThen := Owners(before), Owners(old)
			restored := func(k Key) bool {
				return notRevocation(k) &&
					(team == "" || k == Key{KindTeam, team} || owned[k] == team || ownedThen[k] == team)
			}
			kept := func(k Key) bool { return !restored(k) }
			diffs, _, err := Rollback(before, Revision(old), team)
			if err != nil && (team == "" || describeSettings(before, restored)+describeSettings(old, restored) != "") {
				rt.Fatal(err)
			}
			step(restoring(before, diffs))
			if got, want := describeSettings(m.Map(), restored), describeSettings(old, restored); got != want {
				rt.Fatalf("restored:\n%s\nwant:\n%s", got, want)
			}
			if got, want := describeSettings(m.Map(), kept), describeSettings(before, kept); got != want {
				rt.Fatalf("kept:\n%s\nwant:\n%s", got, want)
			}
		}
		if !slices.EqualFunc(maps, copies, func(a, b *placementv1.Map) bool { return proto.Equal(a, b) }) {
			rt.Fatal("a published map was modified")
		}
		for c, diffs := range History(m.Map()) {
			at := slices.IndexFunc(maps, func(m *placementv1.Map) bool { return m.Generation == c.Generation })
			for _, d := range diffs {
				if at > 0 && (!SameSetting(d.Old, IndexSettings(maps[at-1])[d.Key]) ||
					!SameSetting(d.New, IndexSettings(maps[at])[d.Key]) ||
					d.Team != teamOf(d.Key, cmp.Or(Owners(maps[at])[d.Key], Owners(maps[at-1])[d.Key]))) {
					rt.Fatalf("revision %d has the difference %v", c.Generation, d)
				}
			}
		}
	})
}

func TestRollbackLimits(t *testing.T) {
	m := testMachine(t)
	must(t, m, request(0, teamSettings("a", 1)...))
	issuer := SettingOf(&placementv1.Issuer{Name: "idp", Url: "https://idp.example.org", Audience: "locks"})
	must(t, m, request(0, issuer, SettingOf(&placementv1.ClaimMatch{Issuer: "idp", Value: "eve"})))
	if diffs, _, err := Rollback(m.Map(), 2, ""); err != nil || len(diffs) > 0 {
		t.Errorf("a revocation or its issuer would be removed: %v, %v", diffs, err)
	}
	must(t, m, request(0, slices.Concat(owning("a"), owning("b", rateQuota(quota.Client, "a", 1)))...))
	for want, c := range map[string]struct {
		revision uint64
		team     string
	}{"from 1 to 4": {5, ""}, "first identity": {1, ""}, "must exist": {2, "c"}, "has moved": {2, "a"}} {
		if _, _, err := Rollback(m.Map(), c.revision, c.team); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want %q", err, want)
		}
	}
}

// The deny list names an issuer, but a JWT selects its issuer by the URL.
func TestRollbackKeepsRevokedIssuersName(t *testing.T) {
	issuer := func(name, host string) setting {
		return SettingOf(&placementv1.Issuer{Name: name, Url: "https://" + host, Audience: "locks"})
	}
	m := testMachine(t)
	must(t, m, request(0, identity("root", "", "admin"), issuer("corp", "one"), issuer("other", "two")),
		request(0, issuer("corp", "two"), issuer("other", "one")),
		request(0, SettingOf(&placementv1.ClaimMatch{Issuer: "corp", Value: "eve"})),
		request(0, issuer("corp", "mistyped")))
	diffs, _, err := Rollback(m.Map(), 3, "")
	if err != nil || len(diffs) != 1 {
		t.Fatalf("restoring a URL: %v, %v", diffs, err)
	}
	must(t, m, restoring(m.Map(), diffs))
	if diffs, _, err := Rollback(m.Map(), 2, ""); err == nil || !strings.Contains(err.Error(), "deny list") {
		t.Errorf("the revoked subject would be accepted under the other name: %v, %v", diffs, err)
	}
}

func TestHistoryIsBounded(t *testing.T) {
	m := testMachine(t)
	for i := range uint32(MaxChanges + 5) {
		must(t, m, request(0, rateQuota(quota.Client, "a", i+1)))
	}
	if got := m.Map(); len(got.Changes) != MaxChanges || got.ChangesSince != 6 || got.Changes[0].Generation != 7 {
		t.Errorf("%d changes since %d", len(got.Changes), got.ChangesSince)
	}
	wantRejection(t, m, request(5, rateQuota(quota.Client, "b", 1)), "the history begins at revision 6")
	if _, _, err := Rollback(m.Map(), 5, ""); err == nil {
		t.Error("a revision before the history was accepted")
	}
	if diffs, _, err := Rollback(m.Map(), 6, ""); err != nil || diffs[0].New.GetQuota().GetRate() != 5 {
		t.Errorf("the oldest revision: %v, %v", diffs, err)
	}

	var removals []setting
	for i := range 8 {
		large := SettingOf(&placementv1.Identity{
			Name: fmt.Sprint("large", i), Certificates: []string{fmt.Sprint(i, strings.Repeat("x", 200<<10))},
		})
		must(t, m, request(0, large))
		removals = append(removals, Absent(KeyOf(large.Key)))
	}
	before := m.Map()
	must(t, m, request(0, removals...))
	if diffs, _, err := Rollback(m.Map(), before.Generation, ""); len(m.Map().Changes) != 1 || len(diffs) != 8 {
		t.Errorf("a change above the limit: %d changes, %d differences, %v", len(m.Map().Changes), len(diffs), err)
	}
	must(t, m, request(0, rateQuota(quota.Client, "b", 1)))
	if size := proto.Size(&placementv1.Map{Changes: m.Map().Changes}); size > MaxChangesBytes {
		t.Errorf("the history has %d bytes", size)
	}
}

func TestPrefixAdminCannotDisplaceHistory(t *testing.T) {
	m := testMachine(t)
	must(t, m, request(0, identity("a", "a/", "admin"), identity("b", "b/", "admin"), identity("root", "", "admin")))
	pin := func(actor, prefix string, automatic bool, at time.Duration) Command {
		e := Request{}.Entry(&placementv1.SetPinRequest{
			Prefix: prefix, Region: "eu", Automatic: &automatic, Actor: actor,
		})
		e.UnixMs = at.Milliseconds()
		return e
	}
	for i := range 200 {
		must(t, m, pin("a", "a/", i%2 == 0, time.Hour))
		must(t, m, pin("root", "c/", i%2 == 0, time.Hour))
	}
	if res := apply(t, m, pin("a", "a/", false, time.Hour)); res.Rejected != nil {
		t.Errorf("a request that changes nothing: %v", res.Rejected)
	}
	wantRejection(t, m, pin("a", "a/", true, 24*time.Hour), "at most 200 changes")
	removal := Request{}.Entry(&placementv1.RemovePinRequest{Prefix: "a/", Actor: "a"})
	if _, err := Preview(m.Map(), removal); err != nil {
		t.Errorf("a preview cannot know whether the limit still applies: %v", err)
	}
	removal.UnixMs = time.Hour.Milliseconds()
	wantRejection(t, m, removal, "at most 200 changes")
	must(t, m, pin("b", "b/", true, time.Hour))
	must(t, m, pin("root", "a/", true, time.Hour))
	must(t, m, pin("a", "a/", false, 25*time.Hour))
}
