//go:build system

package security

import (
	"context"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/internal/tenancy/policy"
	"github.com/mortise-lock/mortise/ops/test/cluster"
	"github.com/mortise-lock/mortise/ops/test/e2e"
	"github.com/mortise-lock/mortise/ops/test/e2e/fixture"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"google.golang.org/grpc/metadata"
)

// TestStreamRefreshesJWT checks which credentials let a stream outlast the JWT that has opened it.
func TestStreamRefreshesJWT(t *testing.T) {
	e2e.ParallelUnlessLong(t)
	c := fixture.LaunchTenantCluster(t)
	c.Init()
	c.WaitReady(c.Servers...)
	c.Apply(t, cluster.Admin, c.Policy)
	expiry, later := time.Now().Add(5*time.Second), time.Now().Add(time.Hour)
	next := c.JWT("payouts:next", later)

	type result struct {
		asked int
		err   error
	}
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	start := func(refreshes, answer string) <-chan result {
		stream := e2e.Must(c.Locks("").Stream(metadata.AppendToOutgoingContext(ctx,
			"authorization", "Bearer "+c.JWT("payouts:first", expiry), lockv1.RefreshCredentialHeader, refreshes)))(t)
		ended := make(chan result, 1)
		go func() {
			for r := (result{}); ; r.asked++ {
				_, r.err = stream.Recv()
				if r.err != nil {
					ended <- r
					return
				}
				_ = stream.Send(&lockv1.StreamRequest{Authorization: "Bearer " + answer}) // Recv reports a failure
			}
		}()
		return ended
	}
	wantEnd := func(name string, ended <-chan result, why string, wantAsked bool) {
		if r := <-ended; reason.Of(lockv1.FailureOf(r.err)) != why || r.asked > 0 != wantAsked {
			t.Errorf("%s: the stream was asked %d times and ended with %v, want %s", name, r.asked, r.err, why)
		}
	}
	valid, unaware := start("true", next), start("", next)
	rejected := map[string]<-chan result{
		"the same JWT":     start("true", c.JWT("payouts:first", expiry)),
		"another identity": start("true", c.JWT("root", later)),
		"an expired JWT":   start("true", c.JWT("payouts:next", time.Now().Add(-time.Minute))),
		"a forged JWT":     start("true", next[:len(next)-8]+"AAAAAAAA"),
	}
	wantEnd("a client that does not refresh", unaware, reason.CredentialExpired, false)
	for name, ended := range rejected {
		wantEnd(name, ended, reason.CredentialExpired, true)
	}
	c.CLIAs(t, cluster.Admin, "policy revoke --yes --token-hash "+policy.HashToken(next).String(), 0, "")
	wantEnd("the next JWT", valid, reason.CredentialRevoked, true)
}
