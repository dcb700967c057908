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
	"github.com/mortise-lock/mortise/proto/reason"
)

// This file has the parts of an era that need cluster version 2.

const (
	takenLock  = "taken" // reserved, and then taken over with takenValue
	takenValue = "hotfix"
	original   = "original" // a client, and the lock that the client holds with a nonce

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
	q := &lockv1.TakeOverRequest{Name: e.lock(takenLock), Token: e.Tokens[takenLock],
		ReservationKey: reservationKey + 1, MinHoldMs: day, Client: "on-call", Value: takenValue, Reason: "test"}
	r := e2e.Must(lockv1.NewLockServiceClient(c.Dial(c.GRPC)).TakeOver(e2e.Within(c.T, patience), q))(c.T)
	e.Tokens[takenLock] = r.Reservation.Token
}

// holdWithNonce takes a lock as the SDKs do.
func (c *testCluster) holdWithNonce(e *era) {
	c.T.Helper()
	q := &lockv1.OpenSessionRequest{Client: original, TtlMs: new(uint64(600_000))}
	e.Sessions[original] = mustCall(c, c.locksAt(c.GRPC).OpenSession, e, q).SessionId
	mustCall(c, c.locksAt(c.GRPC).Acquire, e, e.withNonce(1))
}

// withNonce returns an acquire whose seq and nonce are both n.
func (e *era) withNonce(n uint64) *lockv1.AcquireRequest {
	return &lockv1.AcquireRequest{SessionId: e.Sessions[original], Seq: n, Nonce: n, Name: e.lock(original)}
}

// checkVersion2 checks the era's nonce, its team, the history of the settings, and the values of the reservations. It
// renews the session with the nonce, because a test can outlast the longest TTL.
func (c *testCluster) checkVersion2(e *era) {
	c.T.Helper()
	r, err := call(c, c.locksAt(c.GRPC).Acquire, e.validToken(), e.withNonce(2))
	if reason.FromError(err) != reason.SessionCopied {
		c.T.Fatalf("an acquire with another nonce: got %v, %v; want %s", r, err, reason.SessionCopied)
	}
	mustCall(c, c.locksAt(c.GRPC).KeepAlive, e, &lockv1.KeepAliveRequest{SessionId: e.Sessions[original]})
	m, want := c.latestMap(), c.past.Map
	if m.ChangesSince != want.ChangesSince || m.AdminsVersion != want.AdminsVersion {
		c.T.Fatalf("the bounds of the history have changed:\n got %v\nwant %v", m, want)
	}
	e2e.RequireMatch(c.T, c.admin("team show %s", e.Name), `(?s)`+e.lock("team/")+`.*rate: 70\b`)
	e2e.RequireMatch(c.T, c.admin("settings history --team %s", e.Name), `(?s)rate-80.*rate-70`)
	for lock, value := range map[string]string{reservedLock: reserving.Value, takenLock: takenValue} {
		if r := c.describe(e, lock).Reservation; r.GetValue() != value {
			c.T.Fatalf("the reservation of %s is %v, want the value %q", e.lock(lock), r, value)
		}
	}
}
