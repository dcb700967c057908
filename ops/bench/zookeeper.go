package main

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"log"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"time"

	"github.com/go-zookeeper/zk"
	"github.com/mortise-lock/mortise/ops/internal/loadgen"
	"github.com/mortise-lock/mortise/ops/internal/loopback"
)

var (
	// zooKeeperJar is a class path. The manifest of Debian's jar names its dependencies.
	zooKeeperJar = cmp.Or(os.Getenv("ZOOKEEPER_JAR"), "/usr/share/java/zookeeper.jar")
	zooKeeper    = &system{
		name: "ZooKeeper", start: startZooKeeper, dial: dialZooKeeper, leads: zooKeeperLeads,
		version: versionFrom("java", "-cp", zooKeeperJar, "org.apache.zookeeper.Version"),
	}
)

func startZooKeeper(_ context.Context, c *cluster, _ options) error {
	addrs, err := loopback.Addrs(3 * members)
	if err != nil {
		return err
	}
	c.endpoints = addrs[:members]
	// The timeouts are those of zoo_sample.cfg, and the heap size is that of zkServer.sh.
	config := "tickTime=2000\ninitLimit=10\nsyncLimit=5\nadmin.enableServer=false\n"
	for i, client := range c.endpoints {
		config += fmt.Sprintf("server.%d=%s:%s;%s\n", i+1, addrs[members+i], port(addrs[2*members+i]), client)
	}
	for i := range members {
		dir := filepath.Join(c.dir, fmt.Sprint(i+1))
		file := filepath.Join(dir, "zoo.cfg")
		if err := cmp.Or(
			os.Mkdir(dir, 0o700),
			os.WriteFile(filepath.Join(dir, "myid"), fmt.Append(nil, i+1), 0o600),
			os.WriteFile(file, []byte(config+"dataDir="+dir+"\n"), 0o600),
		); err != nil {
			return err
		}
		if err := c.launch(exec.Command("java", "-Xmx1000m", "-cp", zooKeeperJar,
			"org.apache.zookeeper.server.quorum.QuorumPeerMain", file)); err != nil {
			return err
		}
	}
	return nil
}

func port(address string) string {
	_, port, _ := net.SplitHostPort(address)
	return port
}

// zooKeeperLeads sends srvr, the only four-letter command that a server accepts by default.
func zooKeeperLeads(_ context.Context, endpoint string) (bool, error) {
	conn, err := net.DialTimeout("tcp", endpoint, leaderTimeout)
	if err != nil {
		return false, err
	}
	defer conn.Close()
	deadlineErr := conn.SetDeadline(time.Now().Add(leaderTimeout))
	_, writeErr := io.WriteString(conn, "srvr")
	reply, readErr := io.ReadAll(conn)
	return strings.Contains(string(reply), "Mode: leader"), cmp.Or(deadlineErr, writeErr, readErr)
}

// zooKeeperClient ignores contexts, which the library does not support. Its calls fail when the connection does.
type zooKeeperClient struct{ conn *zk.Conn }

func dialZooKeeper(_ context.Context, cfg loadgen.Config, index int) (loadgen.Client, error) {
	endpoint := cfg.Endpoints[index%len(cfg.Endpoints)]
	conn, _, err := zk.Connect([]string{endpoint}, cfg.TTL, zk.WithLogger(log.New(io.Discard, "", 0)))
	return zooKeeperClient{conn}, err
}

func (c zooKeeperClient) Lock(_ context.Context, name string) (loadgen.Grant, error) {
	// With slashes, the name would need a node for each of its components.
	lock := zk.NewLock(c.conn, "/"+strings.ReplaceAll(name, "/", "-"), zk.WorldACL(zk.PermAll))
	if err := lock.Lock(); err != nil {
		return nil, err
	}
	return releaseFunc(func(context.Context) error { return lock.Unlock() }), nil
}

func (c zooKeeperClient) Close(context.Context) error {
	c.conn.Close()
	return nil
}
