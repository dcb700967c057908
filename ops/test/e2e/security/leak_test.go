//go:build system

package security

import (
	"fmt"
	"os"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/ops/test/cluster"
	"github.com/mortise-lock/mortise/ops/test/e2e"
	"github.com/mortise-lock/mortise/ops/test/e2e/fixture"
	mortise "github.com/mortise-lock/mortise/sdk"
)

const leakPolicy = `
identities:
  - {name: payouts, certificates: [leaked, renewed], grants: [{prefix: "", verbs: [acquire]}]}
  - {name: ledger, certificates: [ledger], grants: [{prefix: "", verbs: [acquire]}]}
  - {name: lead, certificates: [lead], grants: [{prefix: team/, verbs: [read, force]}]}
`

// TestLeakedCredentialsReservationsEnd lets a thief block names for seven days in every way, and runs the runbook's
// command. The locks of other identities, and the plain holds of the same one, must remain.
func TestLeakedCredentialsReservationsEnd(t *testing.T) {
	t.Parallel()
	const week = mortise.MaxMinHold
	c := &fixture.TenantCluster{Cluster: cluster.StartSecure(t, cluster.NodeSpec{
		Name: "n1", ExtraConfig: "auth: {superusers: [" + cluster.Admin + "]}\n",
	})}
	c.Apply(t, cluster.Admin, leakPolicy)
	thief, owner := c.SDK(t, "leaked", nil, time.Minute), c.SDK(t, "renewed", nil, time.Minute)
	other := c.SDK(t, "ledger", nil, time.Minute)
	blocked := []string{"held", "released", "claimed", "team/stolen"}
	for i := range 20 {
		blocked = append(blocked, fmt.Sprint("reserved/", i))
	}
	e2e.Must(thief.Lock(t.Context(), "held", mortise.WithMinHold(week)))(t)
	e2e.Release(t, e2e.Must(thief.Lock(t.Context(), "released", mortise.WithMinHold(week)))(t))
	e2e.Must(thief.Claim(t.Context(), e2e.Must(thief.Reserve(t.Context(), "claimed", week))(t)))(t)
	for _, name := range blocked[3:] {
		e2e.Must(thief.Reserve(t.Context(), name, week))(t)
	}
	kept := []*mortise.Grant{e2e.Lock(t, owner, "team/plain", time.Minute)}
	handle := e2e.Must(other.Reserve(t.Context(), "team/reserved", week))(t)

	c.CLIAs(t, cluster.Admin, "policy revoke --yes --san leaked", 0, "")
	out, errs, _ := cluster.CLI(t, c.ClientEnv("lead"),
		"lock", "release", "--force", "--yes", "--reason", "leaked", "--reserved-by", "payouts", "")
	e2e.RequireMatch(t, out+errs, `have ended in 1 lock\b`) // only those that the caller may read
	runbook := string(e2e.Must(os.ReadFile(e2e.Repository + "/docs/operate/runbook.md"))(t))
	command := regexp.MustCompile(`mortise lock release .*IDENTITY.*`).FindString(runbook)
	command = strings.Replace(command, "IDENTITY", "payouts", 1) + " --yes"
	in := &fixture.Incident{Cluster: c.Cluster}
	in.Shell(command, 0)
	in.Shell(command, 66)

	for _, name := range blocked {
		kept = append(kept, e2e.Must(owner.TryLock(t.Context(), name))(t))
	}
	e2e.ReleaseAll(t, append(kept, e2e.Must(other.TryClaim(t.Context(), handle))(t)))
}
