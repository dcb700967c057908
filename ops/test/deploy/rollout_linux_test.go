//go:build system

package deploy

import (
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/ops/test/cluster"
	"github.com/mortise-lock/mortise/ops/test/e2e"
)

// TestRollout changes the chart's pods under the StatefulSet controller of ops/tools/statefulset. The test takes the
// place of the kubelet, so no pod runs.
func TestRollout(t *testing.T) {
	need(t, "helm", "statefulset")
	plane := startControlPlane(t)
	for name, test := range map[string]func(*release){
		"good": testGoodUpgrade, "stalled": testStalledUpgrade, "stopping": testFailureBesideStoppingPod,
		"lowest": testUnreadyLowestPod, "repair": testBrokenRepair, "held": testHeldUpgrade, "failed": testFailedPod,
		"tenant": testTenant,
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			test(plane.newRelease(t, name))
		})
	}
}

func testGoodUpgrade(r *release) {
	r.install()
	r.upgrade("good")
	r.await("good good good")
}

// testStalledUpgrade makes the old pods unready after a broken upgrade has stalled, and rolls back without a quorum.
func testStalledUpgrade(r *release) {
	r.install()
	r.upgrade("broken")
	r.await("old old broken!")
	r.unready = []string{"mortise-1"}
	r.awaitRefusal("mortise-1", "old old! broken!")
	r.unready = []string{"mortise-0", "mortise-1"}
	r.await("old! old! broken!")
	r.helm("rollback mortise")
	r.await("old! old! old")
}

// testFailureBesideStoppingPod makes a pod unready before the first pod with the broken template exists.
func testFailureBesideStoppingPod(r *release) {
	r.install()
	r.lingering = true
	r.upgrade("broken")
	r.await("old old stopping")
	r.unready = []string{"mortise-1"}
	r.awaitRefusal("mortise-1", "old old! stopping")
}

// testUnreadyLowestPod begins an upgrade while a pod is unready. The controller must not keep recreating that pod.
func testUnreadyLowestPod(r *release) {
	r.install()
	r.unready = []string{"mortise-0"}
	r.await("old! old old")
	r.upgrade("good")
	r.awaitRefusal("mortise-0", "old! old old")
	r.unready = nil
	r.await("good good good")
}

// testBrokenRepair follows the guide's upgrade that repairs the cluster, with a broken template.
func testBrokenRepair(r *release) {
	r.install()
	r.upgrade("broken,updateStrategy.type=OnDelete")
	r.kubectl("delete pod mortise-0 --wait=false")
	r.await("broken! old old")
	r.unready = []string{"mortise-2"}
	r.await("broken! old old!")
	r.upgrade("broken,updateStrategy.type=RollingUpdate")
	r.awaitRefusal("mortise-2", "broken! old old!")
}

// testHeldUpgrade checks that an upgrade resumes after a refusal.
func testHeldUpgrade(r *release) {
	r.install()
	r.unready = []string{"mortise-2"}
	r.upgrade("good")
	r.await("old old good!")
	r.unready = []string{"mortise-0", "mortise-2"}
	r.awaitRefusal("mortise-0", "old! old good!")
	r.unready = nil
	r.await("good good good")
}

// testFailedPod checks that a pod which has ended or lost its host is replaced, whatever the state of the other pods.
func testFailedPod(r *release) {
	r.install()
	r.upgrade("broken")
	r.await("old old broken!")
	r.request(http.MethodPatch, "/mortise-0/status", `{"status": {"phase": "Failed"}}`)
	r.await("old old broken!")
	r.request(http.MethodPatch, "/mortise-0/status",
		`{"status": {"conditions": [{"type": "DisruptionTarget", "status": "True"}]}}`)
	r.request(http.MethodDelete, "/mortise-0", "")
}

// testTenant checks that the admin of a namespace must decline the policy, and is refused before any change otherwise.
func testTenant(r *release) {
	r.kubectl("create role tenant --verb * --resource *.*")
	r.kubectl("create rolebinding tenant --role tenant --user tenant")
	refuse := func(command string) {
		const state = "get statefulsets,services -o jsonpath={..generation}{..uid}"
		before := r.kubectl(state)
		out, err := r.tryHelm(command + " --kube-as-user tenant")
		if err == nil || !strings.Contains(out, "ValidatingAdmissionPolicy") || r.kubectl(state) != before {
			r.t.Fatalf("helm %s: got %v, want a refusal without a change:\n%s", command, err, out)
		}
	}
	refuse("install" + installArgs)
	r.helm("install" + installArgs + ",rolloutPolicy.enabled=false --kube-as-user tenant")
	r.await("old old old")
	refuse("upgrade" + installArgs + ",image.tag=good")
}

// controlPlane is an API server with the StatefulSet controller.
type controlPlane struct {
	api        apiServer
	client     *http.Client
	kubeconfig string
	log        string // the path of the controller's log
}

func startControlPlane(t *testing.T) controlPlane {
	api := startAPIServer(t)
	ca, roots := filepath.Join(api.dir, "api/apiserver.crt"), x509.NewCertPool()
	roots.AppendCertsFromPEM(e2e.Must(os.ReadFile(ca))(t))
	client := &http.Client{Transport: &http.Transport{TLSClientConfig: &tls.Config{RootCAs: roots}}}
	t.Cleanup(client.CloseIdleConnections)
	kubeconfig := api.write(t, "kubeconfig", fmt.Sprintf(`
current-context: test
contexts: [{name: test, context: {cluster: test, user: test}}]
users: [{name: test, user: {token: secret}}]
clusters: [{name: test, cluster: {server: %q, certificate-authority: %q}}]`, api.url, ca))
	cmd := exec.Command("statefulset")
	cmd.Env = []string{"KUBECONFIG=" + kubeconfig}
	return controlPlane{api, client, kubeconfig, cluster.StartProcess(t, "statefulset", cmd).Log}
}

