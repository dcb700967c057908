//go:build system

package settings

import (
	"fmt"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/internal/tenancy/policy"
	"github.com/mortise-lock/mortise/ops/test/cluster"
	"github.com/mortise-lock/mortise/ops/test/e2e"
	"github.com/mortise-lock/mortise/ops/test/machine"
	mortise "github.com/mortise-lock/mortise/sdk"
)

func TestSettingsAsCode(t *testing.T) {
	e2e.ParallelUnlessLong(t)
	c := start(t)
	t.Run("TwoAdmins", c.twoAdmins)
	t.Run("TenQuotaJobs", c.tenQuotaJobs)
	t.Run("ApplyAndPrune", c.applyAndPrune)
	t.Run("OtherTeams", c.otherTeams)
	t.Run("StaleFiles", c.staleFiles)
	t.Run("Rollback", c.rollback)
	t.Run("OnlyAdmins", c.onlyAdmins)
}

// Two admins each add a team to the policy that they have just read.
func (c testCluster) twoAdmins(t *testing.T) {
	add := func(shown, name string) string {
		identity := fmt.Sprintf("identities:\n  - {name: %[1]s, certificates: [%[1]s], grants: [{prefix: %[1]s/, "+
			"verbs: [acquire]}]}\n", name)
		return "policy apply --yes " + c.Write(t, name+".yaml", strings.Replace(shown, "identities:\n", identity, 1))
	}
	shown := c.stdout(t, "policy show")
	c.run(t, add(shown, "first"), 0, "is in force")
	held := e2e.Lock(t, c.SDK(t, "first", nil, time.Minute), "first/1", time.Minute)
	c.run(t, add(shown, "second"), 1, "first")
	c.run(t, add(c.stdout(t, "policy show"), "second"), 0, "is in force")
	c.run(t, "policy test first acquire first/1", 0, "allowed")
	c.run(t, "policy apply "+c.Write(t, "shown.json", c.stdout(t, "policy show -o json")), 0, "already in force")
	e2e.Release(t, held)
}

// jobs runs the commands from ten jobs, which prefer different gateways, and requires each command to succeed.
func (c testCluster) jobs(t *testing.T, lines []string, done *atomic.Int32) {
	var wg sync.WaitGroup
	for job := range 10 {
		endpoints := append(c.Endpoints(), c.Endpoints()...)[job%3:][:3]
		env := append(c.ClientEnv(root), "MORTISE_ENDPOINTS="+strings.Join(endpoints, ","))
		wg.Go(func() {
			for i := job; i < len(lines); i += 10 {
				if out, errs, status := cluster.CLI(t, env, strings.Fields(lines[i])...); status != 0 {
					t.Errorf("mortise %s: exit status %d: %s%s", lines[i], status, out, errs)
				}
				done.Add(1)
			}
		})
	}
	wg.Wait()
}

func (c testCluster) tenQuotaJobs(t *testing.T) {
	var lines []string
	for i := range 60 {
		lines = append(lines, fmt.Sprintf("quota set --yes prefix job-%d/ --holds %d", i, 7000+i))
	}
	// Changes of different limits of one quota are merged.
	for _, limit := range []string{"rate 71", "holds 72", "waiters 73", "sessions 74"} {
		lines = append(lines, "quota set --yes client ledger --"+limit)
	}
	c.jobs(t, lines, new(atomic.Int32))
	quotas := c.stdout(t, "quota ls")
	for i := range 60 {
		e2e.RequireMatch(t, quotas, fmt.Sprintf(`job-%d/ .* %d `, i, 7000+i))
	}
	e2e.RequireMatch(t, quotas, `ledger +71 +71 +74 +72 +73 `)
}

