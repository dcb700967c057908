//go:build system

package incidents

import (
	"archive/zip"
	"bytes"
	"compress/gzip"
	"encoding/hex"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc/metadata"

	"github.com/mortise-lock/mortise/internal/observe/diagnosis/collect"
	"github.com/mortise-lock/mortise/internal/tenancy/policy"
	"github.com/mortise-lock/mortise/node/logstore"
	"github.com/mortise-lock/mortise/node/logstore/disk"
	"github.com/mortise-lock/mortise/ops/test/cluster"
	"github.com/mortise-lock/mortise/ops/test/e2e"
	"github.com/mortise-lock/mortise/ops/test/e2e/fixture"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	mortise "github.com/mortise-lock/mortise/sdk"
)

const heldValue = "value-of-a-hold"

func TestDiagnosis(t *testing.T) {
	t.Parallel()
	c := fixture.LaunchTenantCluster(t)
	// The first node also gets the secrets that a configuration can contain or refer to.
	const redisPassword = "password-of-redis"
	first, clusterKey := c.Servers[0], strings.Fields(string(e2e.Must(os.ReadFile(c.KeyFile()))(t)))[1]
	c.Kill(first)
	config := strings.Replace(string(e2e.Must(os.ReadFile(first.ConfigFile))(t)),
		"cluster_key_file: key", fmt.Sprintf("cluster_key: %q", clusterKey), 1)
	c.Write(t, "n1/mortise.yaml", config+fmt.Sprintf("redis: {primaries: [%q], password_file: %q}\n",
		cluster.FreeAddr(t), c.Write(t, "redis-password", redisPassword)))
	c.Launch(first)
	c.Init()
	c.WaitReady(c.Servers...)
	c.Apply(t, cluster.Admin, c.Policy)

	checkWaitsOfTenants(t, c)
	checkBundle(t, c, clusterKey, string(e2e.Must(hex.DecodeString(clusterKey))(t)), redisPassword)
	checkVerify(t, c)
	_, metrics, err := c.Get(c.HTTP, "/metrics") // with the metrics of TLS, which the demo lacks
	promtool(t, e2e.Must(metrics, err)(t), "check", "metrics")
}

// checkWaitsOfTenants builds a chain of waits that leaves one tenant's prefixes, and closes it within one session.
func checkWaitsOfTenants(t *testing.T, c *fixture.TenantCluster) {
	payouts, ledger := c.SDK(t, "payouts", nil, time.Minute), c.SDK(t, fixture.LedgerCert, nil, time.Minute)
	for _, name := range []string{"shared/a", "shared/idle"} {
		e2e.Lock(t, ledger, name, 10*time.Second)
	}
	e2e.Must(ledger.Lock(e2e.Within(t, 10*time.Second), "ledger/b", mortise.WithValue(heldValue)))(t)
	go payouts.Lock(t.Context(), "shared/a")
	go ledger.Lock(t.Context(), "ledger/b")
	list := func(client string, want ...string) {
		cluster.Eventually(t, 10*time.Second, "the locks with waiters", func() error {
			var got []string
			for _, l := range e2e.Must(c.Locks(client).List(t.Context(),
				&lockv1.ListRequest{WithWaiters: true}))(t).Locks {
				got = append(got, l.Name)
			}
			if !slices.Equal(got, want) {
				return fmt.Errorf("%s lists %q, want %q", client, got, want)
			}
			return nil
		})
	}
	list("root", "ledger/b", "shared/a")
	list("payouts", "shared/a")
	c.CLIAs(t, "root", "lock why shared/a", 0, "for ledger/b, held by client")
	if out := c.CLIAs(t, "payouts", "lock why shared/a", 0, "shared/a has 1 waiter"); strings.Contains(out, "ledger/") {
		t.Errorf("a tenant sees the locks of another:\n%s", out)
	}
	c.CLIAs(t, "root", "lock why shared/free", 66, "is free")
	time.Sleep(collect.DeadlockAge) // so that the bundle has the cycle too
	c.CLIAs(t, "root", "lock deadlocks", 3, "suspected deadlock of 1 session")
	c.CLIAs(t, "payouts", "lock deadlocks", 0, "no deadlocks found")
	c.CLIAs(t, "payouts", "cluster diagnose", 77, "the whole cluster")
}

