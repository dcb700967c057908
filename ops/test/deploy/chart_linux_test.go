package deploy

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/ops/test/cluster"
)

const chart = "ops/deploy/helm/mortise"

func TestChartValues(t *testing.T) {
	need(t, "helm")
	run(t, repository, "helm", "lint", "--strict", chart)
	for value, want := range map[string]string{
		"replicas=2": "two nodes lose quorum", "replica=3": "replica", "init.when=sometimes": "when",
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
		if strings.Contains(out, "kind: Job") != want {
			t.Errorf("helm template %s: want an init job: %v", args, want)
		}
	}
}

// TestChart runs the Kubernetes commands of docs/deployment.md: it installs the chart, destroys the volume of the pod
// that the init job addresses, and upgrades the release. Locks are held throughout.
func TestChart(t *testing.T) {
	need(t, "helm", "kubectl")
	api, n, dir := startControlPlane(t), newNetwork(t), t.TempDir()
	startKubelet(t, api, n)
	ops, err := filepath.Abs(filepath.Join(repository, "ops"))
	must(t, err)
	must(t, errors.Join(os.Symlink(ops, dir+"/ops"), os.Symlink(cluster.Binary, dir+"/mortise")))
	t.Setenv("PATH", dir+":"+os.Getenv("PATH"))
	t.Setenv("IMAGE", "mortise")
	shell := func(script string) string {
		t.Helper()
		start := time.Now()
		defer func() { t.Logf("%v: %.60q", time.Since(start).Round(time.Second), script) }()
		return run(t, dir, "bash", "-euc", script)
	}
	_, guide, _ := strings.Cut(read(t, "docs/deployment.md"), "\n## Kubernetes\n")
	blocks := regexp.MustCompile("(?s)```sh\n(.*?)```").FindAllStringSubmatch(guide, -1)
	install, upgrade, loseVolume := blocks[0][1], blocks[1][1], blocks[2][1]

	shell(install)
	// The API server validates the other branches of the templates.
	shell("helm template other " + chart + ` --set replicas=5,tls.enabled=false,zones.fromPodLabel=true \
		--set nodeSelector.disk=ssd,podLabels.team=a,podAnnotations.a=b,persistence.storageClass=fast \
		--set 'init.args={--shards,8}' |
	 kubectl -n locks apply --dry-run=server --validate=strict --warnings-as-errors -f -`)

	client, err := n.create("client")
	must(t, err)
	env := []string{"MORTISE_ENDPOINTS=mortise.locks.svc:7420"}
	files := map[string]string{"CA": "ca.crt", "CERT": "client-admin.crt", "KEY": "client-admin.key"}
	for variable, name := range files {
		data, err := os.ReadFile(filepath.Join(dir, "certs", name))
		must(t, errors.Join(err, client.write(name, data, 0o440)))
		env = append(env, "MORTISE_"+variable+"_FILE=/"+name)
	}
	cli := func(line string) string {
		t.Helper()
		out, err := client.command(env, strings.Fields(line)...).CombinedOutput()
		if err != nil {
			t.Fatalf("mortise %s: %v\n%s", line, err, out)
		}
		return string(out)
	}
	var pods []string
	for i := range 3 {
		pods = append(pods, fmt.Sprintf("mortise-%d.mortise-peers.locks.svc.cluster.local:7420", i))
	}
	holders := map[string]*cluster.Process{}
	for _, name := range []string{"a", "b", "c", "d"} {
		cmd := client.command(env, "lock", "hold", name, "--ttl", "20s", "--endpoints", strings.Join(pods, ","))
		_, err := cmd.StdinPipe() // the command holds the lock until stdin is closed
		must(t, err)
		holders[name] = cluster.StartProcess(t, "holder of "+name, cmd)
		holders[name].WaitLog(t, `"token":\d+`, time.Minute)
	}
	check := func(when string) {
		t.Helper()
		t.Log(when, cli("cluster status --wait 2m"))
		for name, p := range holders {
			token := regexp.MustCompile(`"token":(\d+)`).FindStringSubmatch(cluster.Tail(p.Log, 1<<20))[1]
			if out := cli("lock show " + name); !p.Running() || !strings.Contains(out, token) {
				t.Fatalf("%s: lock %s with token %s was lost: %s", when, name, token, out)
			}
		}
	}
	check("after the installation")

	shell(loseVolume)
	evict := func() error {
		return api.do("POST", coreAPI+"/pods/mortise-1/eviction?dryRun=All", map[string]any{
			"apiVersion": "policy/v1", "kind": "Eviction", "metadata": map[string]string{"name": "mortise-1"},
		}, nil)
	}
	cluster.Eventually(t, 10*time.Second, "the disruption budget to protect the other pods", func() error {
		if err := evict(); err == nil || !strings.Contains(err.Error(), "disruption budget") {
			return fmt.Errorf("eviction: %v", err)
		}
		return nil
	})
	shell("helm upgrade mortise " + chart + " -n locks --reuse-values --set init.when=always --wait --wait-for-jobs")
	// The pod is ready only once its replicas are rebuilt, so no waiting is needed.
	if nodes := cli("node ls"); strings.Contains(nodes, ".lost-") {
		t.Errorf("the pod is ready before the rebuild has finished:\n%s", nodes)
	}
	check("after the loss of a volume")
	must(t, evict())

	shell(upgrade)
	check("after a rolling update")
}
