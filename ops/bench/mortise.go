package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"

	"github.com/mortise-lock/mortise/ops/internal/bench"
	"github.com/mortise-lock/mortise/ops/internal/loopback"
)

var (
	mortise     = &system{name: "Mortise", version: mortiseVersion, start: startMortise(false)}
	mortiseHTTP = &system{
		name: "Mortise HTTP", version: mortiseVersion, start: startMortise(true), dial: dialMortiseHTTP,
	}
)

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

func startMortise(useHTTP bool) func(context.Context, *cluster, options) error {
	return func(ctx context.Context, c *cluster, o options) error {
		addrs, err := loopback.Addrs(4 * members)
		if err != nil {
			return err
		}
		internal, gossip, grpc, http := addrs, addrs[members:2*members], addrs[2*members:3*members], addrs[3*members:]
		if c.endpoints = grpc; useHTTP {
			c.endpoints = http
		}
		key, join := filepath.Join(c.dir, "cluster.key"), strings.Join(gossip, `", "`)
		if _, err := output(exec.CommandContext(ctx, o.mortise, "key", "create", key)); err != nil {
			return err
		}
		for i := range members {
			file := filepath.Join(c.dir, fmt.Sprintf("n%d.yaml", i))
			text := fmt.Appendf(nil, nodeConfig, i, internal[i], gossip[i], join, grpc[i], http[i])
			if err := os.WriteFile(file, text, 0o600); err != nil {
				return err
			}
			if err := c.launch(exec.Command(o.mortise, "server", "run", "--config", file)); err != nil {
				return err
			}
		}
		args := []string{"server", "init", "--endpoints", grpc[0], "--yes", "--nodes", fmt.Sprint(members),
			"--wait=1m", "--request-timeout", startTimeout.String()}
		if o.shards > 0 {
			args = append(args, "--shards", fmt.Sprint(o.shards))
		}
		_, err = output(exec.CommandContext(ctx, o.mortise, args...))
		return errors.Join(err, c.checkRunning())
	}
}

type mortiseHTTPClient struct {
	*jsonClient
	session string
	waitMS  int64
}

func dialMortiseHTTP(ctx context.Context, cfg bench.Config, index int) (bench.Client, error) {
	c := newJSONClient(cfg, index, "/v1/LockService/")
	var opened struct {
		ID string `json:"session_id"`
	}
	request := object{"client": "bench", "ttl_ms": cfg.TTL.Milliseconds()}
	if err := c.call(ctx, "OpenSession", request, &opened); err != nil {
		return nil, err
	}
	c.keepAlive(ctx, cfg.TTL, "KeepAlive", object{"session_id": opened.ID})
	return mortiseHTTPClient{c, opened.ID, cfg.Timeout.Milliseconds()}, nil
}

func (c mortiseHTTPClient) Lock(ctx context.Context, name string) (bench.Grant, error) {
	var r struct {
		Granted bool
		Token   uint64
	}
	request := object{"session_id": c.session, "name": name, "wait_ms": c.waitMS}
	if err := c.call(ctx, "Acquire", request, &r); err != nil {
		return nil, err
	}
	if !r.Granted {
		return nil, fmt.Errorf("%s was not granted", name)
	}
	return releaseFunc(func(ctx context.Context) error {
		return c.call(ctx, "Release", object{"name": name, "token": r.Token}, nil)
	}), nil
}

func (c mortiseHTTPClient) Close(ctx context.Context) error {
	return c.close(ctx, "CloseSession", object{"session_id": c.session})
}
