//go:build system

package kube

import (
	"bytes"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/ops/test/cluster"
)

// The headings of the guide under which it has a script.
const (
	installScript    = "Kubernetes"
	upgradeScript    = "Changing a release"
	repairScript     = "An upgrade that repairs the cluster"
	lostVolumeScript = "A lost volume"
	growScript       = "Growing the volumes"
	renewScript      = "Renewing the CA"
	gatewaysScript   = "Standalone gateways"
	regionsScript    = "Regions"
)

const (
	peers   = "mortise-peers.locks.svc.cluster.local"
	chart   = "ops/deploy/helm/mortise"
	upgrade = "helm upgrade mortise " + chart + " -n locks --reset-then-reuse-values "
	// immutable is part of the error with which Kubernetes rejects a changed claim template.
	immutable = "updates to statefulset spec"
)

// prelude precedes every script. It changes the chart's values so that all pods fit on one small host. Helm
// runs as the user tenant, who is the admin of one namespace and therefore cannot create the rollout policy.
const prelude = `set -euo pipefail
helm() {
	if [[ $1 = install || $1 = template ]]; then
		set -- "$@" --set={,gateways.}resources.requests.{cpu=100m,memory=256Mi} --set zones.hostSpread=ScheduleAnyway
		set -- "$@" --set rolloutPolicy.enabled=false
	fi
	command helm --kube-as-user tenant "$@"
}
tenant() { kubectl --as tenant -n locks "$@"; }
evict() {
	echo '{"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": "'$1'"}}' |
		kubectl create --raw "/api/v1/namespaces/locks/pods/$1/eviction${2:+?$2}" -f -
}
delete_as_statefulset() { kubectl delete --raw "/api/v1/namespaces/locks/pods/$1?dryRun=All"; }
`

