//go:build system

package cli

import (
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/ops/test/cluster"
	"github.com/mortise-lock/mortise/ops/test/e2e"
)

// TestLockRun checks the environment variables and exit statuses of `mortise lock run`.
func TestLockRun(t *testing.T) {
	dev := e2e.Shared.Use(t)
	out, errs, status := cluster.CLI(t, dev.Env(), "lock", "run", "cli/run", "--", "sh", "-c",
		"echo $MORTISE_LOCK $MORTISE_TOKEN; exit 7")
	var name string
	var token uint64
	if _, err := fmt.Sscan(out, &name, &token); err != nil || name != "cli/run" || token == 0 || status != 7 {
		t.Errorf("a command that exits with 7: status %d, output %q, %s", status, out, errs)
	}
	if o := e2e.Describe(t, dev.HTTP, "cli/run"); o.Text(t, "holder") != "" {
		t.Errorf("after the command: %v", o)
	}
	if _, errs, status := cluster.CLI(t, dev.Env(), "lock", "run", "cli/run", "--", "/no/such/command"); status != 127 {
		t.Errorf("a command that does not exist: status %d, want 127; %s", status, errs)
	}
	if _, errs, status := cluster.CLI(t, dev.Env(), "lock", "run"); status != 2 {
		t.Errorf("wrong usage: status %d, want 2; %s", status, errs)
	}
	if _, errs, status := cluster.CLI(t, []string{"MORTISE_ENDPOINTS=127.0.0.1:1"}, "lock", "run", "--timeout", "1s",
		"cli/run", "--", "true"); status != 69 {
		t.Errorf("no cluster: status %d, want 69; %s", status, errs)
	}

	// The lock is held by another session.
	session := dev.Session(t, "someone")
	_, o := e2e.Call(t, dev.HTTP, "Acquire", e2e.Object{"session_id": session, "name": "cli/busy"})
	for _, args := range [][]string{{"--try"}, {"--timeout", "300ms"}} {
		all := append(append([]string{"lock", "run"}, args...), "cli/busy", "--", "true")
		// The timeout can end before the first response, which names the holder.
		cluster.Eventually(t, 30*time.Second, "status 75 and the holder's name", func() error {
			_, errs, status := cluster.CLI(t, dev.Env(), all...)
			if status == 75 && strings.Contains(errs, "someone") {
				return nil
			}
			if args[0] == "--try" || status != 75 && status != 69 {
				t.Fatalf("%v while held: status %d, want 75 and the holder's name; %s", args, status, errs)
			}
			return fmt.Errorf("%v: status %d: %s", args, status, errs)
		})
	}
	if code, o := e2e.Call(t, dev.HTTP, "Release",
		e2e.Object{"name": "cli/busy", "token": o.Number(t, "token")}); code != http.StatusOK {
		t.Errorf("release: %d %v", code, o)
	}
}

// TestLockRunStopsItsCommand checks that a forced release makes `lock run` stop its command and exit with
// status 80.
func TestLockRunStopsItsCommand(t *testing.T) {
	dev := e2e.Shared.Use(t)
	pidFile := filepath.Join(t.TempDir(), "pid")
	cmd := exec.Command(cluster.Binary, "lock", "run", "cli/lost", "--", "sh", "-c",
		"echo $$ >"+pidFile+".new; mv "+pidFile+".new "+pidFile+"; sleep 600")
	cmd.Env = append(os.Environ(), dev.Env()...)
	p := cluster.StartProcess(t, "lock run", cmd)
	var pid int
	cluster.Eventually(t, 10*time.Second, "the command to run", func() (err error) {
		pid, err = cluster.ReadPID(pidFile)
		return err
	})
	_, errs, status := cluster.CLI(t, dev.Env(), "lock", "release", "--force", "--reason", "end-to-end test", "--yes",
		"cli/lost")
	if status != 0 {
		t.Fatalf("lock release --force: status %d: %s", status, errs)
	}
	if status := p.Wait(t, 20*time.Second); status != 80 {
		t.Errorf("exit status %d, want 80 for a lost lock; output: %s", status, cluster.Tail(p.Log, 2000))
	}
	if cluster.Alive(pid) {
		t.Errorf("the command (pid %d) outlived its lock", pid)
	}
}

// TestLockRunKilled kills `lock run`. The command's descendants, even those that ignore SIGTERM, must exit
// before the lock is granted again.
func TestLockRunKilled(t *testing.T) {
	dev := e2e.Shared.Use(t)
	pidFile := filepath.Join(t.TempDir(), "pid")
	work := `trap "" TERM; echo $$ >` + pidFile + `.new; mv ` + pidFile + `.new ` + pidFile +
		`; while :; do sleep 0.1; done`
	cmd := exec.Command(cluster.Binary, "lock", "run", "--ttl", e2e.ShortTTL.String(), "--grace", "0.5s", "cli/killed",
		"--", "sh", "-c", "sh -c '"+work+"' & wait")
	cmd.Env = append(os.Environ(), dev.Env()...)
	p := cluster.StartProcess(t, "lock run", cmd)
	var pid int
	cluster.Eventually(t, 10*time.Second, "the command's child to run", func() (err error) {
		pid, err = cluster.ReadPID(pidFile)
		return err
	})
	next := make(chan string, 1)
	go func() {
		_, errs, status := cluster.CLI(t, dev.Env(), "lock", "run", "cli/killed", "--", "sh", "-c",
			fmt.Sprintf("! grep -q '^State:.[^ZX]' /proc/%d/status 2>/dev/null", pid))
		next <- fmt.Sprint(status, errs)
	}()
	p.Kill()
	if got := <-next; got != "0" {
		t.Errorf("the next holder failed, or the killed holder's child was still running: %s", got)
	}
}

