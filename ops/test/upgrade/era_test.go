//go:build system

package upgrade

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/internal/tenancy/policy"
	"github.com/mortise-lock/mortise/ops/test/cluster"
	"github.com/mortise-lock/mortise/placement"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/reason"
)

// era is one admin change of every kind, and one lock in every state. Its name is also the name of an identity, and the
// prefix of its locks. Nothing in it depends on the date: the policy has no expiry, a new leader gives every session a
// full TTL, and a minimum hold does not run while its shard is down.
type era struct {
	Name     string
	Version  uint32            // the cluster version, which is 0 in the archive of version 1
	Sessions map[string]string // by client name
	Tokens   map[string]uint64 // the last fencing token of each lock, by its name without the prefix
	// ReservedUnixMs has the start of each reservation, from cluster version 3.
	ReservedUnixMs map[string]int64
}

func (e *era) lock(name string) string { return e.Name + "/" + name }
func (e *era) validToken() string      { return "mortise_valid_token_of_" + e.Name }
func (e *era) revokedToken() string    { return "mortise_revoked_token_of_" + e.Name }

// sdkToken is the credential of the SDKs' clients.
const sdkToken = "mortise_token_of_the_sdks"

const (
	basePolicy = `identities:
  - name: admin
    certificates: [admin]
    grants: [{prefix: "", verbs: [acquire, read, force, admin]}]
  - name: sdks
    tokens: [{hash: %q}]
    grants: [{prefix: "", verbs: [acquire, read]}]
`
	eraIdentity = `  - name: %s
    tokens: [{hash: %q}, {hash: %q}]
    grants: [{prefix: %q, verbs: [acquire, read]}]
`
)

// addEra makes the changes of a new era through the gateway c.GRPC, and waits until every gateway enforces them.
func (c *testCluster) addEra(name string) { c.addEraLedBy(name, nil) }

// addEraLedBy is addEra with a given leader of the meta shard, which also leads its other shards at first.
func (c *testCluster) addEraLedBy(name string, leader *cluster.Server) {
	c.T.Helper()
	started := time.Now()
	e := &era{Name: name, Version: placement.VersionOf(c.latestMap()),
		Sessions: map[string]string{}, Tokens: map[string]uint64{}}
	c.past.Eras = append(c.past.Eras, e)
	c.admin("shard balance pause --reason %s --yes", name) // the balancer would move the leaders back
	if leader != nil {
		c.lead(leader)
	}
	c.changeSettings(e)
	c.takeLocks(e)
	c.addTeam(e)
	c.takeOver(e)
	c.holdWithNonce(e)
	if e.Version >= 3 {
		c.addVersion3(e)
	}
	c.admin("pin set %s us --fallback eu --yes --wait %v", e.lock("us/"), patience)
	c.reshard(e)
	if leader != nil && c.Leaders()[0] != leader {
		c.T.Fatalf("%s did not remain the leader of the meta shard", leader.Name)
	}
	c.admin("shard balance resume --yes")
	c.past.Map = c.latestMap()
	c.T.Logf("era %s took %v", name, time.Since(started).Round(time.Millisecond))
}

func (c *testCluster) changeSettings(e *era) {
	c.T.Helper()
	text := fmt.Appendf(nil, basePolicy, policy.HashToken(sdkToken))
	for _, e := range c.past.Eras {
		text = fmt.Appendf(text, eraIdentity,
			e.Name, policy.HashToken(e.validToken()), policy.HashToken(e.revokedToken()), e.lock(""))
	}
	file := filepath.Join(c.Dir, "policy.yaml")
	c.must(os.WriteFile(file, text, 0o600))
	c.admin("policy apply %s --yes", file)
	c.eventually("the token to work before its revocation", func() error {
		_, err := c.locksAt(c.GRPC).OpenSession(c.as(e.revokedToken()), &lockv1.OpenSessionRequest{Client: "thief"})
		return err
	})
	c.admin("policy revoke --token-hash %s --san %s.example --yes", policy.HashToken(e.revokedToken()), e.Name)
	c.admin("quota set prefix %s --max-ttl 1m --yes", e.lock("brief/"))
	c.admin("quota set client %s --rate 5000 --holds 1000 --yes", e.Name)
	c.admin("strict-only add %s --yes", e.lock("strict/*"))
	for _, s := range c.Servers {
		c.eventually("the settings of "+e.Name, func() error { return c.checkSettings(e, s) })
	}
}

// checkSettings returns an error unless the server's gateway enforces the era's settings.
func (c *testCluster) checkSettings(e *era, s *cluster.Server) error {
	for _, refused := range []struct{ token, name, reason string }{
		{e.revokedToken(), e.lock("free"), reason.CredentialRevoked},
		{e.validToken(), "foreign", reason.AccessDenied},
		{e.validToken(), e.lock("strict/1"), reason.StrictOnly},
		{e.validToken(), e.lock("brief/1"), reason.QuotaExceeded},
	} {
		// A fast lock needs no session, so the gateway decides on this request alone.
		q := &lockv1.AcquireRequest{Name: refused.name, Tier: lockv1.Tier_TIER_FAST, TtlMs: new(uint64(61_000))}
		r, err := call(c, c.locksAt(s.GRPC).Acquire, refused.token, q)
		if reason.FromError(err) != refused.reason {
			return fmt.Errorf("%s: acquiring %s with %s: got %v, %v; want %s",
				s.Name, refused.name, refused.token, r, err, refused.reason)
		}
	}
	return nil
}

// reshard splits twice and merges once. The first split uses the spare shard of the previous era. The second split
// therefore creates a shard, whose replicas start from a snapshot of its first replica.
func (c *testCluster) reshard(e *era) {
	c.T.Helper()
	split := func(lock string) (from, to uint32) {
		before := c.latestMap()
		from = c.describe(e, lock).Shard
		c.admin("shard split %d --yes --wait %v", from, patience)
		for _, s := range c.latestMap().Shards {
			if len(s.Owns) > 0 && !slices.ContainsFunc(before.Shards, func(old *placementv1.Shard) bool {
				return old.Id == s.Id && len(old.Owns) > 0
			}) {
				return from, s.Id
			}
		}
		c.T.Fatalf("no shard has received names from shard %d", from)
		return 0, 0
	}
	split(queuedLock)
	// Whether or not the split moves the lock, one of the two migrations does.
	from, to := split(reservedLock)
	c.admin("shard merge %d %d --yes --wait %v", from, to, patience)
}

// call makes an idempotent call with a bearer token, and repeats it while the service is unavailable.
func call[Q, R any](c *testCluster, method rpc[Q, R], token string, q Q) (r R, err error) {
	c.T.Helper()
	c.eventually(fmt.Sprint("a response to ", q), func() error {
		r, err = method(c.as(token), q, grpc.WaitForReady(true))
		if status.Code(err) == codes.Unavailable {
			return err
		}
		return nil
	})
	return r, err
}

// mustCall is call for a request of the era's identity that must succeed.
func mustCall[Q, R any](c *testCluster, method rpc[Q, R], e *era, q Q) R {
	c.T.Helper()
	r, err := call(c, method, e.validToken(), q)
	if err != nil {
		c.T.Fatalf("%T{%v}: %v", q, q, err)
	}
	return r
}

type rpc[Q, R any] = func(context.Context, Q, ...grpc.CallOption) (R, error)
