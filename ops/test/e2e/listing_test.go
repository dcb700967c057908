package e2e

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/ops/test/cluster"
)

func TestListingsWithARegionDown(t *testing.T) {
	parallelUnlessLong(t)
	c := cluster.StartDev(t, 3, "--regions", "a,b,c", "--nodes", "1", "--shards", "1") // three nodes in all
	mortise := func(args ...string) (stdout, stderr string, status int) {
		return cluster.CLI(t, nil, append(args, "--endpoints", c.GRPC)...)
	}
	if _, stderr, status := mortise("pin", "set", "far/", "c", "--yes", "--wait"); status != 0 {
		t.Fatalf("pin set: exit status %d: %s", status, stderr)
	}
	lock(t, open(t, "local-client", time.Minute, c.GRPC), "near", time.Minute)
	c.Kill(c.Server("n3"))
	for _, noun := range []string{"lock", "session"} {
		cluster.Eventually(t, time.Minute, "a partial "+noun+" ls", func() error {
			stdout, stderr, status := mortise(noun, "ls")
			if status != 0 || !strings.Contains(stdout, "local-client") || !strings.Contains(stderr, "shards: 3 (") {
				return fmt.Errorf("exit status %d: %s%s", status, stdout, stderr)
			}
			return nil
		})
	}
	cluster.Eventually(t, time.Minute, "a partial ListSessions over HTTP", func() error {
		if _, o := call(t, c.HTTP, "ListSessions", object{}); fmt.Sprint(o["unreachable_shards"]) != "[3]" {
			return fmt.Errorf("response %v", o)
		}
		return nil
	})
}
