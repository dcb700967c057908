//go:build system

package cli

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/ops/internal/loadgen"
	"github.com/mortise-lock/mortise/ops/test/cluster"
	"github.com/mortise-lock/mortise/ops/test/e2e"
	"github.com/mortise-lock/mortise/ops/test/e2e/fixture"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	mortise "github.com/mortise-lock/mortise/sdk"
)

type benchCommand struct {
	*cluster.Process
	stdout bytes.Buffer
}

// startBench runs `mortise bench`. The default TTL is so long that only a clean shutdown frees its locks in time.
func startBench(t *testing.T, c *cluster.Cluster, args string, extra ...string) *benchCommand {
	b := &benchCommand{}
	command, flags, _ := strings.Cut(args, " ")
	line := fmt.Sprintf("bench %s --clients 5 --processes 2 --ttl 5m --request-timeout 1m -o json --endpoints %s %s",
		command, c.GRPC, flags)
	cmd := exec.Command(cluster.Binary, append(strings.Fields(line), extra...)...)
	cmd.Stdout = &b.stdout
	b.Process = cluster.StartProcess(t, "mortise bench", cmd)
	return b
}

func (b *benchCommand) wait(t *testing.T, wantStatus int) (out e2e.BenchOutput) {
	t.Helper()
	if status := b.Wait(t, 2*time.Minute); status != wantStatus {
		t.Fatalf("exit status %d, want %d: %s", status, wantStatus, &b.stdout)
	}
	if err := json.Unmarshal(b.stdout.Bytes(), &out); err != nil {
		t.Fatal(err)
	}
	return out
}

