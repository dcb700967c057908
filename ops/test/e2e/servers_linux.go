package e2e

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/ops/test/cluster"
)

// LogOf returns the server's log so far.
func LogOf(t *testing.T, s *cluster.Server) string {
	return string(Must(os.ReadFile(filepath.Join(filepath.Dir(s.ConfigFile), "log")))(t))
}

// AddNode starts a node that joins the running cluster through gossip.
func AddNode(c *cluster.Cluster, name, zone string) *cluster.Server {
	s := c.AddNodes(cluster.NodeSpec{Name: name, Zone: zone})[0]
	c.Launch(s)
	return s
}

// CheckStartFails runs a server that must exit with an error. Its last line of output must match pattern, and
// it must not print a stack trace.
func CheckStartFails(t *testing.T, why, file, pattern string) {
	t.Helper()
	p := cluster.StartProcess(t, why, exec.Command(cluster.Binary, "server", "run", "--config", file))
	if status := p.Wait(t, 20*time.Second); status == 0 {
		t.Errorf("%s: exit status 0", why)
	}
	out := cluster.Tail(p.Log, 1<<20)
	last := ""
	for line := range strings.Lines(out) {
		if strings.TrimSpace(line) != "" {
			last = line
		}
	}
	if !regexp.MustCompile(pattern).MatchString(last) || strings.Contains(out, "goroutine ") {
		t.Errorf("%s: want a last line matching %q and no stack trace, got:\n%s", why, pattern, out)
	}
}

// Edit writes a copy of a configuration with some text replaced.
func Edit(t *testing.T, file string, oldnew ...string) string {
	t.Helper()
	b, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	for i := 0; i < len(oldnew); i += 2 {
		if !strings.Contains(string(b), oldnew[i]) {
			t.Fatalf("%s does not contain %q", file, oldnew[i])
		}
	}
	out := filepath.Join(t.TempDir(), "mortise.yaml")
	oldnew = append(oldnew, "cluster_key_file: key", "cluster_key_file: "+filepath.Join(filepath.Dir(file), "key"))
	if err := os.WriteFile(out, []byte(strings.NewReplacer(oldnew...).Replace(string(b))), 0o600); err != nil {
		t.Fatal(err)
	}
	return out
}