// checkBundle uses every kind of credential, and then searches a debug bundle for them and for the given secrets.
func checkBundle(t *testing.T, c *fixture.TenantCluster, secrets ...string) {
	anonymous := c.Locks("")
	for _, token := range []string{
		fixture.PayoutsToken, c.JWT("payouts:1", time.Now().Add(time.Hour)), fixture.ExpiredToken,
		"mortise_unknown_token",
	} {
		ctx := metadata.AppendToOutgoingContext(t.Context(), "authorization", "Bearer "+token)
		secrets = append(secrets, token, strings.TrimPrefix(policy.HashToken(token).String(), "sha256:"))
		if s, err := anonymous.OpenSession(ctx, &lockv1.OpenSessionRequest{Client: "bundled"}); err == nil {
			secrets = append(secrets, s.SessionId)
			anonymous.Acquire(ctx, &lockv1.AcquireRequest{SessionId: s.SessionId, Name: "payouts/bundled"})
			anonymous.Acquire(ctx, &lockv1.AcquireRequest{SessionId: s.SessionId, Name: "denied/bundled"})
			c.CLIAs(t, "root", "session revoke --yes --reason test "+s.SessionId, 0, "")
		}
	}
	for _, file := range e2e.Must(filepath.Glob(filepath.Join(c.Dir, "*", "node.key")))(t) {
		secrets = append(secrets, strings.Split(string(e2e.Must(os.ReadFile(file))(t)), "\n")[2])
	}
	if want := 3 + 4*2 + 2 + 3; len(secrets) != want {
		t.Fatalf("collected %d secrets, want %d", len(secrets), want)
	}

	file := filepath.Join(t.TempDir(), "bundle.zip")
	c.CLIAs(t, "monitoring", "debug bundle "+file, 77, "verb admin")
	c.CLIAs(t, "root", "debug bundle "+file, 0, "wrote "+file)
	c.CLIAs(t, "root", "debug bundle "+file, 1, "file exists")
	files := readBundle(t, file)
	for name, text := range files {
		for _, secret := range append(secrets, "PRIVATE KEY", heldValue) {
			if strings.Contains(text, secret) {
				t.Errorf("%s contains the secret %q", name, secret)
			}
		}
	}
	for name, want := range map[string]string{
		"findings.json": "findings", "cluster-status.json": "shards_lagging", "placement-status.json": "leader_node",
		"deadlocks.json": "ledger/b", "n1/config.yaml": "cluster_key: (set, not shown)", "n1/log.txt": "denied/bundled",
		"n2/metrics.txt": "mortise_node_holds", "n3/goroutines.txt": "workerpool", "n3/heap.pprof": "inuse_space",
	} {
		if !strings.Contains(files[name], want) {
			t.Errorf("%s does not contain %q:\n%.2000s", name, want, files[name])
		}
	}
}

// readBundle returns the uncompressed files of a bundle. The prefix "nodes/ID-" is removed from their names.
func readBundle(t *testing.T, file string) map[string]string {
	archive := e2e.Must(zip.OpenReader(file))(t)
	defer archive.Close()
	files := map[string]string{}
	for _, f := range archive.File {
		var r io.Reader = e2e.Must(f.Open())(t)
		if strings.HasSuffix(f.Name, ".pprof") {
			r = e2e.Must(gzip.NewReader(r))(t)
		}
		name := f.Name
		if strings.HasPrefix(name, "nodes/") {
			_, name, _ = strings.Cut(name, "-")
		}
		files[name] = string(e2e.Must(io.ReadAll(r))(t))
	}
	return files
}

// checkVerify verifies busy shards, then corrupts an entry in a stopped node's log, as faulty memory could have.
func checkVerify(t *testing.T, c *fixture.TenantCluster) {
	c.CLIAs(t, "monitoring", "cluster verify", 77, "verb admin")
	c.CLIAs(t, "root", "cluster verify 99", 66, "no shard 99")
	const genuine, altered = "genuine-client", "altered-client"
	e2e.Lock(t, e2e.OpenWith(t, mortise.Config{Endpoints: []string{c.GRPC}, TLSFiles: c.ClientFiles("root"),
		ClientName: genuine, SessionTTL: time.Minute}), "verified", 10*time.Second)
	shard := e2e.Must(c.Locks("root").Describe(t.Context(), &lockv1.DescribeRequest{Name: "verified"}))(t).Shard

	l := e2e.StartLoad(t, e2e.LoadSpec{Clients: 8, TTL: 20 * time.Second, Names: 64, Timeout: 20 * time.Second,
		TLS: c.ClientFiles("root")}, c.GRPC)
	start, pairs := time.Now(), l.Pairs.Load()
	out := c.CLIAs(t, "root", "cluster verify", 0, "equal")
	e2e.Figure(t, "verified %d shards in %v, during which clients completed %d pairs", strings.Count(out, "3/3"),
		time.Since(start).Round(time.Millisecond), l.Pairs.Load()-pairs)
	l.Stop()

	victim := c.Servers[2]
	c.Kill(victim)
	c.CLIAs(t, "root", "cluster verify 0", 3, "incomplete")
	file := filepath.Join(t.TempDir(), "bundle.zip")
	c.CLIAs(t, "root", "debug bundle "+file, 0, "missing files of node n3")
	if files := readBundle(t, file); files["n2/log.txt"] == "" || !strings.Contains(files["findings.json"], "n3") {
		t.Error("the bundle of a degraded cluster lacks a running node or the finding")
	}

	store := e2e.Must(disk.Open(disk.Options{Dir: filepath.Join(victim.DataDir, "log")}))(t)
	for _, r := range e2e.Must(store.Load())(t) {
		for i, e := range r.Entries {
			if bytes.Contains(e.Data, []byte(genuine)) {
				e.Data = bytes.ReplaceAll(e.Data, []byte(genuine), []byte(altered))
				store.Submit([]logstore.Append{
					{Shard: r.Shard, Replica: r.Replica, Entries: r.Entries[i:], NeedSync: true},
				})
			}
		}
	}
	if err := store.Close(); err != nil {
		t.Fatal(err)
	}
	c.Restart(victim)
	c.WaitCaughtUp(30 * time.Second)
	out = c.CLIAs(t, "root", "cluster verify", 1, fmt.Sprintf("replicas have diverged in shard %d\n", shard))
	if !strings.Contains(out, "not the majority's state: n3\n") {
		t.Errorf("n3 is not named:\n%s", out)
	}
	t.Log(out)
}
