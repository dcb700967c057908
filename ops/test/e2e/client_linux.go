package e2e

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/ops/test/cluster"
	"github.com/mortise-lock/mortise/ops/test/machine"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	mortise "github.com/mortise-lock/mortise/sdk"
)

// Locks returns a gRPC client of the lock service at addr.
func Locks(t *testing.T, addr string) lockv1.LockServiceClient {
	return lockv1.NewLockServiceClient(cluster.Dial(t, addr))
}

// Open returns an SDK client that is closed at the end of the test.
func Open(t *testing.T, owner string, ttl time.Duration, endpoints ...string) *mortise.Client {
	t.Helper()
	return OpenWith(t, mortise.Config{Endpoints: endpoints, ClientName: owner, SessionTTL: ttl})
}

// OpenWith opens an SDK client that is closed at the end of the test.
func OpenWith(t *testing.T, cfg mortise.Config) *mortise.Client {
	t.Helper()
	c, err := mortise.Open(context.Background(), cfg)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		ctx, cancel := context.WithTimeout(context.Background(), 500*time.Millisecond)
		defer cancel()
		_ = c.Close(ctx) // the cluster may be gone by now
	})
	return c
}

// Lock acquires name, and fails the test if it is not granted in time.
func Lock(t *testing.T, c *mortise.Client, name string, within time.Duration) *mortise.Grant {
	t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), within)
	defer cancel()
	g, err := c.Lock(ctx, name)
	if err != nil {
		t.Fatalf("lock %s: %v", name, err)
	}
	return g
}

// ReleaseAll checks that none of the grants was lost, and releases them.
func ReleaseAll(t *testing.T, held []*mortise.Grant) {
	t.Helper()
	for _, g := range held {
		if err := g.Err(); err != nil {
			ReportLoss(t, "the holder lost "+g.Name(), err)
			continue
		}
		Release(t, g)
	}
}

// ReportLoss reports an error of a grant. Only a *mortise.LostError counts as a lost lease for package machine.
func ReportLoss(t *testing.T, desc string, err error) {
	t.Helper()
	if lost, ok := errors.AsType[*mortise.LostError](err); ok {
		machine.LostLeaseBetweenf(t, lost.At, lost.At, "%s: %v", desc, err)
	} else {
		t.Errorf("%s: %v", desc, err)
	}
}

// Release releases a grant, and fails the test on error.
func Release(t *testing.T, g *mortise.Grant) {
	t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
	defer cancel()
	if err := g.Release(ctx); err != nil {
		t.Fatalf("release %s: %v", g.Name(), err)
	}
}

// OpenUnarySession opens a session with a TTL of ten minutes, and returns its ID.
func OpenUnarySession(t *testing.T, client lockv1.LockServiceClient) string {
	req := &lockv1.OpenSessionRequest{Client: "c", TtlMs: new(uint64(600_000))}
	return Must(client.OpenSession(t.Context(), req))(t).SessionId
}

// ExpectLoss requires the grant to be lost for the given reason within the given time.
func ExpectLoss(t *testing.T, g *mortise.Grant, want mortise.LostReason, within time.Duration) {
	t.Helper()
	select {
	case <-g.Context().Done():
	case <-time.After(within):
	}
	if lost, ok := errors.AsType[*mortise.LostError](g.Err()); !ok || lost.Reason != want {
		t.Fatalf("%s: got %v, want a loss (%v) within %v", g.Name(), g.Err(), want, within)
	}
}

// OpenNamed opens an SDK client with the admin's certificate, the given client name and a TTL of one minute.
func OpenNamed(c *cluster.Cluster, name string) *mortise.Client {
	return OpenWith(c.T, mortise.Config{
		Endpoints: []string{c.GRPC}, TLSFiles: c.ClientFiles(cluster.Admin), ClientName: name, SessionTTL: time.Minute,
	})
}

// HoldEveryShard takes one lock in each shard, as a bystander whom no remedy may disturb.
func HoldEveryShard(c *cluster.Cluster) (held []*mortise.Grant) {
	client := OpenNamed(c, "bystander")
	for _, name := range c.NamePerShard("bystander/") {
		held = append(held, Lock(c.T, client, name, 20*time.Second))
	}
	return held
}
