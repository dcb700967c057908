package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"

	"github.com/mortise-lock/mortise/ops/internal/loopback"
)

var (
	mortise     = &system{name: "Mortise", version: mortiseVersion, start: startMortise}
	mortiseHTTP = &system{name: "Mortise HTTP", version: mortiseVersion, start: startMortiseHTTP}
	// directRedis has one Redis server, in which the clients store their fast locks without a gateway.
	directRedis = &system{name: "Mortise, direct Redis", version: mortiseVersion, start: startDirectRedis}
	// oneShard has one leader, like etcd and the floor.
	oneShard = &system{name: "Mortise, one shard", version: mortiseVersion, start: startOneShard}
	// independent divides its nodes into clusters that share only the machine, which shows how far the machine scales.
	independent = &system{name: "Mortise, clusters of 3", version: mortiseVersion, start: startIndependent}
	unbalanced  = &system{name: "Mortise, balancer off", version: mortiseVersion, start: startUnbalanced}
)

func (s *system) isMortise() bool { return strings.HasPrefix(s.name, "Mortise") }

func mortiseVersion(ctx context.Context, o options) (string, error) {
	out, err := output(exec.CommandContext(ctx, o.mortise, "version"))
	version, _, _ := strings.Cut(strings.TrimPrefix(out, "mortise "), " ")
	return version, err
}

const nodeConfig = `name: n%[1]d
zone: z%[1]d
data_dir: n%[1]d
cluster_key_file: cluster.key
listen: %s
gossip: {listen: %q, join: ["%s"]}
gateway: {grpc: %q, http: %q}
`

// A node has the addresses of a Mortise server.
type node struct{ internal, gossip, grpc, http string }

func startMortise(ctx context.Context, c *cluster, o options) error {
	return c.initMortise(ctx, o, cmp.Or(o.nodes, members))
}

func startMortiseHTTP(ctx context.Context, c *cluster, o options) error {
	err := startMortise(ctx, c, o)
	for i, n := range c.nodes {
		c.endpoints[i] = n.http
	}
	return err
}

func startDirectRedis(ctx context.Context, c *cluster, o options) error {
	err := startMortise(ctx, c, o)
	if err == nil {
		c.redis, err = c.launchRedis() // it becomes ready during the warm-up
	}
	return err
}

func startIndependent(ctx context.Context, c *cluster, o options) error {
	for range o.nodes / members {
		if err := c.initMortise(ctx, o, members); err != nil {
			return err
		}
	}
	return nil
}

func startUnbalanced(ctx context.Context, c *cluster, o options) error {
	if err := startMortise(ctx, c, o); err != nil {
		return err
	}
	return c.pauseBalancer(ctx, o)
}

func (c *cluster) pauseBalancer(ctx context.Context, o options) error {
	if c.paused {
		return nil
	}
	_, err := output(exec.CommandContext(ctx, o.mortise, "shard", "balance", "pause", "--reason", "benchmark", "--yes",
		"--endpoints", c.admin[0]))
	c.paused = err == nil
	return err
}

// startOneShard pauses the balancer, which would split a busy shard.
func startOneShard(ctx context.Context, c *cluster, o options) error {
	o.shards = 1
	return startUnbalanced(ctx, c, o)
}

// initMortise adds a new Mortise cluster of n nodes.
func (c *cluster) initMortise(ctx context.Context, o options, n int) error {
	first := len(c.nodes)
	if first == 0 {
		key := filepath.Join(c.dir, "cluster.key")
		if _, err := output(exec.CommandContext(ctx, o.mortise, "key", "create", key)); err != nil {
			return err
		}
	}
	if err := c.launchNodes(o, n, first); err != nil {
		return err
	}
	c.admin = append(c.admin, c.nodes[first].grpc)
	args := []string{"server", "init", "--endpoints", c.nodes[first].grpc, "--yes", "--nodes", fmt.Sprint(n),
		"--replicas", fmt.Sprint(members), "--wait=1m", "--request-timeout", startTimeout.String()}
	if o.shards > 0 {
		args = append(args, "--shards", fmt.Sprint(o.shards))
	}
	_, err := output(exec.CommandContext(ctx, o.mortise, args...))
	return errors.Join(err, c.checkRunning())
}

// launchNodes starts n nodes, which gossip with those from c.nodes[first] on.
func (c *cluster) launchNodes(o options, n, first int) error {
	addrs, err := loopback.Addrs(4 * n)
	if err != nil {
		return err
	}
	for a := range slices.Chunk(addrs, 4) {
		c.nodes = append(c.nodes, node{a[0], a[1], a[2], a[3]})
		c.endpoints = append(c.endpoints, a[2])
	}
	var join []string
	for _, peer := range c.nodes[first:] {
		join = append(join, peer.gossip)
	}
	for i := len(c.nodes) - n; i < len(c.nodes); i++ {
		a, file := c.nodes[i], filepath.Join(c.dir, fmt.Sprintf("n%d.yaml", i))
		text := fmt.Appendf(nil, nodeConfig, i, a.internal, a.gossip, strings.Join(join, `", "`), a.grpc, a.http)
		if err := os.WriteFile(file, text, 0o600); err != nil {
			return err
		}
		cmd := exec.Command(o.mortise, "server", "run", "--config", file, "--set", "lease_file="+file+".leases")
		if o.nodes > 0 { // as Go would choose if the CPU limit applied from the start
			cmd.Env = append(os.Environ(), "GOMAXPROCS=2")
		}
		if err := c.launch(cmd); err != nil {
			return err
		}
	}
	return nil
}
