//go:build system

package security

import (
	"context"
	"fmt"
	"os"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/internal/atomicfile"
	"github.com/mortise-lock/mortise/internal/network/rpc"
	"github.com/mortise-lock/mortise/ops/internal/certauth"
	"github.com/mortise-lock/mortise/ops/test/cluster"
	"github.com/mortise-lock/mortise/ops/test/e2e"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	mortise "github.com/mortise-lock/mortise/sdk"
)

const rotationTTL = e2e.ShortTTL

// TestRotation replaces the leaf certificates, the CA and the cluster key under the load of a tenant. Afterwards
// every session must continue at a restarted gateway, which proves that clients have the new credentials.
func TestRotation(t *testing.T) {
	for name, nodeDown := range map[string]bool{"AllUp": false, "NodeDown": true} {
		t.Run(name, func(t *testing.T) {
			e2e.ParallelUnlessLong(t)
			testRotation(t, nodeDown)
		})
	}
}

func testRotation(t *testing.T, nodeDown bool) {
	specs := cluster.NodeSpecs(3)
	for i := range specs {
		specs[i].ExtraConfig = "log: {level: debug}\n" // for checkNoSecrets
	}
	c := cluster.StartSecure(t, specs...)
	applyPolicy(t, c, `identities:
- {name: admin, certificates: [admin], grants: [{prefix: "", verbs: [read, admin]}]}
- {name: team, certificates: [team, former], grants: [{prefix: team/, verbs: [acquire, read]}]}`)
	r := &rotation{t: t, c: c, servers: c.Servers}
	r.rememberSecrets()
	l := e2e.StartLoad(t, e2e.LoadSpec{
		Clients: e2e.Pick(12, 200), TTL: rotationTTL, Think: 20 * time.Millisecond, Names: 4, Contested: 2,
		Timeout: 20 * time.Second, Prefix: "team/load", TLS: c.ClientFiles("team"),
	}, c.Endpoints()...)
	held := l.AcquireMany(200, func(i int) string { return fmt.Sprint("team/held/", i) })
	unary := startUnaryHolder(t, c)
	oldToken, oldClient := unary.token(), mortise.Config{Endpoints: c.Endpoints(), TLSFiles: c.ClientFiles("former")}

	n3 := c.Servers[2]
	if nodeDown {
		c.Kill(n3)
		r.servers = c.Servers[:2]
	}
	r.rejectInvalidFiles()
	r.replaceLeaves()
	r.replaceCA()
	r.replaceKey()
	if nodeDown {
		// The node returns with its outdated files, and must recover without another restart once they are replaced.
		c.Launch(n3)
		n3.Proc.WaitLog(t, "rejected the certificate of a peer", 30*time.Second)
		r.servers = c.Servers[2:]
		r.write(n3.TLS.CAFile, c.CA.Cert)
		c.IssueNode(n3.Name)
		r.waitUnready(n3, "cluster_key_file")
		r.distributeKeys()
		c.WaitReady(n3)
	}
	r.waitHealthy()

	_, err := lockv1.NewLockServiceClient(c.DialAs("team", c.GRPC)).KeepAlive(t.Context(),
		&lockv1.KeepAliveRequest{SessionId: oldToken})
	if reason.FromError(err) != reason.SessionInvalid {
		t.Errorf("a session token of the removed key: got %v, want %s", err, reason.SessionInvalid)
	}
	ctx, cancel := context.WithTimeout(t.Context(), time.Second)
	defer cancel()
	if _, err := e2e.OpenWith(t, oldClient).Describe(ctx, "team/held/0"); err == nil {
		t.Error("a client certificate of the removed CA is accepted")
	}
	for _, s := range c.Servers {
		c.Kill(s)
		c.Restart(s)
		r.waitHealthy()
	}
	l.ReleaseMany(held)
	unary.stop()
	l.Stop()
	r.secrets = append(r.secrets, oldToken, unary.token())
	r.checkNoSecrets()
}

// rotation follows the procedures of docs/operate/security.md.
type rotation struct {
	t       *testing.T
	c       *cluster.Cluster
	servers []*cluster.Server // that receive the new files
	secrets []string
}

func (r *rotation) read(path string) []byte {
	r.t.Helper()
	b, err := os.ReadFile(path)
	if err != nil {
		r.t.Fatal(err)
	}
	return b
}

