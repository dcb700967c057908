package main

import (
	"context"
	"errors"
	"fmt"
	"os/exec"
	"path/filepath"
	"strings"

	"github.com/mortise-lock/mortise/ops/internal/loadgen"
	"github.com/mortise-lock/mortise/ops/internal/loopback"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
	"go.uber.org/zap"
)

var etcd = &system{
	name: "etcd", version: versionFrom("etcd", "--version"), start: startEtcd, dial: dialEtcd, leads: etcdLeads,
}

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

func etcdLeads(ctx context.Context, endpoint string) (bool, error) {
	ctx, cancel := context.WithTimeout(ctx, leaderTimeout)
	defer cancel()
	client, err := clientv3.New(clientv3.Config{Context: ctx, Endpoints: []string{endpoint}, Logger: zap.NewNop()})
	if err != nil {
		return false, err
	}
	defer client.Close()
	status, err := client.Status(ctx, endpoint)
	return err == nil && status.Leader == status.Header.MemberId, err
}

// etcdClient replaces an expired session, as Mortise's SDK does.
type etcdClient struct {
	client *clientv3.Client
	ttl    int64 // in seconds

	mu      chan struct{} // a mutex whose waiters respect their deadlines
	session *concurrency.Session
}

func dialEtcd(ctx context.Context, cfg loadgen.Config, index int) (loadgen.Client, error) {
	// Like the clients of the other systems, each one connects to a single member.
	endpoint := cfg.Endpoints[index%len(cfg.Endpoints)]
	client, err := clientv3.New(clientv3.Config{Context: ctx, Endpoints: []string{endpoint}, Logger: zap.NewNop()})
	if err != nil {
		return nil, err
	}
	// The first Lock creates the session, because thousands of clients would take minutes to do so in turn.
	return &etcdClient{client: client, ttl: int64(cfg.TTL.Seconds()), mu: make(chan struct{}, 1)}, nil
}

func (c *etcdClient) liveSession(ctx context.Context) (*concurrency.Session, error) {
	select {
	case c.mu <- struct{}{}:
		defer func() { <-c.mu }()
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	if c.session == nil || c.session.Ctx().Err() != nil {
		lease, err := c.client.Grant(ctx, c.ttl) // NewSession would ignore the deadline
		if err != nil {
			return nil, err
		}
		session, err := concurrency.NewSession(c.client, concurrency.WithLease(lease.ID))
		if err != nil {
			return nil, err
		}
		c.session = session
	}
	return c.session, nil
}

func (c *etcdClient) Lock(ctx context.Context, name string) (loadgen.Grant, error) {
	session, err := c.liveSession(ctx)
	if err != nil {
		return nil, err
	}
	mutex := concurrency.NewMutex(session, name)
	if err := mutex.Lock(ctx); err != nil {
		return nil, err
	}
	return etcdGrant{mutex, session}, nil
}

// Close must not be called concurrently with Lock.
func (c *etcdClient) Close(ctx context.Context) error {
	if c.session == nil {
		return c.client.Close()
	}
	c.session.Orphan()
	_, err := c.client.Revoke(ctx, c.session.Lease())
	return errors.Join(err, c.client.Close())
}

type etcdGrant struct {
	mutex   *concurrency.Mutex
	session *concurrency.Session
}

func (g etcdGrant) Release(ctx context.Context) error { return g.mutex.Unlock(ctx) }

func (g etcdGrant) Err() error {
	if g.session.Ctx().Err() != nil {
		return errors.New("the session's lease has expired")
	}
	return nil
}
