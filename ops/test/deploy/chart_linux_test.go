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
	"go.yaml.in/yaml/v3"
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
		if strings.Contains(out, "kind: Job") != want {
			t.Errorf("helm template %s: want an init job: %v", args, want)
		}
	}
}

// TestChartReusedValues renders the chart as `helm upgrade --reuse-values` does after a version without these values.
func TestChartReusedValues(t *testing.T) {
	need(t, "helm")
	old := filepath.Join(t.TempDir(), "mortise")
	must(t, os.CopyFS(old, os.DirFS(filepath.Join(repository, chart))))
	var values map[string]any
	must(t, yaml.Unmarshal([]byte(read(t, chart+"/values.yaml")), &values))
	for _, key := range []string{"region", "join", "gateways", "guard"} {
		delete(values, key)
	}
	values["init"] = map[string]any{"when": "install", "args": []string{}}
	values["networkPolicy"] = map[string]any{"enabled": true}
	data, err := yaml.Marshal(values)
	must(t, errors.Join(err, os.WriteFile(filepath.Join(old, "values.yaml"), data, 0o644)))
	for _, set := range []string{"replicas=3", "gateways.replicas=2,init.reinstall=true"} {
		want := run(t, repository, "helm", "template", chart, "--set", set)
		if got := run(t, "", "helm", "template", old, "--set", set); got != want {
			t.Errorf("%s: the missing values do not get their defaults:\n%s", set, got)
		}
	}
}

// TestChart runs the commands of docs/operate/kubernetes.md: it installs the chart, destroys the volume of
// the pod that the init job addresses, upgrades the release and adds gateways. Locks are held throughout.
func TestChart(t *testing.T) {
	g := newChartGuide(t)
	api, shell := g.api, g.shell
	install, upgrade, loseVolume, addGateways := g.blocks[0], g.blocks[1], g.blocks[2], g.blocks[3]

	shell(install)
	// The API server validates the other branches of the templates.
	shell("helm template other " + chart + ` --set replicas=5,tls.enabled=false,zones.fromPodLabel=true \
		--set nodeSelector.disk=ssd,podLabels.team=a,podAnnotations.a=b,persistence.storageClass=fast \
		--set 'init.args={--shards,8}',gateways.replicas=2 |
	 kubectl -n locks apply --dry-run=server --validate=strict --warnings-as-errors -f -`)

	client, env, cli := g.connect("mortise.locks.svc:7420")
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
	protected := func() error {
		if err := evict(); err == nil || !strings.Contains(err.Error(), "disruption budget") {
			return fmt.Errorf("eviction: %v", err)
		}
		return nil
	}
	cluster.Eventually(t, 10*time.Second, "the disruption budget to protect the other pods", protected)
	shell("helm upgrade mortise " + chart + " -n locks --reuse-values --set init.when=always --wait --wait-for-jobs")
	// The pod is ready only once its replicas are rebuilt, so no waiting is needed.
	if nodes := cli("cluster status"); strings.Contains(nodes, ".lost-") {
		t.Errorf("the pod is ready before the rebuild has finished:\n%s", nodes)
	}
	check("after the loss of a volume")
	cluster.Eventually(t, 20*time.Second, "the disruption budget to permit an eviction", evict)

	// All remaining pods of the StatefulSet are ready, so only the guard shows that none may stop.
	shell(`kubectl -n locks scale statefulset mortise --replicas 2
		kubectl -n locks wait --for=delete pod/mortise-2 --timeout 1m
		kubectl -n locks wait --for=jsonpath={.status.expectedPods}=3 pdb/mortise`)
	cluster.Eventually(t, 20*time.Second, "the guard to protect the remaining pods", protected)
	shell("kubectl -n locks scale statefulset mortise --replicas 3")
	check("after scaling down and up")

	shell(upgrade)
	check("after a rolling update")

	shell(addGateways)
	check("through standalone gateways")
	shell("kubectl -n locks scale deployment mortise-gateway --replicas 0")
	cluster.Eventually(t, time.Minute, "the service to lose its gateways", func() error {
		if client.command(env, "lock", "show", "a", "--request-timeout", "1s").Run() == nil {
			return errors.New("it still leads to a server")
		}
		return nil
	})

	uninstalled := time.Now()
	shell("helm uninstall mortise -n locks; kubectl -n locks delete pods,pvc --all")
	shell("helm install mortise " + chart + " -n locks --set init.longestTTLSeconds=20 --wait --wait-for-jobs")
	if args := shell("kubectl -n locks get jobs -o yaml"); !strings.Contains(args, "--longest-ttl=50s") {
		t.Errorf("the init job does not wait for the old leases:\n%s", args)
	}
	if elapsed := time.Since(uninstalled); elapsed < 20*time.Second {
		t.Errorf("the new cluster is ready after %v, before the old leases have ended", elapsed)
	}
}

