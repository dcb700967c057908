package e2e

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/internal/tenancy/policy"
	"github.com/mortise-lock/mortise/ops/internal/certauth"
	"github.com/mortise-lock/mortise/ops/test/cluster"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	mortise "github.com/mortise-lock/mortise/sdk"
	"github.com/mortise-lock/mortise/sdk/redislock"
)

// TestAccess follows one secure cluster from before its initialization to the loss of its meta shard.
func TestAccess(t *testing.T) {
	parallelUnlessLong(t)
	c := launchTenantCluster(t)
	for _, step := range []struct {
		name string
		run  func(*testing.T)
	}{
		{"bootstrap", c.bootstrap},
		{"listings", c.listings}, // also creates the state that the attacks must not reveal
		{"attack surface", c.attackSurface},
		{"release by token", c.releaseByToken},
		{"refresh", c.refreshCredentials},
		{"revocation", c.revocation},
		{"deny list", c.denyList},
		{"revoked peer", c.revokedPeer},
		{"lock-out", c.lockOut},
		{"no secret in the log", c.noSecretInLog},
		{"meta shard down", c.metaShardDown},
	} {
		if !t.Run(step.name, step.run) {
			return
		}
	}
}

func (c *tenantCluster) bootstrap(t *testing.T) {
	cluster.Eventually(t, time.Minute, "the denial of an early init", func() error {
		api := placementv1.NewPlacementServiceClient(c.DialAs("payouts", c.GRPC))
		_, err := api.Init(t.Context(), &placementv1.InitRequest{})
		if reason.FromError(err) != reason.CredentialInvalid {
			return fmt.Errorf("got %w", err)
		}
		return nil
	})
	c.Init()
	c.WaitReady(c.Servers...)
	file := c.write(t, "policy.yaml", c.policy)
	c.cli(t, "root", "policy apply --yes "+file, 77, "no identity in the policy")
	c.cli(t, cluster.Admin, "policy apply --dry-run "+file, 0, `+ payouts: acquire on "payouts/"`)
	c.cli(t, cluster.Admin, "policy show", 66, "no policy")
	c.apply(t, cluster.Admin, c.policy)

	shown := c.write(t, "shown.yaml", c.cli(t, "root", "policy show", 0, "name: payouts"))
	c.cli(t, "root", "policy apply "+shown, 0, "already in force")
	c.cli(t, "root", "policy test "+ledgerCert+" force shared/1", 0, `ledger has force on the prefix "shared/"`)
	c.cli(t, "root", "policy test ledger force ledger/1", 77, "denied")
	c.cli(t, "monitoring", "policy show", 77, "does not have the verb admin")
	c.awaitLog(t, "audit=true action=Init identity=superuser", `credential="certificate admin"`, "result=OK")
}

