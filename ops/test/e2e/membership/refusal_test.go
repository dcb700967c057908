//go:build system

package membership

import (
	"errors"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/mortise-lock/mortise/node/host"
	"github.com/mortise-lock/mortise/ops/internal/certauth"
	"github.com/mortise-lock/mortise/ops/test/cluster"
	"github.com/mortise-lock/mortise/ops/test/e2e"
)

// refusalTest has a cluster of three nodes, which a server fails to join.
type refusalTest struct{ *cluster.Cluster }

func (c refusalTest) must(err error) {
	c.T.Helper()
	if err != nil {
		c.T.Fatal(err)
	}
}

// await waits for a text that matches the pattern and blames neither DNS nor the init.
func (c refusalTest) await(what, pattern string, read func() string) {
	c.T.Helper()
	cluster.Eventually(c.T, 40*time.Second, what+" to match "+pattern, func() error {
		text := strings.Join(strings.Fields(read()), " ")
		if !regexp.MustCompile(pattern).MatchString(text) ||
			regexp.MustCompile(`DNS|\.invalid|server init`).MatchString(text) {
			e2e.Pause(c.T.Context(), 500*time.Millisecond)
			return errors.New(text)
		}
		c.T.Logf("%s: %s", what, text)
		return nil
	})
}

func (c refusalTest) awaitFinding(pattern string) {
	c.T.Helper()
	c.await("the diagnosis", pattern, func() string {
		out, errs, _ := cluster.CLI(c.T, c.ClientEnv(cluster.Admin), "cluster", "diagnose")
		return out + errs
	})
}

// retries starts a server that keeps trying to join, checks its explanations, and kills it.
func (c refusalTest) retries(s *cluster.Server, reason, finding string) {
	c.T.Helper()
	c.Launch(s)
	c.await("/readyz of "+s.Name, reason, func() string {
		_, body, err := c.Get(s.HTTP, "/readyz")
		if err != nil {
			_, body, _ = cluster.Get(s.HTTP, "/readyz") // the server may lack TLS
		}
		return body
	})
	s.Proc.WaitLog(c.T, reason, 30*time.Second)
	c.awaitFinding(finding)
	c.Kill(s)
}

// exits starts a server that gives up, and checks its explanations.
func (c refusalTest) exits(s *cluster.Server, reason string) {
	c.T.Helper()
	e2e.CheckStartFails(c.T, s.Name, s.ConfigFile, reason)
	c.awaitFinding("cannot join the cluster: .*" + reason)
}

func (c refusalTest) node(name string) *cluster.Server {
	return c.AddNodes(cluster.NodeSpec{Name: name})[0]
}

func (c refusalTest) gateway(name string) *cluster.Server {
	return c.AddGateway(name, cluster.FreeAddr(c.T))
}

func TestRefusedNodes(t *testing.T) {
	e2e.ParallelUnlessLong(t)
	c := refusalTest{cluster.Start(t, 3)}
	n3, clone := c.Servers[2], c.node("clone")
	c.Kill(n3)
	c.must(os.CopyFS(clone.DataDir, os.DirFS(n3.DataDir)))
	e2e.SetSetting(t, n3, "region", "other")
	c.exits(n3, "region is now other")

	c.must(os.RemoveAll(n3.DataDir))
	c.retries(n3, "region must be main", "n3 .*cannot join.*region must be main")
	e2e.SetSetting(t, n3, "region", "main")
	c.Restart(n3)
	c.awaitFinding("(?i)no problems")

	e2e.SetSetting(t, clone, "name", "n3")
	c.exits(clone, "has been removed")
	twin := c.node("twin")
	e2e.SetSetting(t, twin, "name", "n2")
	c.exits(twin, "has a node of this name")
}

func TestRefusedKeysAndClusters(t *testing.T) {
	e2e.ParallelUnlessLong(t)
	c := refusalTest{cluster.Start(t, 3)}
	moved, gateway, node := c.gateway("moved"), c.gateway("g"), c.node("n4")
	for _, s := range []*cluster.Server{gateway, node} {
		c.must(os.WriteFile(s.ClusterKeyFile, []byte(strings.Repeat("a1", 32)), 0o600))
	}
	c.retries(node, "different cluster key", "has a different cluster key")
	c.retries(gateway, "cluster key", "Gateway g .*cluster key differs")

	m := c.Status().Map
	m.ClusterId = strings.Repeat("0", len(m.ClusterId))
	cached, err := proto.Marshal(m)
	c.must(err)
	c.must(os.MkdirAll(moved.DataDir, 0o700))
	c.must(os.WriteFile(filepath.Join(moved.DataDir, host.GatewayMapFile), cached, 0o600))
	c.retries(moved, "belongs to cluster", "Gateway moved cannot join.*belongs to cluster")
}

func TestRefusedCertificates(t *testing.T) {
	e2e.ParallelUnlessLong(t)
	c := refusalTest{cluster.StartSecure(t, cluster.NodeSpecs(3)...)}
	own := c.CA
	other, err := certauth.NewCA("other", cluster.CertValidity)
	c.must(err)
	c.CA = nil
	plain := c.gateway("plain")
	c.CA = other
	gateway, node := c.gateway("g"), c.node("n4")
	c.CA = own
	both := []byte(string(own.Cert) + string(other.Cert))
	c.must(os.WriteFile(c.CAFile(), both, 0o600))
	c.must(os.WriteFile(gateway.TLS.CAFile, both, 0o600))
	node.Env = []string{"MORTISE_TLS_CLIENT_CA_FILE=" + c.CAFile()}

	c.retries(node, "unknown authority", "cannot join.*rejects the cluster's certificates")
	c.retries(gateway, "bad certificate", "cannot join.*its certificate is rejected.*unknown authority")
	c.retries(plain, "must use TLS", "cannot join.*does not use TLS")
}