// TestChartRegions installs two releases as one cluster, and takes a lock of one region through the other's service.
func TestChartRegions(t *testing.T) {
	g := newChartGuide(t)
	credentials, _, _ := strings.Cut(g.blocks[0], "helm install")
	g.shell(credentials + g.blocks[4])
	client, env, cli := g.connect("mortise-eu.locks.svc:7420")
	cli("pin set ledger/ us --yes --wait")
	hold := client.command(env, "lock", "hold", "ledger/1")
	_, err := hold.StdinPipe() // the command holds the lock until stdin is closed
	must(t, err)
	cluster.StartProcess(t, "holder", hold).WaitLog(t, `"token":\d+`, time.Minute)
	status := cli("cluster status --wait 2m")
	for _, node := range []string{`mortise-eu-2 .*\beu\b`, `mortise-us-2 .*\bus\b`} {
		if !regexp.MustCompile(node).MatchString(status) {
			t.Errorf("no node matches %s:\n%s", node, status)
		}
	}
}

// chartGuide runs the commands of docs/operate/kubernetes.md against a control plane of its own.
type chartGuide struct {
	t       *testing.T
	api     *apiClient
	network *network
	dir     string
	blocks  []string
}

func newChartGuide(t *testing.T) *chartGuide {
	need(t, "helm", "kubectl")
	g := &chartGuide{t: t, api: startControlPlane(t), network: newNetwork(t), dir: t.TempDir()}
	startKubelet(t, g.api, g.network)
	ops, err := filepath.Abs(filepath.Join(repository, "ops"))
	must(t, err)
	must(t, errors.Join(os.Symlink(ops, g.dir+"/ops"), os.Symlink(cluster.Binary, g.dir+"/mortise")))
	t.Setenv("PATH", g.dir+":"+os.Getenv("PATH"))
	t.Setenv("IMAGE", "mortise")
	guide := read(t, "docs/operate/kubernetes.md")
	for _, m := range regexp.MustCompile("(?s)```sh\n(.*?)```").FindAllStringSubmatch(guide, -1) {
		g.blocks = append(g.blocks, m[1])
	}
	if len(g.blocks) != 5 {
		t.Fatalf("the guide has %d scripts, but the tests run 5", len(g.blocks))
	}
	return g
}

func (g *chartGuide) shell(script string) string {
	g.t.Helper()
	start := time.Now()
	defer func() { g.t.Logf("%v: %.60q", time.Since(start).Round(time.Second), script) }()
	return run(g.t, g.dir, "bash", "-euc", script)
}

// connect returns a container and an environment for the admin, and a function that runs the CLI with them.
func (g *chartGuide) connect(endpoint string) (client *container, env []string, cli func(line string) string) {
	client, err := g.network.create("client")
	must(g.t, err)
	env = []string{"MORTISE_ENDPOINTS=" + endpoint}
	files := map[string]string{"CA": "ca.crt", "CERT": "client-admin.crt", "KEY": "client-admin.key"}
	for variable, name := range files {
		data, err := os.ReadFile(filepath.Join(g.dir, "certs", name))
		must(g.t, errors.Join(err, client.write(name, data, 0o440)))
		env = append(env, "MORTISE_"+variable+"_FILE=/"+name)
	}
	return client, env, func(line string) string {
		g.t.Helper()
		out, err := client.command(env, strings.Fields(line)...).CombinedOutput()
		if err != nil {
			g.t.Fatalf("mortise %s: %v\n%s", line, err, out)
		}
		return string(out)
	}
}
