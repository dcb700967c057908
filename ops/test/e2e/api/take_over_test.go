//go:build system

package api

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/ops/test/cluster"
	"github.com/mortise-lock/mortise/ops/test/e2e"
	mortise "github.com/mortise-lock/mortise/sdk"
)

// TestTakeOverCLI takes a lock from a pipeline that runs a claim, while a second pipeline waits.
func TestTakeOverCLI(t *testing.T) {
	dev := e2e.Shared.Use(t)
	cli := func(args string, wantStatus int, want ...string) string {
		t.Helper()
		out, errs, status := cluster.CLI(t, dev.Env(), strings.Fields(args)...)
		for _, text := range append(want, "") {
			if status != wantStatus || !strings.Contains(out+errs, text) {
				t.Fatalf("%s: want status %d and %q, got %d:\n%s%s", args, wantStatus, text, status, out, errs)
			}
		}
		return strings.TrimSpace(out)
	}
	start := func(args ...string) *cluster.Process {
		cmd := exec.Command(cluster.Binary, args...)
		cmd.Env = append(os.Environ(), dev.Env()...)
		return cluster.StartProcess(t, args[1], cmd)
	}
	const takeOver = "lock take-over --for 1h --reason incident --owner alice --value frozen deploy/staging"
	cli(takeOver+" --yes", 66, "mortise lock reserve")
	c := e2e.OpenWith(t, mortise.Config{Endpoints: []string{dev.GRPC}, ClientName: "first"})
	held := e2e.Lock(t, c, "deploy/staging", time.Minute)
	cli(takeOver+" --yes", 66, "mortise lock release --force")
	e2e.Release(t, held)

	old := e2e.Must(c.Reserve(t.Context(), "deploy/staging", time.Hour, mortise.WithValue("release\n4.2")))(t)
	claim := start("lock", "run", "--claim", old, "--", "sh", "-c", "echo deploying; exec sleep 600")
	claim.WaitLog(t, "deploying", time.Minute)
	second := start("lock", "reserve", "--for", "1m", "--owner", "second", "deploy/staging")
	cluster.Eventually(t, time.Minute, "the second pipeline's wait", func() error {
		return e2e.WantText(cli("lock show deploy/staging", 0, `reservation value: "release\n4.2"`), "second")
	})
	cli(takeOver, 2, "requires confirmation")
	cli(takeOver+" --yes --token 1", 66, "not 1")
	handle := cli(takeOver+" --yes", 0, "reserved by first", `value "release\n4.2"`, "may still be running", "1 waiter")

	if status := claim.Wait(t, time.Minute); status != 80 {
		t.Errorf("the evicted claim exited with %d, want 80", status)
	}
	cli("lock run --claim "+old+" -- true", 66)
	cli("lock run --claim "+handle+" -- true", 0)
	cli("lock show deploy/staging", 0, "reserved by alice", handle, `"frozen"`, "second")
	cli("lock why deploy/staging", 0, "1 waiter", `value "frozen"`)
	cli("lock run --timeout 2s deploy/staging -- true", 75, `reserved by "alice" (reservation value "frozen")`)
	_, err := c.TryLock(t.Context(), "deploy/staging")
	if e, ok := errors.AsType[*mortise.HeldError](err); !ok || e.Reservation.Value != "frozen" {
		t.Errorf("got %v, want the reservation's value", err)
	}
	if _, o := e2e.Call(t, dev.HTTP, "List?prefix=deploy/", nil); !strings.Contains(fmt.Sprint(o), handle) ||
		!strings.Contains(fmt.Sprint(o), "frozen") || !strings.Contains(fmt.Sprint(o), "reserved_unix_ms") {
		t.Errorf("List: got %v, want the reservation with its value and its start", o)
	}
	cli("lock ls deploy/", 0, "reserved by alice since 20", `"frozen"`)

	cli("lock unreserve "+handle, 0)
	if status := second.Wait(t, time.Minute); status != 0 {
		t.Errorf("the second pipeline exited with %d", status)
	}
	cli("lock release --force --yes --reason done deploy/staging", 0, "reserved by second")
}
