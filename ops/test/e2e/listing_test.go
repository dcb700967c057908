package e2e

import (
	"fmt"
	"strings"
	"testing"
	"time"
)

func TestListingsWithARegionDown(t *testing.T) {
	mostlyWaits(t)
	c := startDev(t, 3, "--regions", "a,b,c", "--nodes", "1", "--shards", "1") // three nodes in all
	mortise := func(args ...string) (stdout, stderr string, status int) {
		return output(t, nil, append(args, "--endpoints", c.grpc)...)
	}
	if _, stderr, status := mortise("pin", "set", "far/", "c", "--yes", "--wait"); status != 0 {
		t.Fatalf("pin set: exit status %d: %s", status, stderr)
	}
	lock(t, open(t, "local-client", time.Minute, c.grpc), "near", time.Minute)
	c.kill(c.named("n3"))
	for _, noun := range []string{"lock", "session"} {
		eventually(t, time.Minute, "a partial "+noun+" ls", func() error {
			stdout, stderr, status := mortise(noun, "ls")
			if status != 0 || !strings.Contains(stdout, "local-client") || !strings.Contains(stderr, "shards: 3 (") {
				return fmt.Errorf("exit status %d: %s%s", status, stdout, stderr)
			}
			return nil
		})
	}
	eventually(t, time.Minute, "a partial ListSessions over HTTP", func() error {
		if _, o := call(t, c.http, "ListSessions", object{}); fmt.Sprint(o["unreachable_shards"]) != "[3]" {
			return fmt.Errorf("response %v", o)
		}
		return nil
	})
}