// release is an installation of the chart in a namespace of its own. A pod is ready unless its image has the tag
// "broken", or unready lists it.
type release struct {
	controlPlane
	t         *testing.T
	namespace string
	unready   []string
	// lingering keeps deleted pods from exiting.
	lingering bool
}

// installArgs differ from the defaults only because there is no scheduler, and no controller for the jobs of a hook.
const installArgs = " mortise " + chart +
	" --set configCheck.enabled=false,podTemplate.spec.nodeName=host,image.tag=old"

func (p controlPlane) newRelease(t *testing.T, namespace string) *release {
	r := &release{controlPlane: p, t: t, namespace: namespace}
	r.kubectl("create namespace " + namespace)
	r.kubectl("create serviceaccount default")
	return r
}

func (r *release) kubectl(line string) string {
	r.t.Helper()
	return string(e2e.Must(r.api.kubectl("-n " + r.namespace + " " + line))(r.t))
}

func (r *release) tryHelm(line string) (string, error) {
	cmd := exec.Command("helm", append(strings.Fields(line), "-n", r.namespace, "--kubeconfig", r.kubeconfig)...)
	cmd.Dir, cmd.Env = repository, []string{"HOME=" + r.api.dir}
	out, err := cmd.CombinedOutput()
	return string(out), err
}

func (r *release) helm(line string) {
	r.t.Helper()
	if out, err := r.tryHelm(line); err != nil {
		r.t.Fatalf("helm %s: %v\n%s", line, err, out)
	}
}

func (r *release) install() {
	r.t.Helper()
	r.helm("install" + installArgs)
	r.await("old old old")
	// The API server loads policies once a second, and the creation times of pods are whole seconds.
	e2e.Pause(r.t.Context(), 2*time.Second)
}

// upgrade sets the image's tag, which further values may follow.
func (r *release) upgrade(tag string) {
	r.t.Helper()
	r.helm("upgrade mortise " + chart + " --reset-then-reuse-values --set image.tag=" + tag)
}

// request calls the API of the namespace's pods. It accepts the absence of a pod, which the controller may delete.
func (r *release) request(method, path, body string) []byte {
	r.t.Helper()
	url := r.api.url + "/api/v1/namespaces/" + r.namespace + "/pods" + path
	req := e2e.Must(http.NewRequestWithContext(r.t.Context(), method, url, strings.NewReader(body)))(r.t)
	req.Header.Set("Authorization", "Bearer secret")
	req.Header.Set("Content-Type", "application/merge-patch+json")
	resp, err := r.client.Do(req)
	must(r.t, err)
	defer func() { _ = resp.Body.Close() }()
	text := e2e.Must(io.ReadAll(resp.Body))(r.t)
	if resp.StatusCode != http.StatusOK && resp.StatusCode != http.StatusNotFound {
		r.t.Fatalf("%s %s: %s", method, path, text)
	}
	return text
}

// syncPods does the work of a kubelet once. It returns the image tag of each pod, with "!" if the pod is not ready.
func (r *release) syncPods() string {
	r.t.Helper()
	var list struct {
		Items []struct {
			Metadata struct{ Name, DeletionTimestamp string }
			Spec     struct{ Containers []struct{ Image string } }
			Status   struct{ Phase string }
		}
	}
	must(r.t, json.Unmarshal(r.request(http.MethodGet, "", ""), &list))
	var states []string
	for _, pod := range list.Items {
		path := "/" + pod.Metadata.Name
		_, state, _ := strings.Cut(pod.Spec.Containers[0].Image, ":")
		switch {
		case pod.Metadata.DeletionTimestamp != "":
			state = "stopping"
			if !r.lingering {
				r.request(http.MethodDelete, path+"?gracePeriodSeconds=0", "")
			}
		case pod.Status.Phase == "Failed":
			state = "failed"
		default:
			ready := "True"
			if state == "broken" || slices.Contains(r.unready, pod.Metadata.Name) {
				state, ready = state+"!", "False"
			}
			// The early time skips minReadySeconds.
			r.request(http.MethodPatch, path+"/status", fmt.Sprintf(`{"status": {"phase": "Running", "conditions":
				[{"type": "Ready", "status": %q, "lastTransitionTime": "2020-01-01T00:00:00Z"}]}}`, ready))
		}
		states = append(states, state)
	}
	return strings.Join(states, " ")
}

// await waits until syncPods returns want.
func (r *release) await(want string) {
	r.t.Helper()
	r.awaitLog(want, regexp.MustCompile(""))
}

// awaitRefusal waits until the policy has refused to delete the pod, and syncPods returns want.
func (r *release) awaitRefusal(pod, want string) {
	r.t.Helper()
	r.awaitLog(want, regexp.MustCompile(pod+`\S* is forbidden: ValidatingAdmissionPolicy 'mortise\.`+r.namespace))
}

func (r *release) awaitLog(want string, line *regexp.Regexp) {
	r.t.Helper()
	cluster.Eventually(r.t, 30*time.Second, fmt.Sprintf("the pods %q", want), func() error {
		logged := line.Match(e2e.Must(os.ReadFile(r.log))(r.t))
		if got := r.syncPods(); got != want || !logged {
			e2e.Pause(r.t.Context(), 100*time.Millisecond)
			return fmt.Errorf("got %q; the controller has logged %q: %v", got, line, logged)
		}
		return nil
	})
}