func (r *rotation) write(path string, text []byte) {
	r.t.Helper()
	if err := atomicfile.Write(path, text, 0o600); err != nil {
		r.t.Fatal(err)
	}
}

// waitMetric waits until the metrics of each server match a regular expression, or no longer do.
func (r *rotation) waitMetric(pattern string, want bool) {
	r.t.Helper()
	for _, s := range r.servers {
		cluster.Eventually(r.t, 20*time.Second, fmt.Sprintf("%q on %s to be %v", pattern, s.Name, want), func() error {
			_, body, err := r.c.Get(s.HTTP, "/metrics")
			if err == nil && regexp.MustCompile(pattern).MatchString(body) != want {
				return fmt.Errorf("got %q", regexp.MustCompile(`(?m)^mortise_(key|reload)_.*`).FindAllString(body, -1))
			}
			return err
		})
	}
}

// reload changes the TLS files of each server and waits until it has loaded them.
func (r *rotation) reload(change func(*cluster.Server)) {
	r.t.Helper()
	reloads := func(s *cluster.Server) int {
		return strings.Count(string(r.read(s.Proc.Log)), `msg="reloaded files" setting=tls`)
	}
	before := map[*cluster.Server]int{}
	for _, s := range r.servers {
		before[s] = reloads(s)
		change(s)
	}
	for _, s := range r.servers {
		cluster.Eventually(r.t, 20*time.Second, s.Name+" to reload", func() error {
			if reloads(s) == before[s] {
				return fmt.Errorf("%d reloads", before[s])
			}
			return nil
		})
	}
	r.rememberSecrets()
}

func (r *rotation) rejectInvalidFiles() {
	for _, s := range r.servers {
		r.write(s.TLS.CertFile, r.read(s.TLS.CertFile)[:300])
		r.write(s.ClusterKeyFile, r.read(s.ClusterKeyFile)[:40])
	}
	r.waitMetric(`(?s)mortise_reload_failed{setting="cluster_key_file"} 1.*{setting="tls"} 1`, true)
	r.distributeKeys()
}

func (r *rotation) replaceLeaves() {
	r.reload(func(s *cluster.Server) { r.c.IssueNode(s.Name) })
	r.c.IssueClient(cluster.Admin)
	r.c.IssueClient("team")
	r.waitMetric(`mortise_reload_failed{.*} 1`, false)
}

func (r *rotation) replaceCA() {
	next, err := certauth.NewCA("next", 10*cluster.CertValidity)
	if err != nil {
		r.t.Fatal(err)
	}
	step := func(bundle []byte) {
		r.write(r.c.CAFile(), bundle)
		r.reload(func(s *cluster.Server) { r.write(s.TLS.CAFile, bundle) })
	}
	step(slices.Concat(r.c.CA.Cert, next.Cert))
	r.c.CA = next
	r.replaceLeaves()
	step(next.Cert)
}

// editKeys runs a key command on the admin's copy of the key file, distributes it and returns the IDs by role.
func (r *rotation) editKeys(verb string, id ...string) map[string]string {
	r.t.Helper()
	out, errs, status := cluster.CLI(r.t, nil, append([]string{"key", verb, r.c.KeyFile()}, id...)...)
	if status != 0 {
		r.t.Fatalf("key %s: exit status %d: %s", verb, status, errs)
	}
	r.distributeKeys()
	ids := map[string]string{}
	for _, m := range regexp.MustCompile(`([0-9a-f]{16}) +(\w+)`).FindAllStringSubmatch(out, -1) {
		ids[m[2]] = m[1]
		r.waitMetric(fmt.Sprintf(`mortise_key_info{key_id=%q,key_role=%q}`, m[1], m[2]), true)
	}
	r.rememberSecrets()
	return ids
}

func (r *rotation) distributeKeys() {
	for _, s := range r.servers {
		r.write(s.ClusterKeyFile, r.read(r.c.KeyFile()))
	}
}

func (r *rotation) replaceKey() {
	ids := r.editKeys("add")
	r.editKeys("use", ids["staged"])
	time.Sleep(rotationTTL + time.Second) // each session gets its new token with a renewal
	r.editKeys("remove", ids["primary"])
	r.waitMetric(ids["primary"], false)
}

