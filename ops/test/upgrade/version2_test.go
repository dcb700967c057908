//go:build system

package upgrade

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"

	"github.com/mortise-lock/mortise/internal/tenancy/policy"
	"github.com/mortise-lock/mortise/ops/test/e2e"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
)

// This file has the parts of an era that need cluster version 2.

const (
	takenLock  = "taken" // reserved, and then taken over with takenValue
	takenValue = "hotfix"

	eraTeam = `team: %s
tokens: [{hash: %q}, {hash: %q}]
grants: [{prefix: %q, verbs: [acquire, read]}]
quotas: [{prefix: %q, rate: %d}]
`
)

// addTeam has a team adopt the era's identity. The team then changes its quota, and rolls the change back.
func (c *testCluster) addTeam(e *era) {
	c.T.Helper()
	apply := func(rate int) {
		file := filepath.Join(c.Dir, "team.yaml")
		c.must(os.WriteFile(file, fmt.Appendf(nil, eraTeam, e.Name, policy.HashToken(e.validToken()),
			policy.HashToken(e.revokedToken()), e.lock(""), e.lock("team/"), rate), 0o600))
		c.admin("team apply %s --reason rate-%d --yes", file, rate)
	}
	apply(70)
	good := regexp.MustCompile(`\w+/\d+`).FindString(c.admin("settings history --team %s", e.Name))
	apply(80)
	c.admin("settings rollback %s --team %s --yes", good, e.Name)
}

// takeOver replaces a reservation of the era's holder.
func (c *testCluster) takeOver(e *era) {
	c.T.Helper()
	c.acquire(e, 14, takenLock, &lockv1.AcquireRequest{Options: reserving})
	c.release(e, holder, takenLock)
	q := &lockv1.TakeOverRequest{Name: e.lock(takenLock), Token: e.Tokens[takenLock], ReservationKey: reservationKey + 1,
		MinHoldMs: day, Client: "on-call", Value: takenValue, Reason: "test"}
	r := e2e.Must(lockv1.NewLockServiceClient(c.Dial(c.GRPC)).TakeOver(e2e.Within(c.T, patience), q))(c.T)
	e.Tokens[takenLock] = r.Reservation.Token
}

// checkVersion2 checks the era's team, the team's history, and the values of the reservations.
func (c *testCluster) checkVersion2(e *era) {
	c.T.Helper()
	e2e.RequireMatch(c.T, c.admin("team show %s", e.Name), `(?s)`+e.lock("team/")+`.*rate: 70\b`)
	e2e.RequireMatch(c.T, c.admin("settings history --team %s", e.Name), `(?s)rate-80.*rate-70`)
	for lock, want := range map[string]string{reservedLock: reserving.Value, takenLock: takenValue} {
		if r := c.describe(e, lock).Reservation; r.GetValue() != want {
			c.T.Fatalf("the reservation of %s is %v, want the value %q", e.lock(lock), r, want)
		}
	}
}
