package e2e

import (
	"fmt"
	"os"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/ops/test/cluster"
)

// Admin runs CLI commands against the given gateways.
type Admin struct {
	T         *testing.T
	Endpoints []string
}

// Try runs a command and returns its stdout, or an error if the exit status is not 0.
func (o Admin) Try(line string) (string, error) {
	out, errs, status := cluster.CLI(o.T, []string{"MORTISE_ENDPOINTS=" + strings.Join(o.Endpoints, ",")},
		strings.Fields(line)...)
	if status != 0 {
		return "", fmt.Errorf("mortise %s: exit status %d: %s%s", line, status, out, errs)
	}
	return out, nil
}

// Do runs a command that must succeed and print the given text to stdout.
func (o Admin) Do(line, want string) string {
	o.T.Helper()
	started := time.Now()
	out, err := o.Try(line)
	if err != nil {
		o.T.Fatal(err)
	}
	if !strings.Contains(out, want) {
		o.T.Fatalf("mortise %s printed %q, want %q", line, out, want)
	}
	o.T.Logf("mortise %s: %s (after %v)", line, strings.TrimSpace(out), time.Since(started).Round(time.Millisecond))
	return out
}

// WantNoMetaLeader checks that a command fails, and names the cause. It repeats the command, because the gateway
// explains only shortly before the deadline, which a slow host can miss.
func (o Admin) WantNoMetaLeader(command string) {
	o.T.Helper()
	cluster.Eventually(o.T, time.Minute, "an error that names the meta shard", func() error {
		out, err := o.Try(command)
		if err == nil {
			o.T.Fatalf("%s succeeded without a quorum of the meta shard: %s", command, out)
		}
		return WantText(err.Error(), "the meta shard has no leader")
	})
}

// SetSetting sets a top-level setting for the server's next start.
func SetSetting(t *testing.T, s *cluster.Server, key, value string) {
	t.Helper()
	text, err := os.ReadFile(s.ConfigFile)
	if err != nil {
		t.Fatal(err)
	}
	text = regexp.MustCompile(`(?m)^`+key+`: .*\n`).ReplaceAll(text, nil)
	if err := os.WriteFile(s.ConfigFile, fmt.Appendf(text, "%s: %s\n", key, value), 0o600); err != nil {
		t.Fatal(err)
	}
}
