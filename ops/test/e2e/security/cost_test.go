//go:build system

package security

import (
	"encoding/json"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/ops/test/cluster"
	"github.com/mortise-lock/mortise/ops/test/e2e"
)

var costFlags = flag.String("security-cost", "--workers 256 --duration 10s",
	"the flags of `mortise bench pairs` in TestFleetSecurityCost")

// applyPolicy replaces the access policy of a secure cluster.
func applyPolicy(t *testing.T, c *cluster.Cluster, text string) {
	t.Helper()
	file := filepath.Join(t.TempDir(), "policy.yaml")
	if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	if out, errs, status := cluster.CLI(t, c.ClientEnv(cluster.Admin), "policy", "apply", file, "--yes"); status != 0 {
		t.Fatalf("policy apply: exit status %d: %s%s", status, out, errs)
	}
}

// TestFleetSecurityCost reports the throughput with TLS and a policy of 150 teams, relative to a plaintext cluster.
// The runs alternate, so that noise on the machine affects both. It also reports the servers' CPU time, which depends
// less on that noise.
func TestFleetSecurityCost(t *testing.T) {
	plain, secure := cluster.Start(t, 3), cluster.StartSecure(t, cluster.NodeSpecs(3)...)
	policy := "identities:\n- {name: admin, certificates: [admin], grants: [{prefix: '', verbs: [admin]}]}\n"
	const team = "- {name: %[1]s, certificates: [%[1]s], grants: [{prefix: %[1]s/, verbs: [acquire]}%[2]s]}\n"
	for i := range 149 {
		policy += fmt.Sprintf(team, fmt.Sprint("team-", i), "")
	}
	applyPolicy(t, secure, policy+fmt.Sprintf(team, "bench", ", {prefix: '', verbs: [read]}"))
	cpu := func(c *cluster.Cluster) (total time.Duration) {
		for _, s := range c.Servers {
			used, _ := e2e.ProcessUsage(s.PID())
			total += used
		}
		return total
	}
	measure := func(c *cluster.Cluster) (rate, cpuMicros float64) {
		before := cpu(c)
		args := append([]string{"bench", "pairs", "-o", "json"}, strings.Fields(*costFlags)...)
		out, errs, status := cluster.CLI(t, c.ClientEnv("bench"), args...)
		var report e2e.BenchOutput
		if err := json.Unmarshal([]byte(out), &report); status != 0 || err != nil {
			t.Fatalf("bench: exit status %d, %v: %s%s", status, err, out, errs)
		}
		completed, pairs := 0.0, report.Phases[len(report.Phases)-1]
		for _, phase := range report.Phases {
			completed += float64(phase.Completed)
		}
		return float64(pairs.Completed) / pairs.Seconds, float64((cpu(c) - before).Microseconds()) / completed
	}
	var throughput, cpuTime []float64
	for round := range 5 {
		without, cpuWithout := measure(plain)
		with, cpuWith := measure(secure)
		throughput, cpuTime = append(throughput, 100*(1-with/without)), append(cpuTime, 100*(cpuWith/cpuWithout-1))
		t.Logf("round %d: %.0f pairs/s at %.0f µs of CPU time each in plaintext, %.0f at %.0f with TLS and a policy",
			round+1, without, cpuWithout, with, cpuWith)
	}
	report := func(desc string, percent []float64) {
		slices.Sort(percent)
		e2e.Figure(t, "TLS and the policy cost %.1f%% %s (median; range %.1f%% to %.1f%%)",
			percent[2], desc, percent[0], percent[4])
	}
	report("of the throughput", throughput)
	report("more CPU time per pair", cpuTime)
}
