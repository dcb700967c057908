package e2e

import (
	"encoding/json"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/mortise-lock/mortise/ops/test/cluster"
)

var costFlags = flag.String("security-cost", "", "run TestFleetSecurityCost with these flags of `mortise bench pairs`")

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
// The runs alternate, so that noise on the machine affects both.
func TestFleetSecurityCost(t *testing.T) {
	if *costFlags == "" {
		t.Skip("a measurement; run it with make security-cost")
	}
	plain, secure := cluster.Start(t, 3), cluster.StartSecure(t, cluster.NodeSpecs(3)...)
	policy := "identities:\n- {name: admin, certificates: [admin], grants: [{prefix: '', verbs: [admin]}]}\n"
	const team = "- {name: %[1]s, certificates: [%[1]s], grants: [{prefix: %[1]s/, verbs: [acquire]}%[2]s]}\n"
	for i := range 149 {
		policy += fmt.Sprintf(team, fmt.Sprint("team-", i), "")
	}
	applyPolicy(t, secure, policy+fmt.Sprintf(team, "bench", ", {prefix: '', verbs: [read]}"))
	rate := func(c *cluster.Cluster) float64 {
		args := append([]string{"bench", "pairs", "-o", "json"}, strings.Fields(*costFlags)...)
		out, errs, status := cluster.CLI(t, c.ClientEnv("bench"), args...)
		var report benchOutput
		if err := json.Unmarshal([]byte(out), &report); status != 0 || err != nil {
			t.Fatalf("bench: exit status %d, %v: %s%s", status, err, out, errs)
		}
		pairs := report.Phases[len(report.Phases)-1]
		return float64(pairs.Completed) / pairs.Seconds
	}
	var ratios []float64
	for round := range 5 {
		without, with := rate(plain), rate(secure)
		ratios = append(ratios, with/without)
		t.Logf("round %d: %.0f pairs/s in plaintext, %.0f with TLS and a policy", round+1, without, with)
	}
	slices.Sort(ratios)
	figure(t, "TLS and the policy cost %.1f%% of throughput (median; range %.1f%% to %.1f%%)",
		100*(1-ratios[2]), 100*(1-ratios[4]), 100*(1-ratios[0]))
}
