//go:build system

package incidents

import (
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/ops/test/cluster"
	"github.com/mortise-lock/mortise/ops/test/e2e"
	"github.com/mortise-lock/mortise/ops/test/netns"
	mortise "github.com/mortise-lock/mortise/sdk"
)

// namedCluster has three nodes that advertise host names, and a standalone gateway. All resolve the names with a hosts
// file of their own.
type namedCluster struct {
	*cluster.Cluster
	nodes   []*cluster.Server
	gateway *cluster.Server
	ips     []string
	hosts   string
}

func startNamedCluster(t *testing.T) *namedCluster {
	netns.SkipUnlessRoot(t)
	e2e.ParallelUnlessLong(t)
	c := &namedCluster{Cluster: cluster.NewSecure(t), hosts: filepath.Join(t.TempDir(), "hosts")}
	specs := c.onOwnIPs()
	for i := range specs {
		specs[i].ExtraConfig = fmt.Sprintf("advertise: %s.test:7600\n", specs[i].Name)
	}
	c.nodes = c.AddNodes(specs...)
	c.publish(c.ips...)
	wrapper := filepath.Join(t.TempDir(), "mortise")
	script := fmt.Sprintf("#!/bin/sh\nexec unshare --mount sh -ec 'mount --bind \"$0\" /etc/hosts; exec \"$@\"' "+
		"%q %q \"$@\"\n", c.hosts, cluster.Binary)
	if err := os.WriteFile(wrapper, []byte(script), 0o700); err != nil {
		t.Fatal(err)
	}
	c.gateway = c.AddGateway("edge", cluster.FreeAddr(t))
	for _, s := range c.Servers {
		s.Binary = wrapper
	}
	c.Launch(c.Servers...)
	c.Init("--shards=2")
	c.WaitReady(c.Servers...)
	return c
}

// onOwnIPs returns the specs of three nodes, each on a loopback address of its own, and records those in c.ips.
func (c *namedCluster) onOwnIPs() []cluster.NodeSpec {
	subnet, specs := fmt.Sprintf("127.%d.%d.", 1+rand.IntN(254), rand.IntN(256)), cluster.NodeSpecs(3)
	for i := range specs {
		specs[i].IP = fmt.Sprint(subnet, i+1)
		c.ips = append(c.ips, specs[i].IP)
	}
	return specs
}

// publish sets the IP address of each node's name. It writes in place, because a bind mount does not follow a rename.
func (c *namedCluster) publish(ips ...string) {
	text := ""
	for i, ip := range ips {
		text += fmt.Sprintf("%s %s.test\n", ip, c.nodes[i].Name)
	}
	f := e2e.Must(os.OpenFile(c.hosts, os.O_WRONLY|os.O_CREATE, 0o600))(c.T)
	defer f.Close()
	e2e.Must(f.WriteString(text))(c.T)
}

// swap restarts the first two nodes, with the given settings on each other's IP address.
func (c *namedCluster) swap(ports map[string]string) {
	c.Kill(c.nodes[:2]...)
	for i, s := range c.nodes[:2] {
		for setting, port := range ports {
			s.Env = append(s.Env, fmt.Sprintf("MORTISE_%s=%s:%s", setting, c.ips[1-i], port))
		}
	}
	c.Launch(c.nodes[:2]...)
}

func (c *namedCluster) run(at *cluster.Server, args ...string) (output string, status int) {
	out, errs, status := cluster.CLI(c.T, c.ClientEnv(cluster.Admin), append(args, "--endpoints", at.GRPC)...)
	return out + errs, status
}

// awaitService waits until all nodes are healthy, and every gateway grants a lock.
func (c *namedCluster) awaitService() {
	for _, s := range c.Servers {
		cluster.Eventually(c.T, time.Minute, s.Name+" to serve", func() error {
			if out, status := c.run(s, "cluster", "status", "--wait", "2s"); status != 0 {
				return fmt.Errorf("cluster status: %s", out)
			}
			if out, status := c.run(s, "lock", "run", "--timeout", "2s", "at/"+s.Name, "--", "true"); status != 0 {
				return fmt.Errorf("lock run: %s", out)
			}
			return nil
		})
	}
}

// Two nodes swap the IP addresses of their internal listeners. Gossip stays where it was, so only DNS can tell.
func TestSwappedAddressesAreResolvedAgain(t *testing.T) {
	c := startNamedCluster(t)
	c.swap(map[string]string{"LISTEN": "7600"})
	var out string
	cluster.Eventually(t, time.Minute, "diagnose to name the DNS record", func() error {
		if out, _ = c.run(c.nodes[2], "cluster", "diagnose"); strings.Contains(out, "Stop that") {
			t.Fatalf("diagnose advises stopping a healthy node:\n%s", out)
		}
		if !strings.Contains(out, "DNS") {
			return fmt.Errorf("got %s", out)
		}
		return nil
	})
	c.publish(c.ips[1], c.ips[0], c.ips[2])
	c.awaitService()
}

// Two nodes swap their IP addresses, and DNS stays stale. Nodes use what gossip tells them, and the gateway a relay.
func TestSwappedAddressesWithoutDNS(t *testing.T) {
	c := startNamedCluster(t)
	c.swap(map[string]string{"LISTEN": "7600", "GOSSIP_LISTEN": "7601"})
	c.awaitService()
	d := newDrill(c.Cluster)
	d.expectFinding("gateway-link", "Gateway edge cannot connect to nodes n1, n2 ")
	c.publish(c.ips[1], c.ips[0], c.ips[2])
	d.awaitCleared()
}

// Two nodes that advertise IP addresses crash and swap them. Gossip still lists both at their old addresses, where the
// other one answers. The long form has a TTL that ends before gossip would accept the new ones.
func TestSwappedAddressesWithoutNames(t *testing.T) {
	e2e.ParallelUnlessLong(t)
	c := &namedCluster{Cluster: cluster.New(t)}
	c.nodes = c.AddNodes(c.onOwnIPs()...)
	c.Launch(c.Servers...)
	c.Init("--shards=2")
	c.WaitReady(c.Servers...)
	client := e2e.Open(t, "holder", e2e.Pick(2*time.Minute, 15*time.Second), c.Endpoints()...)
	var held []*mortise.Grant
	for _, name := range c.NamePerShard("held/") {
		held = append(held, e2e.Lock(t, client, name, 20*time.Second))
	}
	for range e2e.Pick(1, 4) {
		start := time.Now()
		c.swap(map[string]string{"LISTEN": "7600", "GOSSIP_LISTEN": "7601"})
		c.ips[0], c.ips[1] = c.ips[1], c.ips[0]
		cluster.Eventually(t, time.Minute, "diagnose to find no problems", func() error {
			out, status := c.run(c.nodes[2], "cluster", "diagnose")
			if strings.Contains(out, "DNS") {
				t.Fatalf("diagnose blames DNS:\n%s", out)
			}
			if status != 0 {
				return fmt.Errorf("got %s", out)
			}
			return nil
		})
		e2e.Figure(t, "the cluster had recovered after %v", time.Since(start).Round(100*time.Millisecond))
		c.awaitService()
	}
	e2e.ReleaseAll(t, held)
}
