//go:build system

package chaos

import (
	"flag"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/ops/test/cluster"
)

var (
	duration = flag.Duration("duration", 40*time.Second, "length of the fault injection phase")
	tail     = flag.Duration("tail", 30*time.Second, "how long the load continues after all faults are healed")
	seedFlag = flag.Uint64("seed", 1, "seed of the fault schedule; 0: random")
	nodes    = flag.Int("nodes", 5, "number of nodes; the cluster shrinks only if there are more than three")
	tlsFlag  = flag.Bool("tls", false, "use mutual TLS on all connections")
	keep     = flag.String("keep", "", "file for the history of a failed run; empty: a temporary one")
)

// roleEnv makes the test binary run as a helper process instead of running tests.
const roleEnv = "MORTISE_CHAOS_ROLE"

func TestMain(m *testing.M) {
	switch os.Getenv(roleEnv) {
	case "client":
		os.Exit(runClient())
	case "send":
		os.Exit(sendDatagrams(os.Args[1]))
	case "listen":
		os.Exit(listen())
	}
	cluster.Main(m)
}

// role returns a command that runs the test binary on the host, in one of the roles that TestMain lists.
func (h *host) role(role string, args ...string) *exec.Cmd {
	self, err := os.Executable()
	h.net.must(err)
	c := h.ns.Command(self, args...)
	c.Env = append(os.Environ(), roleEnv+"="+role)
	c.Stderr = os.Stderr
	return c
}

const datagramPort = "9000"

// sendDatagrams sends UDP datagrams to a host for half a second.
func sendDatagrams(to string) int {
	c, err := net.Dial("udp", net.JoinHostPort(to, datagramPort))
	if err != nil {
		return 1
	}
	for range 20 {
		_, _ = c.Write([]byte("x")) // errors are expected during a fault
		<-time.After(25 * time.Millisecond)
	}
	return 0
}

// listen prints whether a datagram arrives until half a second after the end of stdin.
func listen() int {
	c, err := net.ListenPacket("udp", ":"+datagramPort)
	if err != nil {
		fmt.Println(err)
		return 1
	}
	fmt.Println("ready")
	_, _ = io.Copy(io.Discard, os.Stdin) // the socket buffers what arrives meanwhile
	_ = c.SetReadDeadline(time.Now().Add(500 * time.Millisecond))
	if _, _, err := c.ReadFrom(make([]byte, 10)); err != nil {
		fmt.Println("timeout")
	} else {
		fmt.Println("received")
	}
	return 0
}