func (c *tenantCluster) listings(t *testing.T) {
	c.cli(t, "root", "pin set ledger/ main --yes", 0, "")
	c.cli(t, "payouts", "pin set payouts/ main --yes --reason own", 0, "")
	c.cli(t, "root", "strict-only add ledger/tx/* payouts/tx/* --yes", 0, "")
	c.awaitLog(t, "action=SetPin identity=payouts", "address=127.0.0.1", "reason=own result=OK")
	payouts, ledger := c.sdk(t, "payouts", nil, 0), c.sdk(t, ledgerCert, nil, 0)
	lock(t, ledger, "ledger/held", time.Minute)
	lock(t, ledger, "shared/held", time.Minute)
	lock(t, payouts, "payouts/held", time.Minute)
	if _, err := payouts.TryLock(t.Context(), "ledger/held"); !errors.Is(err, mortise.ErrDenied) {
		t.Errorf("acquire of a foreign name: %v", err)
	}

	// The denial above has not disturbed the session.
	loads := placementv1.NewPlacementServiceClient(c.DialAs("root", c.GRPC))
	cluster.Eventually(t, time.Minute, "hot names", func() error {
		release(t, lock(t, ledger, "ledger/hot", time.Minute))
		release(t, lock(t, payouts, "payouts/hot", time.Minute))
		release(t, must(ledger.Lock(t.Context(), "ledger/fast", mortise.WithTier(mortise.Fast)))(t))
		release(t, must(payouts.Lock(t.Context(), "payouts/fast", mortise.WithTier(mortise.Fast)))(t))
		r, err := loads.Loads(t.Context(), &placementv1.LoadsRequest{})
		for _, name := range []string{"ledger/hot", "payouts/hot", "ledger/fast", "payouts/fast"} {
			if !strings.Contains(r.String(), name) {
				return errors.Join(errors.New(r.String()), err)
			}
		}
		return nil
	})
	cluster.Eventually(t, time.Minute, "usage reports", func() error {
		release(t, lock(t, ledger, "ledger/hot", time.Minute))
		release(t, lock(t, payouts, "payouts/hot", time.Minute))
		if out := c.cli(t, "root", "hot prefixes", 0, ""); !strings.Contains(out, "ledger/") ||
			!strings.Contains(out, "payouts/") {
			return errors.New(out)
		}
		return nil
	})
	for line, want := range map[string]string{
		"hot names -o json": "payouts/fast", "hot clients": "payouts", "hot prefixes": "payouts/",
		"lock ls": "shared/held", "hot names": "payouts/hot", "pin ls": "payouts/", "lock show payouts/held": "client",
	} {
		if out := c.cli(t, "payouts", line, 0, want); strings.Contains(out, "ledger") {
			t.Errorf("mortise %s reveals a foreign prefix:\n%s", line, out)
		}
	}
	patterns := must(c.locks("payouts").ListStrictOnly(t.Context(), &lockv1.ListStrictOnlyRequest{}))(t)
	if fmt.Sprint(patterns.Patterns) != "[payouts/tx/*]" || strings.Contains(patterns.String(), "ledger") {
		t.Errorf("strict-only patterns of payouts: %v", patterns)
	}
	c.cli(t, "payouts", "shard map", 77, "requires a grant on the whole cluster")
	// A direct Redis client cannot see the pattern ledger/*, and must not take that as permission.
	direct := openWith(t, mortise.Config{Endpoints: []string{c.GRPC}, TLSFiles: c.ClientFiles("payouts"),
		FastBackend: openRedis(t, redislock.Config{Primaries: []string{cluster.FreeAddr(t)}})})
	expectRefusal(t, direct, "ledger/1", mortise.ErrDenied)
	expectRefusal(t, direct, "payouts/tx/1", mortise.ErrStrictOnly)
	c.cli(t, "nobody", "lock run x -- true", 77, "does not have the verb acquire")
	c.cli(t, "", "lock ls", 77, "requires a client certificate or a bearer token")

	// A reader of the whole cluster sees everything except the policy.
	monitoring := placementv1.NewPlacementServiceClient(c.DialAs("monitoring", c.GRPC))
	for _, r := range []interface{ GetMap() *placementv1.Map }{
		must(monitoring.GetMap(t.Context(), &placementv1.GetMapRequest{}))(t),
		must(monitoring.GetMap(t.Context(), &placementv1.GetMapRequest{Latest: true}))(t),
		must(monitoring.ClusterStatus(t.Context(), &placementv1.ClusterStatusRequest{}))(t),
		must(must(monitoring.WatchMap(t.Context(), &placementv1.WatchMapRequest{}))(t).Recv())(t),
	} {
		if s := r.GetMap().GetSettings(); s.GetPolicy() != nil || s.GetStrictOnly() == nil {
			t.Errorf("%T has the settings %v", r, s)
		}
	}
}

func (c *tenantCluster) releaseByToken(t *testing.T) {
	payouts := c.sdk(t, "", mortise.BearerToken(payoutsToken), 0)
	releaseAs := func(client string, g *mortise.Grant) error {
		_, err := c.locks(client).Release(t.Context(), &lockv1.ReleaseRequest{Name: g.Name(), Token: uint64(g.Token())})
		return err
	}
	expectLoss := func(g *mortise.Grant, cause mortise.LostReason, actor string) {
		t.Helper()
		select {
		case <-g.Context().Done():
		case <-time.After(10 * time.Second):
		}
		if e, ok := errors.AsType[*mortise.LostError](g.Err()); !ok || e.Reason != cause || e.Actor != actor {
			t.Errorf("%s: %v, want %v by %q", g.Name(), g.Err(), cause, actor)
		}
	}

	foreign := lock(t, c.sdk(t, ledgerCert, nil, 0), "shared/ledger", time.Minute)
	if err := releaseAs("payouts", foreign); reason.FromError(err) != reason.AccessDenied {
		t.Errorf("release by another identity without force: %v", err)
	}
	if err := foreign.Check(t.Context()); err != nil {
		t.Error(err)
	}

	own, forced := lock(t, payouts, "shared/own", time.Minute), lock(t, payouts, "shared/forced", time.Minute)
	if err := errors.Join(releaseAs("payouts", own), releaseAs(ledgerCert, forced)); err != nil {
		t.Fatal(err)
	}
	expectLoss(own, mortise.LostReleasedByToken, "")
	expectLoss(forced, mortise.LostForced, "ledger")
	c.awaitLog(t, "action=ForceRelease identity=ledger", "shared/forced", "result=OK",
		fmt.Sprintf("(token %d)", forced.Token()))

	revoked := lock(t, payouts, "payouts/revoked", time.Minute)
	session := must(c.locks("root").Describe(t.Context(), &lockv1.DescribeRequest{Name: revoked.Name()}))(t).Holders[0]
	c.cli(t, "root", "session revoke --yes --reason stuck "+session.Session, 0, "")
	expectLoss(revoked, mortise.LostRevoked, "root")
	c.awaitLog(t, "action=RevokeSession identity=root", `reason="stuck`, "payouts/revoked (token ")
}

