//go:build system

package startup

import (
	"fmt"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/ops/internal/config"
	"github.com/mortise-lock/mortise/ops/test/cluster"
	"github.com/mortise-lock/mortise/ops/test/e2e"
)

// singleNode is a one-node cluster whose environment a test can change before starting it.
type singleNode struct {
	config.Config
	*cluster.Process
	t    *testing.T
	c    *cluster.Cluster
	file string
}

func newSingleNode(t *testing.T) *singleNode {
	e2e.ParallelUnlessLong(t)
	c := cluster.New(t)
	s := c.AddNodes(cluster.NodeSpec{Name: "n1", ExtraConfig: "metrics_listen: " + cluster.FreeAddr(t) + "\n"})[0]
	return &singleNode{Config: s.Config, t: t, c: c, file: s.ConfigFile}
}

// start runs the given shell command, then starts the server with the extra settings and initializes the
// cluster.
func (n *singleNode) start(setup string, settings ...string) {
	n.t.Helper()
	cmd := exec.Command("sh", "-ec", setup+"\n"+`exec "$@"`, "sh", cluster.Binary, "server", "run", "--config", n.file)
	for _, s := range settings {
		cmd.Args = append(cmd.Args, "--set", s)
	}
	n.Process = cluster.StartProcess(n.t, "n1", cmd)
	cluster.Eventually(n.t, 30*time.Second, "the server to listen", func() error {
		_, err := httpStatus(http.MethodGet, n.MetricsListen+"/livez", "", "")
		return err
	})
	n.c.Init("--shards=1")
}

// httpStatus sends a request on a new connection and returns the status code. If a host is given, the request
// has the Host and Origin headers that a browser would send from a page of that host.
func httpStatus(method, url, host, body string) (int, error) {
	r, err := http.NewRequest(method, "http://"+url, strings.NewReader(body))
	if err != nil {
		return 0, err
	}
	r.Close, r.Host = true, host
	if host != "" && method == http.MethodPost {
		r.Header.Set("Origin", "http://"+host)
	}
	resp, err := (&http.Client{Timeout: 30 * time.Second}).Do(r)
	if err != nil {
		return 0, err
	}
	return resp.StatusCode, resp.Body.Close()
}

func withHost(host, address string) string { return strings.Replace(address, "127.0.0.1", host, 1) }

func TestEnvGossipListensOnNamedHostOnly(t *testing.T) {
	n := newSingleNode(t)
	n.start("", "gossip.listen="+withHost("localhost", n.Gossip.Listen))
	if c, err := net.Dial("tcp", withHost("127.0.0.2", n.Gossip.Listen)); err == nil {
		c.Close()
		t.Error("gossip listens on all interfaces")
	}
}

func TestEnvGossipAdvertisesHostName(t *testing.T) {
	n := newSingleNode(t)
	n.start("", "gossip.advertise="+withHost("localhost", n.Gossip.Listen))
	n.WaitLog(t, "gossip="+n.Gossip.Listen, time.Minute)
}

func TestEnvProxyIsIgnored(t *testing.T) {
	n := newSingleNode(t)
	// Go never uses a proxy for "localhost". The upper-case spelling avoids that exemption.
	n.start("unset NO_PROXY no_proxy; export HTTPS_PROXY=http://127.0.0.1:1",
		"advertise="+withHost("LOCALHOST", n.Listen))
}

func TestEnvBrokenStderr(t *testing.T) {
	// Redirect stderr to a FIFO. Descriptor 3 keeps the FIFO open for reading but never reads.
	const pipe = `mkfifo "$fifo"; exec 3<>"$fifo" 2>"$fifo"; `
	for name, setup := range map[string]string{
		"reader exited":  pipe + "exec 3<&-",
		"reader stalled": pipe + `dd if=/dev/zero of="$fifo" oflag=nonblock 2>/dev/null || true`,
		"disk full":      "exec 2>/dev/full",
		"closed":         "exec 2>&-",
	} {
		t.Run(name, func(t *testing.T) {
			n := newSingleNode(t)
			n.start(fmt.Sprintf("fifo=%q; %s", filepath.Join(t.TempDir(), "fifo"), setup))
			if err := cluster.SignalPID(n.PID, n.file, syscall.SIGTERM); err != nil {
				t.Fatal(err)
			}
			if status := n.Wait(t, time.Minute); status != 0 {
				t.Errorf("exit status %d", status)
			}
		})
	}
}

func TestEnvIdleConnectionsLeaveDescriptors(t *testing.T) {
	n := newSingleNode(t)
	n.start("ulimit -n 256")
	for _, address := range []string{n.Gateway.GRPC, n.Gateway.HTTP, n.MetricsListen} {
		for range 300 {
			c, err := net.Dial("tcp", address)
			if err != nil {
				t.Fatal(err)
			}
			defer c.Close()
		}
	}
	for _, address := range []string{n.Gateway.HTTP, n.MetricsListen} {
		if code, err := httpStatus(http.MethodGet, address+"/livez", "", ""); code != http.StatusOK {
			t.Fatalf("probe at %s: status %d, error %v", address, code, err)
		}
	}
	e2e.Lock(t, e2e.Open(t, "late", time.Minute, n.Gateway.GRPC), "x", time.Minute)
	if fds, err := os.ReadDir(fmt.Sprintf("/proc/%d/fd", n.PID)); err != nil || len(fds) > 192 {
		t.Errorf("%d of 256 descriptors are in use (error %v)", len(fds), err)
	}
}

func TestEnvDNSRebinding(t *testing.T) {
	n := newSingleNode(t)
	n.start("export MORTISE_HTTP_HOSTS=locks.example")
	e2e.Lock(t, e2e.Open(t, "holder", time.Minute, n.Gateway.GRPC), "x", time.Minute)
	for _, c := range []struct{ method, url, body string }{
		{http.MethodGet, n.Gateway.HTTP + "/v1/LockService/List", ""},
		{http.MethodGet, n.MetricsListen + "/metrics", ""},
		{http.MethodPost, n.Gateway.HTTP + "/v1/LockService/ForceRelease", `{"name":"x","reason":"test"}`},
	} {
		if code, err := httpStatus(c.method, c.url, "evil.test", c.body); code != http.StatusForbidden {
			t.Errorf("%s with a foreign host: status %d, error %v", c.url, code, err)
		}
		if code, err := httpStatus(c.method, c.url, "locks.example", c.body); code != http.StatusOK {
			t.Errorf("%s with an allowed host: status %d, error %v", c.url, code, err)
		}
	}
}

func TestEnvLibrariesLogThroughSlog(t *testing.T) {
	n := newSingleNode(t)
	n.start("", "log.level=debug", "log.format=json")
	c, err := net.Dial("tcp", n.Gossip.Listen)
	if err != nil {
		t.Fatal(err)
	}
	c.Close()
	for _, library := range []string{"grpc", "pebble", "memberlist"} {
		n.WaitLog(t, `"from":"`+library+`"`, 30*time.Second)
	}
}
