//go:build system

package cli

import (
	"strings"
	"testing"

	"github.com/mortise-lock/mortise/ops/test/cluster"
)

func TestCommandsUseOnlyTheExpectedCluster(t *testing.T) {
	own, other := cluster.Start(t, 1), cluster.Start(t, 1)
	id := own.Status().Map.ClusterId
	for _, line := range []string{"lock ls", "shard ls", "lock run x -- true"} {
		args := strings.Fields(line)
		env := []string{"MORTISE_ENDPOINTS=" + other.Endpoints()[0], "MORTISE_CLUSTER_ID=" + id}
		if _, stderr, code := cluster.CLI(t, env, args...); code == 0 ||
			!strings.Contains(stderr, "expects cluster "+id) {
			t.Errorf("%s at the other cluster: exit %d: %s", line, code, stderr)
		}
		env[0] += "," + own.Endpoints()[0]
		if _, stderr, code := cluster.CLI(t, env, args...); code != 0 {
			t.Errorf("%s with endpoints of both clusters: exit %d: %s", line, code, stderr)
		}
		_, stderr, code := cluster.CLI(t, env, append([]string{"--cluster-id="}, args...)...)
		if code == 0 || !strings.Contains(stderr, "--cluster-id must be") {
			t.Errorf("%s with an empty ID: exit %d: %s", line, code, stderr)
		}
	}
}