func (c testCluster) applyAndPrune(t *testing.T) {
	dir := t.TempDir()
	writeTeam(t, dir, "a", 100, "pins: [{prefix: a/, region: "+c.Status().Map.Pins[0].Region+"}]")
	b, apply := writeTeam(t, dir, "b", 100), "team apply "+dir
	before := c.history(t).Revision
	for _, bad := range []string{
		"quota: []", "pins: [{prefix: c/, region: atlantis}]", "oidc: [{issuer: x, value: c}]",
	} {
		file := write(t, dir, "c.yaml", "team: c\n"+bad)
		c.run(t, apply+" --yes", 78, "")
		e2e.Must(0, os.Remove(file))(t)
	}
	c.run(t, "team check "+dir, 0, "no error in 2 team files")
	c.run(t, apply+" --dry-run", 3, `+ a: acquire on "a/"`)
	c.run(t, apply, 2, "requires confirmation")
	if after := c.history(t).Revision; after != before {
		t.Fatalf("the revision has changed from %s to %s", before, after)
	}

	c.run(t, apply+" --yes --reason onboarding", 0, "is in force")
	c.run(t, apply, 0, "the cluster matches 2 team files")
	c.run(t, apply+" --dry-run --all", 0, "matches")
	if h := c.history(t).Changes; h[0].Actor != root || h[0].Reason != "onboarding" || h[1].Revision != before {
		t.Errorf("the history starts with %+v", h[:2])
	}
	e2e.RequireMatch(t, c.stdout(t, "team ls"), `(?m)^a +yes +3 +1 +2 +0$`)
	for _, format := range []string{"table", "json"} {
		c.run(t, "team apply "+c.Write(t, "shown", c.stdout(t, "team show a -o "+format)), 0, "matches")
	}

	// The other commands change the same settings.
	c.run(t, "quota set --yes client a --rate 5", 0, "belongs to the team a")
	c.run(t, "strict-only rm --yes a/ledger/*", 0, "belongs to the team a")
	c.run(t, apply+" --dry-run", 3, "rate 100")
	c.run(t, apply+" --yes", 0, "a/ledger/*")
	c.run(t, "policy apply --yes "+c.Write(t, "policy.yaml", c.Policy), 1, "lacks identities of the cluster")

	writeTeam(t, dir, "a", 100)
	e2e.Must(0, os.Remove(b))(t)
	c.run(t, apply+" --dry-run", 3, "--prune removes it")
	c.run(t, apply+" --yes --all", 0, "nothing was changed")
	c.run(t, "pin ls", 0, "a/")
	c.run(t, apply+" --yes --prune", 0, "- pin")
	c.run(t, apply+" --dry-run", 0, "matches")
	c.run(t, "policy test b acquire b/1", 0, "allowed")
	c.run(t, apply+" --dry-run --all", 3, "is in no file")
	c.run(t, apply+" --yes --all --prune", 3, "removed: true")
	c.run(t, "policy test b acquire b/1", 0, "allowed")
	writeTeam(t, dir, "b", 100, "removed: true")
	c.run(t, apply+" --yes --all --prune", 0, "- team b")
	c.run(t, "policy test b acquire b/1", 77, "no identity")
	c.run(t, "policy test ledger acquire ledger/1", 0, "allowed") // it has no team
	c.run(t, "team rm a --yes", 0, "- team a")
	c.run(t, "team rm a --yes", 66, "not found")
}

func (c testCluster) otherTeams(t *testing.T) {
	dir := t.TempDir()
	const shared = "quotas: [{prefix: common/, holds: 5}]"
	c.run(t, "quota set --yes prefix common/ --holds 5", 0, "")
	owner := write(t, dir, "owner.yaml", "team: owner\ncertificates: ['spiffe://example.org/owner/*']\n"+shared)
	c.run(t, "team apply --yes "+owner, 0, "team owner owns the prefix quota")
	apply := func(text string) string { return "team apply --yes " + write(t, dir, "heir.yaml", "team: heir\n"+text) }
	c.run(t, apply(shared), 78, "belongs to the team owner")
	c.run(t, apply("certificates: ['spiffe://example.org/owner/api']"), 78, "owner")
	c.run(t, apply("certificates: [heir]\nquotas: [{client: owner, rate: 1}]")+" --dry-run", 78,
		"limits another identity")
	write(t, dir, "owner.yaml", "team: owner\ncertificates: ['spiffe://example.org/owner/*']")
	c.run(t, apply(shared)+" --prune "+owner, 0, "+ team heir owns the prefix quota")
	c.run(t, "quota ls", 0, "common/")
	c.run(t, "team apply --yes "+write(t, dir, "root.yaml", "team: root\ncertificates: [root]"), 1,
		"lock its author out")
}

func (c testCluster) staleFiles(t *testing.T) {
	dir := t.TempDir()
	c.run(t, "team apply --yes "+writeTeam(t, dir, "s", 100), 0, "is in force")
	read, shown := c.history(t).Revision, c.stdout(t, "team show s")
	c.run(t, "team apply --yes "+writeTeam(t, dir, "unrelated", 100), 0, "is in force")
	c.run(t, "team apply --yes --revision "+read+" "+writeTeam(t, dir, "s", 200), 0, "is in force")
	c.run(t, "team apply --yes --revision "+read+" "+writeTeam(t, dir, "s", 300), 1, root)
	// The file changes only the identity, but would mix with the newer quota.
	c.run(t, "team apply --yes --revision "+read+" "+writeTeam(t, dir, "s", 200, "anonymous: true"), 1, "quota")
	c.run(t, "team apply --yes "+c.Write(t, "shown.yaml", shown), 1, root)
	c.run(t, "team show s", 0, "rate: 200")
}

