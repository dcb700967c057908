//go:build system

package deploy

import (
	"fmt"
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/ops/test/cluster"
)

// TestDisruptionBudget checks which pods a drain may evict while an upgrade has stalled. The rollout policy is off, so
// only the budget protects the pods.
func TestDisruptionBudget(t *testing.T) {
	need(t, "helm", "statefulset", "kube-controller-manager")
	plane := startControlPlane(t)
	cluster.StartProcess(t, "kube-controller-manager", exec.Command("kube-controller-manager",
		"--kubeconfig", plane.kubeconfig, "--controllers", "disruption", "--secure-port", "0", "--leader-elect=false"))
	r := plane.newRelease(t, "budget")
	r.helm("install" + installArgs + ",rolloutPolicy.enabled=false")
	r.awaitEvictable("old old old", 3, "mortise-0 mortise-1 mortise-2")

	// With OnDelete, the StatefulSet controller leaves the unready old pod alone.
	r.upgrade("broken,updateStrategy.type=OnDelete")
	r.kubectl("delete pod mortise-2 --wait=false")
	r.awaitEvictable("old old broken!", 2, "mortise-2")
	r.unready = []string{"mortise-1"}
	r.awaitEvictable("old old! broken!", 1, "")
}

// awaitEvictable waits until syncPods returns pods and the budget counts the ready pods. It then requires that the API
// server permits the eviction of exactly the pods in want.
func (r *release) awaitEvictable(pods string, ready int, want string) {
	r.t.Helper()
	r.await(pods)
	cluster.Eventually(r.t, time.Minute, "the status of the disruption budget", func() error {
		got := r.kubectl("get pdb mortise -o jsonpath={.status.currentHealthy}/{.status.expectedPods}")
		if got != fmt.Sprint(ready, "/3") {
			return fmt.Errorf("the budget counts %s ready pods, want %d/3", got, ready)
		}
		return nil
	})
	var evictable []string
	for _, pod := range []string{"mortise-0", "mortise-1", "mortise-2"} {
		body := r.api.write(r.t, "eviction.json",
			fmt.Sprintf(`{"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": %q}}`, pod))
		_, err := r.api.kubectl(
			fmt.Sprintf("create -f %s --raw /api/v1/namespaces/%s/pods/%s/eviction?dryRun=All", body, r.namespace, pod))
		if err == nil {
			evictable = append(evictable, pod)
		} else if !strings.Contains(err.Error(), "disruption budget") {
			r.t.Fatal(err)
		}
	}
	if got := strings.Join(evictable, " "); got != want {
		r.t.Errorf("with the pods %q, a drain may evict %q, want %q", pods, got, want)
	}
}
