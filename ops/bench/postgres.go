package main

import (
	"context"
	"fmt"
	"hash/fnv"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"

	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/mortise-lock/mortise/ops/internal/loadgen"
	"github.com/mortise-lock/mortise/ops/internal/loopback"
)

var postgres = &system{
	name: "PostgreSQL", start: startPostgres, dial: dialPostgres,
	version: versionFrom(postgresProgram("postgres"), "--version"),
}

// postgresProgram prefers Debian's directory for the server's programs, which is not in PATH.
func postgresProgram(name string) string {
	if found, _ := filepath.Glob("/usr/lib/postgresql/*/bin/" + name); len(found) > 0 {
		return found[len(found)-1]
	}
	return name
}

func startPostgres(ctx context.Context, c *cluster, _ options) (err error) {
	c.endpoints, err = loopback.Addrs(1)
	if err != nil {
		return err
	}
	attributes := childAttributes(syscall.SIGQUIT) // unlike SIGKILL, it ends the backends and frees shared memory
	if os.Geteuid() == 0 {
		const unprivileged = 65534 // PostgreSQL refuses to run as root
		attributes.Credential = &syscall.Credential{Uid: unprivileged, Gid: unprivileged}
		if err := os.Chown(c.dir, unprivileged, unprivileged); err != nil {
			return err
		}
	}
	initdb := exec.CommandContext(ctx, postgresProgram("initdb"),
		"-D", "data", "-U", "bench", "-A", "trust", "--no-sync", "--no-locale")
	initdb.Dir, initdb.SysProcAttr = c.dir, attributes
	if _, err := output(initdb); err != nil {
		return err
	}
	cmd := exec.Command(postgresProgram("postgres"), "-D", "data", "-h", "127.0.0.1", "-p", port(c.endpoints[0]),
		"-k", "", "-c", "max_connections=300")
	cmd.Dir, cmd.SysProcAttr = c.dir, attributes
	return c.launch(cmd)
}

type postgresClient struct{ pool *pgxpool.Pool }

func dialPostgres(ctx context.Context, cfg loadgen.Config, _ int) (loadgen.Client, error) {
	pool, err := pgxpool.New(ctx,
		fmt.Sprintf("postgres://bench@%s/postgres?sslmode=disable&pool_max_conns=%d", cfg.Endpoints[0], poolSize))
	return postgresClient{pool}, err
}

// Lock keeps a connection until the release, because an advisory lock belongs to its connection.
func (c postgresClient) Lock(ctx context.Context, name string) (loadgen.Grant, error) {
	hash := fnv.New64a()
	hash.Write([]byte(name))
	key := int64(hash.Sum64())
	conn, err := c.pool.Acquire(ctx)
	if err != nil {
		return nil, err
	}
	if _, err := conn.Exec(ctx, "SELECT pg_advisory_lock($1)", key); err != nil {
		conn.Release()
		return nil, err
	}
	return releaseFunc(func(ctx context.Context) error {
		defer conn.Release()
		// An unlock that was never sent would return a connection to the pool with its lock held.
		_, err := conn.Exec(context.WithoutCancel(ctx), "SELECT pg_advisory_unlock($1)", key)
		return err
	}), nil
}

func (c postgresClient) Close(context.Context) error {
	c.pool.Close()
	return nil
}
