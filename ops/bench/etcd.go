package main

import (
	"context"
	"errors"
	"fmt"
	"os/exec"
	"path/filepath"
	"strings"

	"github.com/mortise-lock/mortise/ops/internal/bench"
	"github.com/mortise-lock/mortise/ops/internal/loopback"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
	"go.uber.org/zap"
)

var (
	etcd     = &system{name: "etcd", version: versionFrom("etcd", "--version"), start: startEtcd, dial: dialEtcd}
	etcdHTTP = &system{name: "etcd HTTP", version: etcd.version, start: startEtcd, dial: dialEtcdHTTP}
)

func startEtcd(_ context.Context, c *cluster, _ options) error {
	addrs, err := loopback.Addrs(2 * members)
	if err != nil {
		return err
	}
	c.endpoints = addrs[:members]
	var initial []string
	for i, peer := range addrs[members:] {
		initial = append(initial, fmt.Sprintf("m%d=http://%s", i, peer))
	}
	for i, member := range initial {
		name, peer, _ := strings.Cut(member, "=")
		client := "http://" + c.endpoints[i]
		if err := c.launch(exec.Command("etcd", "--name", name, "--data-dir", filepath.Join(c.dir, name),
			"--listen-client-urls", client, "--advertise-client-urls", client,
			"--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer,
			"--initial-cluster", strings.Join(initial, ","))); err != nil {
			return err
		}
	}
	return nil
}

type etcdClient struct{ session *concurrency.Session }

func dialEtcd(ctx context.Context, cfg bench.Config, index int) (bench.Client, error) {
	// Like the clients of the other systems, each one connects to a single member.
	endpoint := cfg.Endpoints[index%len(cfg.Endpoints)]
	c, err := clientv3.New(clientv3.Config{Context: ctx, Endpoints: []string{endpoint}, Logger: zap.NewNop()})
	if err != nil {
		return nil, err
	}
	session, err := concurrency.NewSession(c, concurrency.WithTTL(int(cfg.TTL.Seconds())))
	if err != nil {
		c.Close()
		return nil, err
	}
	return etcdClient{session}, nil
}

func (c etcdClient) Lock(ctx context.Context, name string) (bench.Grant, error) {
	mutex := concurrency.NewMutex(c.session, name)
	if err := mutex.Lock(ctx); err != nil {
		return nil, err
	}
	return etcdGrant{mutex, c.session}, nil
}

func (c etcdClient) Close(ctx context.Context) error {
	c.session.Orphan()
	_, err := c.session.Client().Revoke(ctx, c.session.Lease())
	return errors.Join(err, c.session.Client().Close())
}

type etcdGrant struct {
	mutex   *concurrency.Mutex
	session *concurrency.Session
}

func (g etcdGrant) Release(ctx context.Context) error { return g.mutex.Unlock(ctx) }
func (g etcdGrant) Err() error                        { return g.session.Ctx().Err() }

type etcdHTTPClient struct {
	*jsonClient
	lease string
}

func dialEtcdHTTP(ctx context.Context, cfg bench.Config, index int) (bench.Client, error) {
	c := newJSONClient(cfg, index, "/v3/")
	var lease struct{ ID string }
	if err := c.call(ctx, "lease/grant", object{"TTL": int(cfg.TTL.Seconds())}, &lease); err != nil {
		return nil, err
	}
	c.keepAlive(ctx, cfg.TTL, "lease/keepalive", object{"ID": lease.ID})
	return etcdHTTPClient{c, lease.ID}, nil
}

func (c etcdHTTPClient) Lock(ctx context.Context, name string) (bench.Grant, error) {
	var r struct{ Key string }
	if err := c.call(ctx, "lock/lock", object{"name": []byte(name), "lease": c.lease}, &r); err != nil {
		return nil, err
	}
	return releaseFunc(func(ctx context.Context) error {
		return c.call(ctx, "lock/unlock", object{"key": r.Key}, nil)
	}), nil
}

func (c etcdHTTPClient) Close(ctx context.Context) error {
	return c.close(ctx, "lease/revoke", object{"ID": c.lease})
}
