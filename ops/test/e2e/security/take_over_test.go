//go:build system

package security

import (
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/ops/test/cluster"
	"github.com/mortise-lock/mortise/ops/test/e2e"
	"github.com/mortise-lock/mortise/ops/test/e2e/fixture"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	mortise "github.com/mortise-lock/mortise/sdk"
)

const onCallIdentity = `  - name: on-call
    certificates: [on-call]
    grants: [{prefix: shared/, verbs: [force]}]
`

func TestTakeOverAccess(t *testing.T) {
	e2e.ParallelUnlessLong(t)
	c := fixture.LaunchTenantCluster(t)
	c.Init()
	c.WaitReady(c.Servers...)
	c.Apply(t, cluster.Admin, c.Policy+onCallIdentity)
	ctx, payouts, ledger := t.Context(), c.SDK(t, "payouts", nil, 0), c.SDK(t, fixture.LedgerCert, nil, 0)
	old := e2e.Must(payouts.Reserve(ctx, "shared/staging", time.Hour))(t)
	claim := e2e.Must(payouts.Claim(ctx, old))(t)
	name, token, _, _ := lockv1.ParseHandle(old)
	q := &lockv1.TakeOverRequest{
		Name: name, Token: token, ReservationKey: 8, MinHoldMs: 600_000, Client: "alice", Reason: "incident",
	}
	if _, err := c.Locks("payouts").TakeOver(ctx, q); reason.FromError(err) != reason.AccessDenied {
		t.Errorf("without force: %v", err)
	}

	frozen := e2e.Must(c.Locks("on-call").TakeOver(ctx, q))(t).Reservation
	c.AwaitLog(t, "action=TakeOver identity=on-call", "shared/staging", "reason=incident result=OK",
		fmt.Sprint("token=", frozen.Token), fmt.Sprintf("(token %d)", token), fmt.Sprintf("(token %d)", claim.Token()))
	e2e.Must(c.Locks("on-call").TakeOver(ctx, q))(t)
	c.AwaitLog(t, "action=TakeOver identity=on-call", "replaced=repeat")
	<-claim.Context().Done()
	if e, ok := errors.AsType[*mortise.LostError](claim.Err()); !ok || e.Reason != mortise.LostForced ||
		e.Actor != "on-call" {
		t.Errorf("the evicted claim: %v", claim.Err())
	}

	q.Token = frozen.Token
	handle := e2e.Must(c.Locks(fixture.LedgerCert).TakeOver(ctx, q))(t).Reservation.Handle
	if _, err := payouts.Claim(ctx, handle); !errors.Is(err, mortise.ErrDenied) {
		t.Errorf("a claim by the old identity: %v", err)
	}
	e2e.Release(t, e2e.Must(ledger.Claim(ctx, handle))(t))
}
