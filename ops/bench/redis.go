package main

import (
	"context"
	"fmt"
	"math/rand/v2"
	"net"
	"os/exec"
	"time"

	"github.com/mortise-lock/mortise/ops/internal/loadgen"
	"github.com/mortise-lock/mortise/ops/internal/loopback"
	"github.com/redis/go-redis/v9"
)

// poolSize is the maximum number of connections of a Redis or PostgreSQL client. Eight clients then have one for each
// of 256 workers.
const poolSize = 32

var redisServer = &system{
	name: "Redis", version: versionFrom("redis-server", "--version"), start: startRedis, dial: dialRedis,
}

func startRedis(_ context.Context, c *cluster, _ options) error {
	address, err := c.launchRedis()
	c.endpoints = []string{address}
	return err
}

func (c *cluster) launchRedis() (address string, err error) {
	addrs, err := loopback.Addrs(1)
	if err != nil {
		return "", err
	}
	cmd := exec.Command("redis-server", "--bind", "127.0.0.1", "--port", port(addrs[0]), "--dir", c.dir)
	return addrs[0], c.launch(cmd)
}

type redisClient struct {
	pool *redis.Client
	ttl  time.Duration
}

func dialRedis(_ context.Context, cfg loadgen.Config, _ int) (loadgen.Client, error) {
	// The library would log its failures to connect to a server that is still starting.
	conn, err := net.Dial("tcp", cfg.Endpoints[0])
	if err != nil {
		return nil, err
	}
	conn.Close()
	return redisClient{redis.NewClient(&redis.Options{Addr: cfg.Endpoints[0], PoolSize: poolSize}), cfg.TTL}, nil
}

var compareAndDelete = redis.NewScript(`return redis.call('GET', KEYS[1]) == ARGV[1] and redis.call('DEL', KEYS[1])`)

// Lock fails if the lock is held, because the recipe has no queue.
func (c redisClient) Lock(ctx context.Context, name string) (loadgen.Grant, error) {
	owner := rand.Uint64()
	if err := c.pool.Do(ctx, "SET", name, owner, "NX", "PX", c.ttl.Milliseconds()).Err(); err != nil {
		return nil, fmt.Errorf("SET NX %s: %w", name, err)
	}
	return releaseFunc(func(ctx context.Context) error {
		return compareAndDelete.Run(ctx, c.pool, []string{name}, owner).Err()
	}), nil
}

func (c redisClient) Close(context.Context) error { return c.pool.Close() }