// TestSessionRevokeByIDAndToken revokes a session by the ID that `lock show` prints, and by its session
// token.
func TestSessionRevokeByIDAndToken(t *testing.T) {
	dev := e2e.Shared.Use(t)
	for _, by := range []string{"id", "token"} {
		session := dev.Session(t, "stuck")
		e2e.Call(t, dev.HTTP, "Acquire", e2e.Object{"session_id": session, "name": "cli/whose"})
		out, errs, status := cluster.CLI(t, dev.Env(), "lock", "show", "-o", "json", "cli/whose")
		var row struct{ Holders []struct{ Session string } }
		if err := json.Unmarshal([]byte(out), &row); err != nil || status != 0 || len(row.Holders) != 1 ||
			len(row.Holders[0].Session) != 32 {
			t.Fatalf("lock show: status %d, %v, %s%s", status, err, out, errs)
		}
		if by == "id" {
			session = row.Holders[0].Session
		}
		if _, errs, status := cluster.CLI(t, dev.Env(), "session", "revoke", "--reason", "end-to-end test", "--yes",
			session); status != 0 || !strings.Contains(errs, "1 hold released") {
			t.Errorf("session revoke by %s: status %d, %s", by, status, errs)
		}
		if o := e2e.Describe(t, dev.HTTP, "cli/whose"); o.Text(t, "holder") != "" {
			t.Errorf("lock still held after the revocation: %v", o)
		}
	}
}

// TestLockHold checks that `lock hold` prints its grant as one JSON line and holds the lock until it is
// signalled.
func TestLockHold(t *testing.T) {
	dev := e2e.Shared.Use(t)
	cmd := exec.Command(cluster.Binary, "lock", "hold", "--ttl", e2e.ShortTTL.String(), "cli/hold")
	cmd.Env = append(os.Environ(), dev.Env()...)
	stdin, err := cmd.StdinPipe()
	if err != nil {
		t.Fatal(err)
	}
	defer stdin.Close()
	p := cluster.StartProcess(t, "lock hold", cmd)
	log := p.WaitLog(t, "}\n", 10*time.Second)
	var grant e2e.Object
	if err := json.Unmarshal([]byte(strings.TrimSpace(log)), &grant); err != nil || grant["token"] == nil ||
		grant["name"] != "cli/hold" {
		t.Fatalf("lock hold printed %q (%v), want one JSON line with name and token", log, err)
	}
	// Outlast the TTL to prove that the command renews its lease.
	time.Sleep(e2e.ShortTTL + time.Second)
	if o := e2e.Describe(t, dev.HTTP, "cli/hold"); fmt.Sprintf("%.0f", grant["token"]) !=
		fmt.Sprint(o.Number(t, "token")) {
		t.Errorf("token mismatch: lock hold printed %v, Describe returned %v", grant, o)
	}
	if err := cluster.SignalPID(p.PID, "cli/hold", syscall.SIGTERM); err != nil {
		t.Fatal(err)
	}
	p.Wait(t, 10*time.Second)
	if o := e2e.Describe(t, dev.HTTP, "cli/hold"); o.Text(t, "holder") != "" {
		t.Errorf("lock still held after SIGTERM: %v", o)
	}
}

// TestReadCommandsPrintJSON checks that every read-only command accepts -o json and that each row has an ID
// or a name.
func TestReadCommandsPrintJSON(t *testing.T) {
	dev := e2e.Shared.Use(t)
	session := dev.Session(t, "reader")
	e2e.Call(t, dev.HTTP, "Acquire", e2e.Object{"session_id": session, "name": "cli/read"})
	for _, c := range []struct{ args, rows string }{
		{"lock ls cli/", "locks"},
		{"lock show cli/read", ""},
		{"session ls", "sessions"},
		{"shard ls", "shards"},
		{"cluster status", "nodes"},
	} {
		out, errs, status := cluster.CLI(t, dev.Env(), append(strings.Fields(c.args), "-o", "json")...)
		var o map[string]any
		if err := json.Unmarshal([]byte(out), &o); err != nil || status != 0 {
			t.Errorf("mortise %s -o json: status %d, %v\n%s%s", c.args, status, err, out, errs)
			continue
		}
		if c.rows == "" {
			continue
		}
		rows, _ := o[c.rows].([]any)
		if len(rows) == 0 {
			t.Errorf("mortise %s -o json has no %s: %s", c.args, c.rows, out)
		}
		for _, r := range rows {
			if row, _ := r.(map[string]any); row["id"] == nil && row["name"] == nil {
				t.Errorf("mortise %s -o json: the row %v has neither id nor name", c.args, r)
			}
		}
	}
	if _, _, status := cluster.CLI(t, dev.Env(), "lock", "show", "cli/free-as-air"); status != 66 && status != 0 {
		t.Errorf("lock show of a free lock: status %d", status)
	}
	for _, args := range []string{"version", "completion bash", "help exit-codes"} {
		if out, errs, status := cluster.CLI(t, nil, strings.Fields(args)...); status != 0 || out == "" {
			t.Errorf("mortise %s: status %d %s%s", args, status, out, errs)
		}
	}
}