func TestBench(t *testing.T) {
	e2e.ParallelUnlessLong(t)
	c := cluster.Start(t, 1)
	run := func(name string, test func(*testing.T)) {
		t.Run(name, func(t *testing.T) {
			test(t)
			c.WaitHolds(t, 0)
		})
	}
	run("Fleet", func(t *testing.T) {
		dir := t.TempDir()
		out := startBench(t, c, "fleet --locks 101 --rate 50 --duration 500ms --step 0s --profile-dir "+dir).wait(t, 0)
		fill, pairs := out.Phases[0], out.Phases[1]
		if fill.Completed != 101 || pairs.Held != 101 || pairs.Completed != 25 || pairs.Acquire.P50 == 0 {
			t.Errorf("got %+v, want 101 locks and 25 pairs", out)
		}
		for _, name := range []string{"load0-fill.heap.pprof", "load1-pairs.cpu.pprof"} {
			if b, err := os.ReadFile(filepath.Join(dir, name)); len(b) == 0 {
				t.Errorf("%s is empty: %v", name, err)
			}
		}
	})
	run("Mix", func(t *testing.T) {
		out := startBench(t, c, "fleet --mix --locks 0 --rate 60 --duration 500ms --step 0s").wait(t, 0)
		if p := out.Phases; len(p) != 2 || p[0].Completed != 30 || p[1].Completed != 70 || p[1].Acquire.P99 == 0 {
			t.Errorf("got %+v, want 30 strict and 70 fast pairs", out)
		}
	})
	// The run outlasts the TTL, so the locks must have been renewed.
	run("HTTP", func(t *testing.T) {
		b := startBench(t, c, "fleet --transport http --mix --locks 101 --rate 3 --ttl 5s --duration 6s --step 0s")
		if p := b.wait(t, 0).Phases; len(p) != 3 || p[1].Held != 101 || p[1].Completed != 18 || p[2].Completed != 42 {
			t.Errorf("got %+v, want 101 locks, and 18 strict and 42 fast pairs", p)
		}
	})
	run("ContendedPairsOverHTTP", func(t *testing.T) {
		const flags = "--transport http --workers 3 --names 0 --warm-up 0s --duration 500ms --http-endpoints "
		if r := startBench(t, c, "pairs "+flags+c.HTTP).wait(t, 0).Phases[0]; r.Completed == 0 {
			t.Errorf("got %+v, want some pairs", r.Counts)
		}
	})
	// The outcome depends on the machine, so only its form is checked.
	run("VerdictFromTwoHosts", func(t *testing.T) {
		var flags []string
		hosts := []string{filepath.Join(t.TempDir(), "a"), filepath.Join(t.TempDir(), "b")}
		for _, script := range hosts {
			if err := os.WriteFile(script, []byte(`: >"$0.used"; exec "$@"`), 0o600); err != nil {
				t.Fatal(err)
			}
			flags = append(flags, "--load-command", "sh "+script+" "+cluster.Binary)
		}
		out := startBench(t, c, "fleet --locks 11 --rate 100 --duration 100ms", flags...).wait(t, 0)
		if p := out.Phases[1]; p.Held != 11 || p.Completed != 10 {
			t.Errorf("got %+v, want the 11 locks and 10 pairs of both hosts", p)
		}
		v := out.Verdict
		if v == nil || v.Target != 18_000 || v.Limit == "" || v.Steps[0].Operations != 4500 ||
			v.Steps[0].FastP99MS == 0 || v.Steps[0].LagP99MS == 0 {
			t.Errorf("got the verdict %#v, want a search from 4500 operations/s", v)
		}
		for _, script := range hosts {
			if _, err := os.Stat(script + ".used"); err != nil {
				t.Error(err)
			}
		}
	})
	run("FastPairs", func(t *testing.T) {
		const releases = `mortise_gateway_fast_ops_total{result="ok",verb="release"}`
		before := cluster.Metric(t, c.HTTP, releases)
		r := startBench(t, c, "pairs --tier fast --workers 2 --warm-up 0s --duration 300ms").wait(t, 0).Phases[0]
		if served := cluster.Metric(t, c.HTTP, releases) - before; r.Completed == 0 || served < float64(r.Completed)-2 {
			t.Errorf("%d pairs, of which the gateway served %v in the fast tier", r.Completed, served)
		}
	})
	run("ContendedPairs", func(t *testing.T) {
		r := startBench(t, c, "pairs --workers 3 --names 0 --warm-up 0s --duration 1s").wait(t, 0).Phases[0]
		if r.Completed == 0 || r.Fairness < 0.33 || r.Fairness > 1 {
			t.Errorf("%d pairs with fairness %v", r.Completed, r.Fairness)
		}
	})
	run("ExcessIsDropped", func(t *testing.T) {
		b := startBench(t, c, "fleet --locks 0 --rate 1000000 --duration 100ms --max-pending 2 --step 0s")
		r := b.wait(t, 1).Phases[0]
		if r.Offered != 100_000 || r.Dropped == 0 || r.Completed+r.Dropped != r.Offered {
			t.Errorf("got %+v, want 100000 pairs, each completed or dropped", r.Counts)
		}
	})
	run("ParentKilled", func(t *testing.T) {
		b := startBench(t, c, "fleet --locks 10 --rate 0")
		c.WaitHolds(t, 10)
		b.Kill()
	})
	run("LossesAndElections", func(t *testing.T) {
		shards := len(c.Leaders()) // the earlier load can still cause a split, whose shard the bench does not count
		b := startBench(t, c, "fleet --locks 10 --rate 0 --ttl 4s")
		b.WaitLog(t, `pairs \d+s`, time.Minute)
		c.Kill(c.Servers...)
		b.WaitLog(t, `pairs .*; 0 held`, time.Minute)
		c.Restart(c.Servers...)
		c.Leaders() // waits for the elections
		b.Signal(syscall.SIGINT)
		out := b.wait(t, 130)
		if out.Lost != 10 || out.Elections < shards {
			t.Errorf("%d locks lost and %d elections, want 10 and at least %d", out.Lost, out.Elections, shards)
		}
		if last := out.Phases[len(out.Phases)-1]; last.LostByDeadline != 10 {
			t.Errorf("got %+v, want 10 losses by the clients' deadline", last.Counts)
		}
	})
}

// TestBenchHTTPClient covers what a healthy load does not: TLS with a token, a rejection, and the
// naming of a hold whose tag has changed.
func TestBenchHTTPClient(t *testing.T) {
	e2e.ParallelUnlessLong(t)
	c := fixture.LaunchTenantCluster(t)
	c.Init()
	c.WaitReady(c.Servers...)
	c.Apply(t, cluster.Admin, c.Policy)
	ctx := e2e.Within(t, time.Minute)
	client := e2e.Must(loadgen.DialHTTP(ctx, loadgen.Config{
		Endpoints: []string{c.HTTP}, TLSFiles: c.ClientFiles(""),
		Token: loadgen.BearerToken{Value: fixture.PayoutsToken},
	}, 0))(t)
	defer client.Close(ctx)
	if _, err := client.Lock(ctx, "ledger/denied"); !errors.Is(err, mortise.ErrDenied) {
		t.Errorf("got %v, want a denial", err)
	}
	grant := e2e.Must(client.Lock(ctx, "payouts/forced"))(t)
	e2e.Must(c.Locks("root").ForceRelease(ctx, &lockv1.ForceReleaseRequest{Name: "payouts/forced", Reason: "test"}))(t)
	e2e.ExpectLoss(t, grant.(*mortise.Grant), mortise.LostForced, time.Minute)
}
