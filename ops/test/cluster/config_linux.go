package cluster

import (
	"cmp"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/mortise-lock/mortise/ops/internal/config"
	"github.com/mortise-lock/mortise/ops/internal/loopback"
	"github.com/mortise-lock/mortise/ops/test/netns"
)

// NodeSpec configures a node. Only Name is required.
type NodeSpec struct {
	Name    string
	Region  string
	Zone    string // default: z1, z2 and z3 in rotation
	DataDir string // default: a subdirectory of Cluster.Dir
	// IP makes the node listen on the standard ports of that address instead of on free loopback ports.
	IP        string
	Namespace netns.Namespace
	// ExtraConfig is YAML to append to the node's config file.
	ExtraConfig string
}

// NodeSpecs returns n default specs, named n1, n2 and so on.
func NodeSpecs(n int) (specs []NodeSpec) {
	for i := range n {
		specs = append(specs, NodeSpec{Name: fmt.Sprint("n", i+1)})
	}
	return specs
}

func (n NodeSpec) addr(t *testing.T, standardPort string) string {
	if n.IP == "" {
		return FreeAddr(t)
	}
	return n.IP + ":" + standardPort
}

const nodeConfig = `zone: %s
listen: %s
insecure: %v
gossip:
  listen: %s
  join: [%s]
gateway:
  grpc: %s
  http: %s
`

// AddNodes writes config files for nodes that join each other and the existing nodes. It does not launch them.
func (c *Cluster) AddNodes(specs ...NodeSpec) (added []*Server) {
	c.T.Helper()
	first := len(c.gossipAddrs)
	for _, n := range specs {
		c.gossipAddrs = append(c.gossipAddrs, n.addr(c.T, "7601"))
	}
	for i, n := range specs {
		text := fmt.Sprintf(nodeConfig, cmp.Or(n.Zone, fmt.Sprint("z", (first+i)%3+1)), n.addr(c.T, "7600"), n.IP != "",
			c.gossipAddrs[first+i], strings.Join(c.gossipAddrs, ", "), n.addr(c.T, "7420"), n.addr(c.T, "7421"))
		if n.Region != "" {
			text += "region: " + n.Region + "\n"
		}
		s := c.add(c.writeConfig(n.Name, n.DataDir, text+n.ExtraConfig))
		s.namespace = n.Namespace
		if c.CA != nil && n.IP != "" {
			c.IssueNode(n.Name, n.IP)
		}
		added = append(added, s)
	}
	return added
}

// StartGateway starts a standalone gateway with the given gRPC address and further lines of its config file, and waits
// until it is ready.
func (c *Cluster) StartGateway(name, grpcAddr string, extraConfig ...string) *Server {
	c.T.Helper()
	s := c.AddGateway(name, grpcAddr, extraConfig...)
	c.Restart(s)
	return s
}

// AddGateway is like StartGateway, but does not launch the gateway.
func (c *Cluster) AddGateway(name, grpcAddr string, extraConfig ...string) *Server {
	c.T.Helper()
	var seeds []string
	for _, s := range c.Servers {
		if s.Mode == config.ModeNode {
			seeds = append(seeds, s.Listen)
		}
	}
	return c.add(c.writeConfig(name, "", fmt.Sprintf("mode: gateway\ngateway:\n  grpc: %s\n  http: %s\n  seeds: [%s]\n",
		grpcAddr, FreeAddr(c.T), strings.Join(seeds, ", "))+strings.Join(extraConfig, "")))
}

// writeConfig writes a config file with the settings common to all servers, followed by text, and returns its path.
func (c *Cluster) writeConfig(name, dataDir, text string) string {
	c.T.Helper()
	const key = "primary 0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef\n"
	if len(c.Servers) == 0 {
		c.must(os.WriteFile(c.KeyFile(), []byte(key), 0o600))
	}
	keys, err := os.ReadFile(c.KeyFile())
	c.must(err)
	dir := filepath.Join(c.Dir, name)
	c.must(os.MkdirAll(dir, 0o700))
	c.must(os.WriteFile(filepath.Join(dir, "key"), keys, 0o600))
	file := filepath.Join(dir, "mortise.yaml")
	c.must(os.WriteFile(file, fmt.Appendf(nil, "name: %s\ndata_dir: %s\ncluster_key_file: key\n%s%s",
		name, cmp.Or(dataDir, filepath.Join(dir, "data")), c.provision(name), text), 0o600))
	return file
}

// KeyFile returns the path of the cluster key file, of which each new server gets a copy.
func (c *Cluster) KeyFile() string { return filepath.Join(c.Dir, "key") }

// add appends the server that a config file describes to c.Servers.
func (c *Cluster) add(file string) *Server {
	c.T.Helper()
	l, err := config.Load(config.Sources{File: file})
	if err != nil {
		c.T.Fatal(err)
	}
	s := &Server{Config: l.Config, ConfigFile: file, GRPC: l.Config.Gateway.GRPC, HTTP: l.Config.Gateway.HTTP}
	c.Servers = append(c.Servers, s)
	c.GRPC, c.HTTP = cmp.Or(c.GRPC, s.GRPC), cmp.Or(c.HTTP, s.HTTP)
	return s
}

// FreeAddr returns an unused loopback address.
func FreeAddr(t *testing.T) string {
	t.Helper()
	a, err := loopback.Addrs(1)
	if err != nil {
		t.Fatal(err)
	}
	return a[0]
}
