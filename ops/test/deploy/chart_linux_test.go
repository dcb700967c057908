package deploy

import (
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

const chart = "ops/deploy/helm/mortise"

func TestChartValues(t *testing.T) {
	need(t, "helm")
	run(t, repository, "helm", "lint", "--strict", chart)
	for value, want := range map[string]string{
		"replicas=2": "two nodes lose quorum", "replica=3": "replica", "init.when=sometimes": "when",
		"region=EU": "region",
		"join={a:7423},networkPolicy.enabled=false,init.nodes=6": "join needs region",
		"join={a:7423},region=eu,init.nodes=6":                   "networkPolicy.peers",
		"join={a:7423},region=eu,networkPolicy.enabled=false":    "a cluster of its own",
	} {
		out, err := exec.Command("helm", "template", filepath.Join(repository, chart), "--set", value).CombinedOutput()
		if err == nil || !strings.Contains(string(out), want) {
			t.Errorf("%s: got %v, want %q in:\n%s", value, err, want, out)
		}
	}
	for args, want := range map[string]bool{
		"": true, "--is-upgrade": false, "--is-upgrade --set init.when=always": true,
	} {
		out := run(t, repository, "helm", append([]string{"template", chart}, strings.Fields(args)...)...)
		if strings.Contains(out, "component: init") != want {
			t.Errorf("helm template %s: want an init job: %v", args, want)
		}
	}
}

func TestChartOverrides(t *testing.T) {
	need(t, "helm")
	const values = "ops/test/deploy/testdata/overrides.yaml"
	out := run(t, repository, "helm", "template", chart, "-f", values)
	wants := regexp.MustCompile(`x-[a-z-]+`).FindAllString(read(t, values), -1)
	for _, want := range append(wants, "@sha256:", "partition: 2", "whenScaled: Delete", "failureThreshold: 17") {
		if !strings.Contains(out, want) {
			t.Errorf("the manifests lack %q", want)
		}
	}
	if strings.Contains(out, "runAsUser") {
		t.Error("null does not remove runAsUser")
	}
	// An override is merged into the chart's field.
	if !regexp.MustCompile(`failureThreshold: 17\s+httpGet:`).MatchString(out) {
		t.Error("the liveness probe has lost its request")
	}
	out = run(t, repository, "helm", "template", chart,
		"--set", "gateways.replicas=2,podDisruptionBudget.enabled=false,rolloutPolicy.enabled=false")
	for _, kind := range []string{"PodDisruptionBudget", "ValidatingAdmissionPolicy"} {
		if strings.Contains(out, kind) {
			t.Errorf("the manifests have a disabled %s", kind)
		}
	}
}