func (r *rotation) waitUnready(s *cluster.Server, cause string) {
	r.t.Helper()
	cluster.Eventually(r.t, 20*time.Second, s.Name+" to report "+cause, func() error {
		if _, body, err := r.c.Get(s.HTTP, "/readyz"); !strings.Contains(body, cause) {
			return fmt.Errorf("got %q, %w", body, err)
		}
		return nil
	})
}

func (r *rotation) waitHealthy() {
	r.t.Helper()
	out, errs, status := cluster.CLI(r.t, r.c.ClientEnv(cluster.Admin), "cluster", "status", "--wait", "1m")
	if status != 0 {
		r.t.Fatalf("cluster status: exit status %d: %s%s", status, out, errs)
	}
}

// rememberSecrets records the current cluster keys and the lines of the servers' private keys.
func (r *rotation) rememberSecrets() {
	text := r.read(r.c.KeyFile())
	for _, s := range r.c.Servers {
		text = append(append(text, '\n'), r.read(s.TLS.KeyFile)...)
	}
	r.secrets = append(r.secrets, regexp.MustCompile(`[\w+/]{32}`).FindAllString(string(text), -1)...)
}

func (r *rotation) checkNoSecrets() {
	token := regexp.MustCompile(`\bs_[\w-]{40}`)
	for _, s := range r.c.Servers {
		_, metrics, err := r.c.Get(s.HTTP, "/metrics")
		if err != nil {
			r.t.Fatal(err)
		}
		text := string(r.read(s.Proc.Log)) + metrics
		for _, secret := range append(token.FindAllString(text, 1), r.secrets...) {
			if strings.Contains(text, secret) {
				r.t.Errorf("the log or the metrics of %s contain the secret %s", s.Name, secret)
			}
		}
	}
}

// unaryHolder holds a lock with unary calls, and adopts the session tokens that KeepAlive returns.
type unaryHolder struct {
	stop func()

	mu      sync.Mutex
	session string
}

func (u *unaryHolder) token() string {
	u.mu.Lock()
	defer u.mu.Unlock()
	return u.session
}

func startUnaryHolder(t *testing.T, c *cluster.Cluster) *unaryHolder {
	first := lockv1.NewLockServiceClient(c.DialAs("team", c.GRPC))
	s, err := first.OpenSession(t.Context(), &lockv1.OpenSessionRequest{Client: "unary", TtlMs: new(uint64(10_000))})
	if err != nil {
		t.Fatal(err)
	}
	g, err := first.Acquire(t.Context(), &lockv1.AcquireRequest{SessionId: s.SessionId, Name: "team/unary"})
	if err != nil || !g.Granted {
		t.Fatalf("acquire: %v, %v", g, err)
	}
	u, files := &unaryHolder{session: s.SessionId}, c.ClientFiles("team")
	renew := func(addr string) error {
		config, err := files.Load()
		if err != nil {
			return err
		}
		conn, err := rpc.DialGateway(addr, config)
		if err != nil {
			return err
		}
		defer conn.Close()
		ctx, cancel := context.WithTimeout(context.Background(), time.Second)
		defer cancel()
		resp, err := lockv1.NewLockServiceClient(conn).KeepAlive(ctx, &lockv1.KeepAliveRequest{SessionId: u.token()})
		if resp.GetSessionId() != "" {
			u.mu.Lock()
			defer u.mu.Unlock()
			u.session = resp.SessionId
		}
		return err
	}
	ctx, cancel := context.WithCancel(t.Context())
	var wg sync.WaitGroup
	endpoints := c.Endpoints()
	wg.Go(func() {
		for i := 0; ctx.Err() == nil; i++ {
			_ = renew(endpoints[i%len(endpoints)]) // a gateway may be down; stop detects a lost hold
			e2e.Pause(ctx, 300*time.Millisecond)
		}
	})
	t.Cleanup(wg.Wait)
	u.stop = func() {
		cancel()
		wg.Wait()
		_, err := lockv1.NewLockServiceClient(c.DialAs("team", c.GRPC)).Release(t.Context(),
			&lockv1.ReleaseRequest{SessionId: u.token(), Name: "team/unary", Token: g.Token})
		if err != nil {
			t.Errorf("the unary session lost its lock: %v", err)
		}
	}
	return u
}