func TestMain(m *testing.M) {
	if os.Getenv("MORTISE_KUBE_DIR") == "" {
		fmt.Println("skipped: run make kube-test")
		return
	}
	cluster.Binary = os.Getenv("MORTISE_BIN")
	m.Run()
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// guide is the shell of a reader of docs/operate/kubernetes.md.
type guide struct {
	dir     string
	scripts map[string]string // by heading
}

// newGuide puts the released binary, chart and wheel where the scripts expect them. The clients connect to the given
// release as the admin.
func newGuide(t *testing.T, release string) *guide {
	service, headless := release+".locks.svc", release+"-headless.locks.svc"
	g := &guide{dir: t.TempDir(), scripts: readScripts(t)}
	pythonTools, err := filepath.Abs("../../../.cache/python")
	if err != nil {
		t.Fatal(err)
	}
	for name, value := range map[string]string{
		"PATH": g.dir + ":" + os.Getenv("PATH"), "IMAGE": "mortise", "PYTHONPATH": g.dir + "/wheel",
		"MORTISE_ENDPOINTS":      service + ":7420," + headless + ":7420",
		"MORTISE_HTTP_ENDPOINTS": "https://" + service + ":7421,https://" + headless + ":7421",
		"MORTISE_CA_FILE":        g.dir + "/certs/ca.crt", "MORTISE_CERT_FILE": g.dir + "/certs/client-admin.crt",
		"MORTISE_KEY_FILE": g.dir + "/certs/client-admin.key", "PYTHON_TOOLS": pythonTools,
	} {
		t.Setenv(name, value)
	}
	g.run(t, `dist=$(dirname "$MORTISE_BIN")
		ln -s "$MORTISE_BIN" mortise
		mkdir -p ops/deploy/helm
		tar -xf "$dist"/mortise-*-chart.tgz -C ops/deploy/helm
		python3 -m zipfile -e "$dist"/python/mortise_lock-*.whl wheel
		for package in h11 wsproto; do # pip has no network here
			cp -R "$PYTHON_TOOLS"/lib/python*/site-packages/$package wheel
		done`)
	t.Cleanup(func() {
		g.run(t, `kubectl -n locks delete statefulsets,deployments,jobs --all --cascade=orphan
			kubectl -n locks delete replicasets,pods --all --now
			kubectl delete namespace locks --ignore-not-found`)
	})
	t.Cleanup(func() { g.describeFailure(t) })
	return g
}

// createCredentials runs the guide's first script up to the installation, and returns the rest.
func (g *guide) createCredentials(t *testing.T) (install string) {
	t.Helper()
	credentials, args, _ := strings.Cut(g.scripts[installScript], "helm install")
	g.run(t, credentials+"kubectl -n locks create rolebinding tenant --clusterrole admin --user tenant")
	return "helm install" + args
}

func readScripts(t *testing.T) map[string]string {
	text, err := os.ReadFile("../../../docs/operate/kubernetes.md")
	must(t, err)
	scripts, heading := map[string]string{}, ""
	for _, m := range regexp.MustCompile("(?ms)^#+ ([^\n]+)|^```sh\n(.*?)```").FindAllSubmatch(text, -1) {
		if m[1] != nil {
			heading = string(m[1])
		} else {
			scripts[heading] += string(m[2])
		}
	}
	want := []string{
		installScript, upgradeScript, repairScript, lostVolumeScript, growScript, renewScript, gatewaysScript,
		regionsScript,
	}
	slices.Sort(want)
	if got := slices.Sorted(maps.Keys(scripts)); !slices.Equal(got, want) {
		t.Fatalf("the guide has scripts under %q, but the tests run those under %q", got, want)
	}
	return scripts
}

func (g *guide) describeFailure(t *testing.T) {
	if t.Failed() {
		out, _ := g.try(`set +e
			kubectl -n locks get pods,pdb -o wide
			kubectl -n locks get events --field-selector type=Warning | tail -n 20
			kubectl -n locks logs -l app.kubernetes.io/name=mortise --prefix --ignore-errors --tail 20`)
		t.Log(out)
	}
}

// try returns the combined output of a script.
func (g *guide) try(script string) (string, error) {
	cmd := exec.Command("bash", "-c", prelude+script)
	cmd.Dir = g.dir
	out, err := cmd.CombinedOutput()
	return strings.TrimSpace(string(out)), err
}

// run returns the output of a script that must succeed.
func (g *guide) run(t *testing.T, script string) string {
	t.Helper()
	start := time.Now()
	out, err := g.try(script)
	if err != nil {
		t.Fatalf("%s\n%v:\n%s", script, err, out)
	}
	if elapsed := time.Since(start); elapsed > time.Second {
		t.Logf("%v: %.80q", elapsed.Round(time.Second), script)
	}
	return out
}

// refuse runs a script that must fail with the given text in its output.
func (g *guide) refuse(t *testing.T, script, want string) {
	t.Helper()
	if out, err := g.try(script); err == nil || !strings.Contains(out, want) {
		t.Fatalf("%s\ngot %v, want a failure with %q:\n%s", script, err, want, out)
	}
}

// await repeats a command until it succeeds.
func (g *guide) await(t *testing.T, command string) {
	t.Helper()
	g.run(t, fmt.Sprintf("until %s; do ((SECONDS < 180)); sleep 1; done", command))
}

// awaitHealthy waits until both Kubernetes and Mortise would let a node stop.
func (g *guide) awaitHealthy(t *testing.T) {
	t.Helper()
	// A deleted pod can still be ready.
	g.await(t, "[[ -z $(tenant get pods -o 'jsonpath={..deletionTimestamp}') ]]")
	g.run(t, "mortise cluster status --wait 3m")
	g.await(t, "evict mortise-1 dryRun=All")
	g.run(t, "kubectl -n locks wait --for=condition=Ready pod/mortise-{0,1,2} --timeout 3m")
}

// awaitProtected waits until the disruption budget rejects the eviction of a ready pod.
func (g *guide) awaitProtected(t *testing.T, pod string) {
	t.Helper()
	g.await(t, fmt.Sprintf("[[ $(evict %s dryRun=All 2>&1) = *'disruption budget'* ]]", pod))
}

// awaitHeld runs a script that makes Kubernetes delete a pod, and checks that its node keeps granting locks for the
// time in which the clients would otherwise have lost theirs.
func (g *guide) awaitHeld(t *testing.T, script, pod string) {
	t.Helper()
	deleted := "tenant wait --for='jsonpath={.metadata.deletionTimestamp}' --timeout 1m pod/" + pod
	g.run(t, script)
	g.run(t, deleted)
	probe := fmt.Sprintf("mortise lock run probe --timeout 10s --endpoints %s.%s:7420 -- sleep 1", pod, peers)
	for start := time.Now(); time.Since(start) < shortTTL; {
		g.run(t, probe)
	}
	g.run(t, deleted)
}

// outlastLeases has a new client hold a lock until any short lease that is not being renewed has ended.
func (g *guide) outlastLeases(t *testing.T) {
	t.Helper()
	g.run(t, fmt.Sprint("mortise lock run probe --timeout 1m -- sleep ", shortTTL.Seconds()+5))
}

// podUIDs returns the UIDs of the nodes' pods. A pod gets a new one when it is replaced.
func (g *guide) podUIDs(t *testing.T) []string {
	t.Helper()
	return strings.Fields(g.run(t, "kubectl -n locks get pod/mortise-{0,1,2} -o 'jsonpath={.items[*].metadata.uid}'"))
}

func (g *guide) requireKept(t *testing.T, uids []string) {
	t.Helper()
	if now := g.podUIDs(t); !slices.Equal(now, uids) {
		t.Fatalf("pods were replaced: %v, then %v", uids, now)
	}
}

func (g *guide) requireReplaced(t *testing.T, uids []string) {
	t.Helper()
	for i, uid := range g.podUIDs(t) {
		if uid == uids[i] {
			t.Fatalf("mortise-%d was not replaced", i)
		}
	}
}

// hold takes locks with the Go and Python SDKs, and returns a function that checks that none was lost.
func (g *guide) hold(t *testing.T, ttl time.Duration) (check func()) {
	holders := map[*cluster.Process][]string{}
	var names []string
	for i := range 16 {
		names = append(names, fmt.Sprintf("%s/%d", t.Name(), i))
	}
	for _, name := range names[:3] {
		cmd := exec.Command(cluster.Binary, "lock", "hold", name, "--ttl", ttl.String())
		holders[cluster.StartProcess(t, "the Go client", cmd)] = []string{name}
	}
	cmd := exec.Command("python3", append([]string{"testdata/holder.py", fmt.Sprint(ttl.Seconds())}, names[3:]...)...)
	holders[cluster.StartProcess(t, "the Python client", cmd)] = names[3:]

	tokens := map[string]string{}
	for p, names := range holders {
		for _, name := range names {
			grant := fmt.Sprintf(`"name":%q.*"token":(\d+)`, name)
			tokens[name] = regexp.MustCompile(grant).FindStringSubmatch(p.WaitLog(t, grant, time.Minute))[1]
		}
	}
	return func() {
		t.Helper()
		for name, token := range tokens {
			if out := g.run(t, "mortise lock show "+name); !strings.Contains(out, token) {
				t.Errorf("lock %s with token %s was lost: %s", name, token, out)
			}
		}
		for p := range holders {
			if !p.Running() {
				t.Errorf("%s exited: %v", p.Name, p.Err)
			}
		}
	}
}

// signalPod sends a signal to the server in a pod.
func signalPod(t *testing.T, pod string, sig syscall.Signal) {
	t.Helper()
	files, err := filepath.Glob("/proc/[0-9]*/environ")
	must(t, err)
	for _, file := range files {
		env, _ := os.ReadFile(file) // the process may have exited
		if bytes.Contains(env, []byte("MORTISE_NAME="+pod+"\x00")) {
			var pid int
			_, err := fmt.Sscanf(file, "/proc/%d/", &pid)
			must(t, err)
			must(t, syscall.Kill(pid, sig))
			return
		}
	}
	t.Fatalf("%s has no process", pod)
}
