//go:build system

package api

import (
	"cmp"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/ops/test/cluster"
	"github.com/mortise-lock/mortise/ops/test/e2e"
)

func TestListingsWithARegionDown(t *testing.T) {
	e2e.ParallelUnlessLong(t)
	c := cluster.StartDev(t, 3, "--regions", "a,b,c", "--nodes", "1", "--shards", "1") // three nodes in all
	mortise := func(args ...string) (stdout, stderr string, status int) {
		return cluster.CLI(t, nil, append(args, "--endpoints", c.GRPC)...)
	}
	if _, stderr, status := mortise("pin", "set", "far/", "c", "--yes", "--wait"); status != 0 {
		t.Fatalf("pin set: exit status %d: %s", status, stderr)
	}
	e2e.Lock(t, e2e.Open(t, "local-client", time.Minute, c.GRPC), "near", time.Minute)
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
		if _, o := e2e.Call(t, c.HTTP, "ListSessions", e2e.Object{}); fmt.Sprint(o["unreachable_shards"]) != "[3]" {
			return fmt.Errorf("response %v", o)
		}
		return nil
	})
}

// TestSessionShow lists a session's hold, a shared hold behind many others, and a wait.
func TestSessionShow(t *testing.T) {
	dev := e2e.Shared.Use(t)
	own, other := dev.Session(t, "shown"), dev.Session(t, "blocker")
	e2e.Call(t, dev.HTTP, "Acquire", e2e.Object{"session_id": own, "name": "show/held"})
	e2e.Call(t, dev.HTTP, "Acquire", e2e.Object{"session_id": other, "name": "show/foreign"})
	e2e.Call(t, dev.HTTP, "Acquire", e2e.Object{"session_id": other, "name": "show/wanted"})
	for _, session := range append(slices.Repeat([]string{""}, 17), own) {
		session = cmp.Or(session, dev.Session(t, "reader"))
		e2e.Call(t, dev.HTTP, "Acquire", e2e.Object{"session_id": session, "name": "show/read", "mode": "shared"})
	}
	go e2e.TryCall(dev.HTTP, "Acquire", e2e.Object{"session_id": own, "name": "show/wanted", "wait_ms": 20000})
	want := regexp.MustCompile(`^session \w+ of client shown\n\nLOCK.*\nshow/wanted +waits .* blocker +1\n` +
		`show/held +holds .*\nshow/read +holds .* shared .*\n$`)
	cluster.Eventually(t, 10*time.Second, "the session's locks", func() error {
		if out, errs, _ := cluster.CLI(t, dev.Env(), "session", "show", own); !want.MatchString(out) {
			return fmt.Errorf("got %s%s", out, errs)
		}
		return nil
	})
}
