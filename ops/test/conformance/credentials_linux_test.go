//go:build system

package conformance

import (
	"crypto/ed25519"
	"fmt"
	"net/http/httptest"
	"sync"
	"testing"
	"time"

	"github.com/coreos/go-oidc/v3/oidc"
	"github.com/coreos/go-oidc/v3/oidc/oidctest"
	"github.com/mortise-lock/mortise/internal/tenancy/policy"
)

const (
	tokenLife = 5 * time.Second
	// jwtPolicy continues a tenantPolicy.
	jwtPolicy = `
  - {name: app, oidc: [{issuer: corp, value: app}], grants: [{prefix: "", verbs: [acquire]}]}
issuers: [{name: corp, url: %q, audience: mortise}]
`
)

// TestCredentials ends the credentials with which clients have opened their connections.
func TestCredentials(t *testing.T) {
	install(t)
	t.Run("expiry", expiringTokens)
	t.Run("refresh", refreshedTokens)
	t.Run("revocation", revokedToken)
}

// startWithIssuer starts a node whose clients have a file with a short-lived JWT, which is replaced every second.
func startWithIssuer(t *testing.T) *world {
	key := ed25519.NewKeyFromSeed(make([]byte, ed25519.SeedSize))
	provider := &oidctest.Server{
		PublicKeys: []oidctest.PublicKey{{PublicKey: key.Public(), KeyID: "k", Algorithm: oidc.EdDSA}},
	}
	server := httptest.NewUnstartedServer(provider)
	issuer := "http://" + server.Listener.Addr().String()
	provider.SetIssuer(issuer)
	server.Start()
	t.Cleanup(server.Close)

	w := startSecure(t, 1, tenantPolicy(0)+fmt.Sprintf(jwtPolicy, issuer))
	refresh := func() (file string) {
		expires := time.Now().Add(tokenLife).Unix()
		claims := fmt.Sprintf(`{"iss":%q,"aud":"mortise","sub":"app","exp":%d}`, issuer, expires)
		return w.writeFile("token", oidctest.SignIDToken(key, "k", oidc.EdDSA, claims))
	}
	w.env = append(w.env, "MORTISE_AUTH_TOKEN_FILE="+refresh())
	var refreshing sync.WaitGroup
	t.Cleanup(refreshing.Wait)
	refreshing.Go(func() {
		for !isClosed(t.Context().Done(), time.Second) {
			refresh()
		}
	})
	return w
}

// expiringTokens has busy clients, and idle ones whose token expires between any two of their tries.
func expiringTokens(t *testing.T) {
	w := startWithIssuer(t)
	var idle []*process
	for _, l := range languages {
		p, first := w.startLeader(l, "idle", w.direct(l))
		first.unlock(t)
		idle = append(idle, p)
	}
	w.requireUndisturbed(w.direct, func() {
		for range 3 {
			time.Sleep(tokenLife)
			for _, p := range idle {
				p.start(command{Name: "idle", Try: true, Signal: true}).granted(t).unlock(t)
			}
		}
	})
}

// refreshedTokens lets no new connection through, like gateways that are busy with the forged JWTs of strangers. The
// clients keep their locks and waits for longer than a token and a lease together.
func refreshedTokens(t *testing.T) {
	w := startWithIssuer(t)
	proxies := map[string]*proxy{}
	for _, l := range languages {
		proxies[l.name] = startBalancer(t, w.direct(l))
	}
	w.requireUndisturbed(func(l language) []string { return proxies[l.name].endpoints }, func() {
		for _, l := range languages {
			proxies[l.name].set(condition{connectDelay: time.Minute}, w.direct(l)...)
		}
		time.Sleep(tokenLife + linkTTL + time.Second)
	})
}

func revokedToken(t *testing.T) {
	w := startSecure(t, 1, tenantPolicy(len(languages)))
	for tenant, l := range languages {
		c := w.startCrowd(l)
		client := c.open(tenant, w.direct(l))
		c.mustSucceed(c.startLock(client, "before/"+l.name))
		w.administer("policy", "revoke", "--yes", "--token-hash", policy.HashToken(tenantToken(tenant)).String())
		next := c.send(request{Op: opLock, On: client, Name: "after/" + l.name, Timeout: requestTimeout})
		if r := c.awaitReply(next); r.Outcome != errDenied {
			t.Errorf("%s: the next acquire returned %q (%s), want a denial", l.name, r.Outcome, r.Message)
		}
		if d := w.mustDescribe(t, next.Name); len(d.Holders) > 0 {
			t.Errorf("%s: the next acquire took effect", l.name)
		}
	}
}
