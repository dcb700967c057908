//go:build system

package startup

import (
	"crypto/tls"
	"io"
	"net"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/ops/test/cluster"
	"github.com/mortise-lock/mortise/ops/test/e2e"
)

// starved matches the warnings that a busy test machine causes.
var starved = regexp.MustCompile(
	`process pause detected|it is slow|slow worker step|disk stall`)

func requireQuietLogs(t *testing.T, c *cluster.Cluster) {
	t.Helper()
	for _, s := range c.Servers {
		log := e2e.LogOf(t, s)
		if !regexp.MustCompile(`msg="starting mortise" version=\S`).MatchString(log) {
			t.Errorf("%s did not log its version", s.Name)
		}
		for line := range strings.Lines(log) {
			if regexp.MustCompile(`level=(WARN|ERROR)`).MatchString(line) && !starved.MatchString(line) {
				t.Errorf("%s: %s", s.Name, line)
			}
		}
	}
}

// knock sends what port scanners, health checks and curl send to an address.
func knock(address string) {
	for _, payload := range []string{
		"", "\n", "\r\n\r\n", "GET / HTTP/1.1\r\nHost: x\r\n\r\n", "SSH-2.0-x\r\n", strings.Repeat("\x00", 64),
		strings.Repeat("\x01", 64), "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + strings.Repeat("\xff", 32),
	} {
		for _, dial := range []func() (net.Conn, error){
			func() (net.Conn, error) { return net.Dial("udp", address) },
			func() (net.Conn, error) { return net.Dial("tcp", address) },
			func() (net.Conn, error) {
				return tls.DialWithDialer(&net.Dialer{Timeout: time.Second}, "tcp", address,
					&tls.Config{InsecureSkipVerify: true, NextProtos: []string{"h2", "http/1.1"}})
			},
		} {
			if c, err := dial(); err == nil {
				c.SetDeadline(time.Now().Add(20 * time.Millisecond))
				c.Write([]byte(payload))
				io.Copy(io.Discard, c)
				c.Close()
			}
		}
	}
}

// TestRoutineOperationLogsNoWarning covers a first start, port scans, a rolling restart, a shutdown of all servers at
// once, and their start and shutdown one after the other.
func TestRoutineOperationLogsNoWarning(t *testing.T) {
	for name, start := range map[string]func(*testing.T) *cluster.Cluster{
		"one node": func(t *testing.T) *cluster.Cluster { return cluster.Start(t, 1) },
		"three nodes with TLS": func(t *testing.T) *cluster.Cluster {
			return cluster.StartSecure(t, cluster.NodeSpecs(3)...)
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			c := start(t)
			n1 := c.Servers[0]
			c.StartGateway("edge", cluster.FreeAddr(t))
			for _, address := range []string{n1.Gossip.Listen, n1.Listen, n1.GRPC, n1.HTTP} {
				knock(address)
			}
			stop := func(servers ...*cluster.Server) {
				c.Signal(syscall.SIGTERM, servers...)
				c.WaitExited(servers...)
			}
			for _, s := range c.Servers {
				stop(s)
				c.Restart(s)
			}
			stop(c.Servers...)
			for _, s := range c.Servers {
				c.Launch(s)
				time.Sleep(500 * time.Millisecond)
			}
			c.WaitReady(c.Servers...)
			for _, s := range c.Servers {
				c.Signal(syscall.SIGINT, s) // SIGTERM would wait rather than take the quorum
				c.WaitExited(s)
				time.Sleep(2 * time.Second) // the last leaders notice that they have no quorum
			}
			requireQuietLogs(t, c)
		})
	}
}

// TestForeignNodeWithSameName points a node at another cluster that has the same key, and a node of its name.
func TestForeignNodeWithSameName(t *testing.T) {
	t.Parallel()
	c, other := cluster.Start(t, 1), cluster.Start(t, 1)
	own, foreign := c.Servers[0], other.Servers[0]
	other.Kill(foreign)
	e2e.CheckStartFails(t, "a node of another cluster",
		e2e.Edit(t, foreign.ConfigFile, "join: ["+foreign.Gossip.Join[0]+"]", "join: ["+own.Gossip.Listen+"]"),
		`another cluster.*correct gossip.join`)
	own.Proc.WaitLog(t, "node of another cluster", time.Minute)
	if log := e2e.LogOf(t, own); strings.Contains(log, "name;") {
		t.Errorf("the log must blame gossip.join, and not the name:\n%s", log)
	}
	out, _, _ := cluster.CLI(t, nil, "cluster", "diagnose", "--endpoints", own.GRPC)
	e2e.RequireMatch(t, out, "Node n1 at "+foreign.Gossip.Listen+" belongs to another cluster")
}
