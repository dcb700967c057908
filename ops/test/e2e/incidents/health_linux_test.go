//go:build system

package incidents

import (
	"fmt"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/ops/internal/certauth"
	"github.com/mortise-lock/mortise/ops/test/cluster"
	"github.com/mortise-lock/mortise/ops/test/e2e"
	"github.com/mortise-lock/mortise/placement"
)

// expectUnready checks that the cluster's health, node ls and node show agree on a node that is not ready.
func (d *drill) expectUnready(node, reason string) {
	d.T.Helper()
	if h := d.Status().Health; h.State == placementv1.HealthState_HEALTH_STATE_HEALTHY {
		d.T.Errorf("the cluster is %s", h.Summary)
	}
	out, _, _ := cluster.CLI(d.T, d.ClientEnv(cluster.Admin), "node", "ls")
	e2e.RequireMatch(d.T, out, node+` .*unready`)
	out, _, _ = cluster.CLI(d.T, d.ClientEnv(cluster.Admin), "node", "show", node)
	e2e.RequireMatch(d.T, out, `state +unready \(`+reason)
}

func TestSlowIncidentCrashLoop(t *testing.T) {
	d := startDrill(t, cluster.NodeSpecs(3)...)
	n3 := d.Server("n3")
	for range 3 {
		d.Kill(n3)
		d.Restart(n3) // readiness does not wait for a stable run
	}
	d.expectFinding("node-not-ready", "n3 is not ready: it has crashed 3 times")
	d.expectUnready("n3", "it has crashed 3 times")
	d.awaitCleared()
	d.do("cluster status --wait 1m")
}

func TestGracefulRestartsAreNoCrashLoop(t *testing.T) {
	d := startDrill(t, cluster.NodeSpecs(1)...)
	for range 4 {
		d.Signal(syscall.SIGTERM, d.Servers...)
		d.WaitExited(d.Servers...)
		d.Restart(d.Servers...)
	}
	d.do("cluster status --wait 15s")
}

func TestSlowIncidentCertificateForAnotherHost(t *testing.T) {
	t.Parallel()
	d := newDrill(cluster.StartSecure(t, cluster.NodeSpecs(3)...))
	pair := e2e.Must(d.CA.IssueNode("n3", []string{"other.test"}, cluster.CertValidity))(t)
	d.check(certauth.WritePair(pair, filepath.Join(d.Dir, "n3", "node.crt"), filepath.Join(d.Dir, "n3", "node.key")))
	d.expectFinding("certificate-host", "node n3 is not valid for 127.0.0.1")
	d.expectUnready("n3", "its certificate is not valid for 127.0.0.1")
	d.IssueNode("n3")
	d.awaitCleared()
}

// TestSlowIncidentWrongRegion replaces a lost host by a host whose region is first missing and then misspelt, and
// follows the printed advice.
func TestSlowIncidentWrongRegion(t *testing.T) {
	specs := cluster.NodeSpecs(3)
	for i := range specs {
		specs[i].Region = "eu"
	}
	d := startDrill(t, specs...)
	d.Kill(d.Server("n3"))
	n4 := d.AddNodes(cluster.NodeSpec{Name: "n4", Zone: d.Server("n3").Zone})[0]
	d.Launch(n4)
	d.expectFinding("join-refused", "n4 .*region is not set.*set region to eu")
	if nodes := d.Status().Map.Nodes; len(nodes) != 3 {
		t.Fatalf("a node without a region has joined: %v", nodes)
	}

	d.Kill(n4)
	e2e.SetSetting(t, n4, "region", "ue")
	d.Launch(n4)
	const steps = "stop n4 with SIGTERM, start it with region: eu, a new name and a new, empty data_dir, and then " +
		"run mortise node decommission n4"
	cluster.Eventually(t, d.timeout, "advice on n4", func() error {
		time.Sleep(time.Second) // each attempt starts a process
		out, _, _ := cluster.CLI(t, d.ClientEnv(cluster.Admin), "cluster", "diagnose", "-o", "json")
		return e2e.WantText(out, steps)
	})
	cluster.Eventually(t, d.timeout, "a meta replica on n4", func() error {
		meta := d.Status().Map.Shards[0]
		r := placement.ReplicaOn(meta, d.NodeID(n4))
		if r == nil || r.Learner || len(meta.Replicas) > 3 {
			time.Sleep(time.Second)
			return fmt.Errorf("got %v", meta.Replicas)
		}
		return nil
	})

	d.Signal(syscall.SIGTERM, n4)
	n4.Proc.Wait(t, d.timeout) // the meta shard's other voters can include n3
	e2e.SetSetting(t, n4, "region", "eu")
	e2e.CheckStartFails(t, "another region", n4.ConfigFile, steps)
	e2e.SetSetting(t, n4, "name", "n5")
	e2e.SetSetting(t, n4, "data_dir", t.TempDir())
	d.Restart(n4)
	d.do("node decommission n4 --yes --wait 2m")
	d.do("cluster status --wait 2m")
	d.awaitCleared()
}

func TestSlowRegionsCountShardsThatSpanRegions(t *testing.T) {
	d := startDrill(t, cluster.NodeSpec{Name: "n1", Region: "eu"}, cluster.NodeSpec{Name: "n2", Region: "us"},
		cluster.NodeSpec{Name: "n3", Region: "ap"})
	d.do("pin set global/ eu --survive region --yes --wait 1m")
	e2e.Lock(t, e2e.OpenNamed(d.Cluster, "holder"), "global/a", 20*time.Second)
	st := d.Status()
	shards := uint32(1) // the meta shard belongs to no region
	for _, r := range st.Regions {
		shards += r.Shards
	}
	if eu := st.Regions[1]; shards != st.Health.Shards || eu.Holds != 1 {
		t.Errorf("the regions have %d of %d shards, and eu has %d holds", shards, st.Health.Shards, eu.Holds)
	}
}
