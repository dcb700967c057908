//go:build system

package cli

import (
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/ops/test/cluster"
)

// TestMessagesWhileInitWaits asks a node that does not know of the init. A second init would end the wait early.
func TestMessagesWhileInitWaits(t *testing.T) {
	c := cluster.New(t)
	c.Launch(c.AddNodes(cluster.NodeSpecs(3)...)...)
	gateways := c.Endpoints()
	cmd := exec.Command(cluster.Binary, "server", "init", "--yes", "--wait", "--longest-ttl", "10m",
		"--endpoints", gateways[0])
	cluster.StartProcess(t, "init", cmd).WaitLog(t, "until the old cluster's leases have ended", time.Minute)

	const want = "waiting for the leases of an earlier cluster"
	for _, line := range []string{"cluster status", "lock ls", "lock run --timeout 5s x -- true"} {
		_, errs, _ := cluster.CLI(t, []string{"MORTISE_ENDPOINTS=" + gateways[1]}, strings.Fields(line)...)
		if !strings.Contains(errs, want) || strings.Contains(errs, "try: mortise server init") {
			t.Errorf("mortise %s: %s", line, errs)
		}
	}
	for _, path := range []string{"/readyz", "/ui/"} {
		if _, body, err := c.Get(c.HTTP, path); !strings.Contains(body, want) {
			t.Errorf("GET %s: %v: %s", path, err, body)
		}
	}
}
