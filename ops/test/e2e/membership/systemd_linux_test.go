//go:build system

package membership

import (
	"net"
	"path/filepath"
	"regexp"
	"syscall"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/ops/test/cluster"
	"github.com/mortise-lock/mortise/ops/test/e2e"
)

// TestStopHostByHost receives the status lines for systemd. The second node to stop must say why it waits and how to
// stop the cluster, and that advice must work.
func TestStopHostByHost(t *testing.T) {
	path := filepath.Join(t.TempDir(), "notify")
	socket := e2e.Must(net.ListenPacket("unixgram", path))(t)
	defer socket.Close()
	t.Setenv("NOTIFY_SOCKET", path)
	want, found := regexp.MustCompile(`^STATUS=.*quorum while n1 is down.*systemctl stop --no-block`), make(chan string)
	go func() {
		for buf := make([]byte, 4096); ; {
			n, _, err := socket.ReadFrom(buf)
			if err != nil {
				return
			}
			if want.Match(buf[:n]) {
				select {
				case found <- string(buf[:n]):
				case <-t.Context().Done():
				}
			}
		}
	}()

	c := cluster.Start(t, 3)
	c.Signal(syscall.SIGTERM, c.Servers[0])
	requireCleanExit(t, time.Minute, c.Servers[0])
	c.Signal(syscall.SIGTERM, c.Servers[1])
	select {
	case status := <-found:
		t.Log(status)
	case <-time.After(30 * time.Second):
		t.Fatalf("no status matches %s", want)
	}
	c.Signal(syscall.SIGTERM, c.Servers[2])
	requireCleanExit(t, time.Minute, c.Servers...)
}