func (c testCluster) rollback(t *testing.T) {
	dir := t.TempDir()
	writeTeam(t, dir, "r", 100)
	writeTeam(t, dir, "bystander", 100)
	c.run(t, "team apply --yes "+dir, 0, "is in force")
	good := c.history(t).Revision
	c.run(t, "team apply --yes --prune "+write(t, t.TempDir(), "r.yaml", "team: r\ncertificates: [r]"), 0, "")
	broken := c.history(t).Revision
	c.run(t, "settings history "+broken, 0, `- r: acquire on "r/"`)
	c.run(t, "quota set --yes client bystander --rate 7", 0, "")
	c.run(t, "policy revoke --yes --token-hash "+policy.HashToken(tokenOf("r")).String(), 0, "is in force")

	c.run(t, "settings rollback --yes --team typo "+good, 1, "must exist")
	c.run(t, "settings rollback --dry-run --team r "+good, 0, "a removed credential returns")
	c.run(t, "settings rollback --yes --team r "+good, 0, "is in force")
	c.run(t, "team apply --dry-run "+dir+"/r.yaml", 0, "matches")
	c.run(t, "team show bystander", 0, "rate: 7\n")
	c.run(t, "settings rollback --yes "+good, 0, "is in force")
	c.run(t, "team apply --dry-run "+dir, 0, "matches")
	c.run(t, "settings rollback --yes "+good, 0, "already in force")
	c.CLIAs(t, "", "lock ls r/ --auth-token-file "+c.Write(t, "r.token", tokenOf("r")), 77, "revoked")
	c.run(t, "settings rollback --yes 999999", 66, "no revision")
	c.run(t, "settings rollback --yes 00000000/5", 2, "not of this cluster")
}

func (c testCluster) onlyAdmins(t *testing.T) {
	file := writeTeam(t, t.TempDir(), "r", 100)
	for _, line := range []string{"team ls", "team show r", "settings history", "team apply --dry-run " + file} {
		for _, client := range []string{"monitoring", "payouts"} {
			if out := c.CLIAs(t, client, line, 77, ""); strings.Contains(out, "sha256") {
				t.Errorf("%s as %s printed %s", line, client, out)
			}
		}
	}
}

// TestTenJobsApply150Teams adds 150 teams and then changes them, one file per command. In the second round every team
// holds a lock, and the meta shard's leader is killed.
func TestTenJobsApply150Teams(t *testing.T) {
	machine.Watch(t)
	const teams = 150
	c, dir := start(t), t.TempDir()
	commands := func(rate int, more string) (lines []string) {
		for i := range teams {
			file := writeTeam(t, dir, teamName(i), rate+i, strings.ReplaceAll(more, "TEAM", teamName(i)))
			lines = append(lines, "team apply --yes --request-timeout 1m "+file)
		}
		return lines
	}
	c.jobs(t, commands(1000, ""), new(atomic.Int32))
	c.run(t, "team apply --dry-run --all "+dir, 0, "matches 150 team files")
	var held []*mortise.Grant
	for i := range teams {
		client := e2e.OpenWith(t, mortise.Config{
			Endpoints: c.Endpoints(), TLSFiles: c.ClientFiles(teamName(i)), SessionTTL: 20 * time.Second,
		})
		held = append(held, e2e.Lock(t, client, teamName(i)+"/held", time.Minute))
	}

	lines := commands(2000, "pins: [{prefix: TEAM/, region: "+c.Status().Map.Pins[0].Region+"}]")
	for i := range teams { // so that the policy changes too
		file := dir + "/" + teamName(i) + ".yaml"
		write(t, dir, teamName(i)+".yaml", strings.Replace(string(e2e.Must(os.ReadFile(file))(t)), ", force", "", 1))
	}
	leader := c.Leaders()[0]
	var done atomic.Int32
	var wg sync.WaitGroup
	wg.Go(func() { c.jobs(t, lines, &done) })
	cluster.Eventually(t, 3*time.Minute, "a third of the commands", func() error {
		if n := done.Load(); n < teams/3 {
			return fmt.Errorf("%d are done", n)
		}
		return nil
	})
	c.Kill(leader)
	wg.Wait()
	c.Restart(leader)

	c.run(t, "team apply --dry-run --all "+dir, 0, "matches 150 team files")
	if n := len(c.history(t).Changes); n != 1+2*teams {
		t.Errorf("the history has %d changes, want the policy and two for each team", n)
	}
	e2e.ReleaseAll(t, held)
	c.WaitCaughtUp(time.Minute)
	c.run(t, "cluster verify", 0, "")
}