// refreshCredentials holds locks, with a waiter for each, across the expiry of a JWT and of a certificate.
func (c *tenantCluster) refreshCredentials(t *testing.T) {
	const ttl, validity = shortTTL, 5 * time.Second
	expires := time.Now().Add(validity)
	tokenFile := c.write(t, "jwt", c.jwt("payouts:1", expires))
	files := c.ClientFiles("spiffe://example.org/ledger/short-lived")
	pair := must(c.CA.IssueClient(ledgerCert, validity))(t)
	if err := certauth.WritePair(pair, files.Cert, files.Key); err != nil {
		t.Fatal(err)
	}
	var grants []*mortise.Grant
	waits := make(chan error, 2)
	for name, client := range map[string]*mortise.Client{
		"payouts/refresh": c.sdk(t, "", mortise.BearerTokenFile(tokenFile), ttl),
		"ledger/refresh":  c.sdk(t, "spiffe://example.org/ledger/short-lived", nil, ttl),
	} {
		grants = append(grants, lock(t, client, name, time.Minute))
		go func() {
			_, err := client.Lock(t.Context(), name)
			waits <- err
		}()
	}
	c.write(t, "jwt", c.jwt("payouts:2", expires.Add(time.Hour)))
	c.IssueClient("spiffe://example.org/ledger/short-lived")

	time.Sleep(time.Until(expires) + ttl + 500*time.Millisecond)
	for _, g := range grants {
		if err := g.Check(t.Context()); err != nil {
			t.Errorf("%s: %v", g.Name(), err)
		}
		release(t, g)
	}
	if err := errors.Join(<-waits, <-waits); err != nil {
		t.Errorf("waiter: %v", err)
	}
}

func (c *tenantCluster) revocation(t *testing.T) {
	revoked, narrowed := c.sdk(t, "", mortise.BearerToken(payoutsToken), shortTTL), c.sdk(t, ledgerCert, nil, 0)
	lost, kept := lock(t, revoked, "payouts/lost", time.Minute), lock(t, narrowed, "ledger/kept", time.Minute)
	c.apply(t, "root", strings.NewReplacer(
		policy.HashToken(payoutsToken).String(), policy.HashToken("another token").String(),
		"prefix: ledger/", "prefix: ledger/new/").Replace(c.policy))

	if _, err := revoked.Lock(within(t, time.Minute), "payouts/other"); !errors.Is(err, mortise.ErrDenied) {
		t.Errorf("acquire with a revoked token: %v", err)
	}
	lock(t, c.sdk(t, "payouts", nil, 0), lost.Name(), time.Minute)
	if !errors.Is(lost.Err(), mortise.ErrDenied) {
		t.Errorf("the holder with the removed token got %v, want a denial", lost.Err())
	}

	if _, err := narrowed.TryLock(t.Context(), "ledger/other"); !errors.Is(err, mortise.ErrDenied) {
		t.Errorf("acquire under a withdrawn grant: %v", err)
	}
	release(t, kept)
	c.cli(t, "root", "lock show ledger/kept", 66, "")
}

func (c *tenantCluster) lockOut(t *testing.T) {
	withoutRoot := "identities: [{name: departed, certificates: [departed], grants: [{prefix: '', verbs: [admin]}]}]"
	c.cli(t, "root", "policy apply --yes "+c.write(t, "policy.yaml", withoutRoot), 1, "would lock its author out")
	c.apply(t, cluster.Admin, withoutRoot)
	c.cli(t, "root", "policy show", 77, "no identity")
	c.apply(t, cluster.Admin, c.policy)
	c.cli(t, "root", "policy show", 0, "name: root")
}

func (c *tenantCluster) noSecretInLog(t *testing.T) {
	log := string(must(os.ReadFile(c.Servers[0].Proc.Log))(t))
	// Session tokens start with "s_A", and JWTs with "eyJ".
	for _, secret := range []string{payoutsToken, expiredToken, policy.HashToken(payoutsToken).String(), "s_A", "eyJ"} {
		if strings.Contains(log, secret) {
			t.Errorf("the log contains %q", secret)
		}
	}
}

// metaShardDown restarts a gateway while the meta shard has no quorum.
func (c *tenantCluster) metaShardDown(t *testing.T) {
	cluster.Eventually(t, time.Minute, "the cached policy", func() error {
		cached, err := os.ReadFile(filepath.Join(c.Servers[0].DataDir, "gateway-map"))
		if err == nil && !strings.Contains(string(cached), "monitoring") {
			return errors.New("it is that of the lock-out")
		}
		return err
	})
	c.Kill(c.Servers...)
	c.Launch(c.Servers[0])
	cluster.Eventually(t, time.Minute, "the gateway", func() error {
		_, err := c.locks("payouts").ListStrictOnly(t.Context(), &lockv1.ListStrictOnlyRequest{})
		return err
	})
	c.cli(t, "payouts", "lock show ledger/held", 77, "does not have the verb read")
	c.cli(t, "", "lock show ledger/held", 77, "requires a client certificate")
}
