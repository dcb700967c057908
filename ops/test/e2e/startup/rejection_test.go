//go:build system

package startup

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/ops/test/cluster"
	"github.com/mortise-lock/mortise/ops/test/e2e"
)

// TestServersThatMustNotStart checks that each startup failure produces one clear error line and a non-zero
// exit status.
func TestServersThatMustNotStart(t *testing.T) {
	c := cluster.Start(t, 3)
	n1 := c.Servers[0]
	busy := c.AddNodes(cluster.NodeSpec{Name: "n4"})[0]
	e2e.CheckStartFails(t, "data directory in use", e2e.Edit(t, busy.ConfigFile, busy.DataDir, n1.DataDir),
		regexp.QuoteMeta(n1.DataDir)+`.*(in use|used by|another process|locked)`)
	for desc, ports := range map[string][2]string{
		"internal port in use":     {busy.Listen, n1.Listen},
		"gossip port in use":       {busy.Gossip.Listen, n1.Gossip.Listen},
		"gateway's port in use":    {busy.Gateway.GRPC, n1.GRPC},
		"gateway's HTTP port used": {busy.Gateway.HTTP, n1.HTTP},
	} {
		e2e.CheckStartFails(t, desc, e2e.Edit(t, busy.ConfigFile, ports[0], ports[1]),
			regexp.QuoteMeta(ports[1])+`.*in use`)
	}

	file := filepath.Join(t.TempDir(), "a-file")
	if err := os.WriteFile(file, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	e2e.CheckStartFails(t, "data directory cannot be created",
		c.AddNodes(cluster.NodeSpec{Name: "n5", DataDir: filepath.Join(file, "data")})[0].ConfigFile,
		regexp.QuoteMeta(file))

	e2e.CheckStartFails(t, "name in use", e2e.Edit(t, busy.ConfigFile, "name: n4", "name: n3"),
		`has a node of this name`)
	// The cluster must still serve.
	e2e.Release(t, e2e.Lock(t, e2e.Open(t, "after", 10*time.Second, n1.GRPC), "after/failures", 10*time.Second))
}

// TestForeignClusterIsRejected points a node of another cluster at this one.
func TestForeignClusterIsRejected(t *testing.T) {
	c, other := cluster.Start(t, 1), cluster.StartNodes(t, cluster.NodeSpec{Name: "foreign"})
	foreign := other.Servers[0]
	other.Kill(foreign)
	e2e.CheckStartFails(t, "data directory of another cluster",
		e2e.Edit(t, foreign.ConfigFile, "join: ["+foreign.Gossip.Join[0]+"]", "join: ["+c.Servers[0].Gossip.Listen+"]"),
		`(?i)another cluster|other cluster|cluster id`)
	other.Restart(foreign) // the failed start must not have damaged its data
}

// TestAllConfigErrorsAreReported checks that one run reports every error in a config file, each with its line
// number.
func TestAllConfigErrorsAreReported(t *testing.T) {
	file := filepath.Join(t.TempDir(), "bad.yaml")
	text := "nmae: n1\nlisten: nowhere\ngateway:\n  enabled: maybe\n  grpc: 127.0.0.1:1\nlimits:\n  sessions: 0\n"
	if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	_, errs, status := cluster.CLI(t, nil, "server", "check-config", "--config", file)
	if status != 78 {
		t.Errorf("exit status %d, want 78", status)
	}
	for _, want := range []string{
		file + ":1", "nmae", "name", file + ":2", "listen", file + ":4", "enabled", file + ":7", "sessions",
	} {
		if !strings.Contains(errs, want) {
			t.Errorf("the report does not contain %q:\n%s", want, errs)
		}
	}
	if _, errs, status := cluster.CLI(t, nil, "server", "run", "--config", file); status != 78 ||
		!strings.Contains(errs, file+":1") {
		t.Errorf("server run with that file: exit status %d\n%s", status, errs)
	}
}

// TestWrongKey restarts a node with a different cluster key. It must report itself not ready and name the
// cause while the other nodes keep serving, and must recover without a restart once it has the right key.
func TestWrongKey(t *testing.T) {
	c := cluster.Start(t, 3)
	n1, n3 := c.Servers[0], c.Servers[2]
	c.Kill(n3)
	if err := os.WriteFile(n3.ClusterKeyFile, []byte(strings.Repeat("f", 64)), 0o600); err != nil {
		t.Fatal(err)
	}
	c.Launch(n3)
	cluster.Eventually(t, 20*time.Second, "the node to report its wrong key", func() error {
		err := cluster.Ready(n3.HTTP)
		if err == nil || !strings.Contains(err.Error(), "cluster_key_file") {
			return fmt.Errorf("readiness: %v", err)
		}
		return nil
	})
	// The shards that n3 led need to elect new leaders first.
	cluster.Eventually(t, 20*time.Second, "a node with the right key to be ready", func() error {
		return cluster.Ready(n1.HTTP)
	})
	// The status must not be healthy, so that an admin stops a rolling restart here.
	cluster.Eventually(t, 10*time.Second, "cluster status to name the node", func() error {
		out, errs, status := cluster.CLI(t, nil, "cluster", "status", "--endpoints", n1.GRPC)
		if status != 0 || !strings.Contains(out, "1 of 3 nodes are not ready: "+n3.Name) ||
			!strings.Contains(out, "cluster_key_file") || !strings.Contains(out, " unready ") {
			return fmt.Errorf("exit status %d: %s%s", status, out, errs)
		}
		return nil
	})
	right, err := os.ReadFile(c.KeyFile())
	if err == nil {
		err = os.WriteFile(n3.ClusterKeyFile, right, 0o600)
	}
	if err != nil {
		t.Fatal(err)
	}
	c.WaitReady(n3)
}
