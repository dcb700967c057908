//go:build system

package failures

import (
	"fmt"
	"os"
	"slices"
	"strconv"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/mortise-lock/mortise/ops/test/cluster"
	"github.com/mortise-lock/mortise/ops/test/e2e"
	"github.com/mortise-lock/mortise/ops/test/machine"
	mortise "github.com/mortise-lock/mortise/sdk"
)

// forgetConnections acts as a firewall that has lost its state. The open TCP connections to the given addresses drop
// all packets from now on, while new ones work. It returns the number of sockets that it has changed.
func forgetConnections(t *testing.T, pids []int, addresses []string) (sockets int) {
	t.Helper()
	listens := func(a unix.Sockaddr) bool {
		in, ok := a.(*unix.SockaddrInet4)
		return ok && slices.Contains(addresses,
			fmt.Sprintf("%d.%d.%d.%d:%d", in.Addr[0], in.Addr[1], in.Addr[2], in.Addr[3], in.Port))
	}
	dropAll := &unix.SockFprog{Len: 1, Filter: &unix.SockFilter{Code: unix.BPF_RET | unix.BPF_K}}
	for _, pid := range pids {
		process := e2e.Must(unix.PidfdOpen(pid, 0))(t)
		defer unix.Close(process)
		for _, entry := range e2e.Must(os.ReadDir(fmt.Sprintf("/proc/%d/fd", pid)))(t) {
			fd, err := unix.PidfdGetfd(process, e2e.Must(strconv.Atoi(entry.Name()))(t), 0)
			if err != nil {
				continue // closed meanwhile
			}
			local, _ := unix.Getsockname(fd)
			if remote, err := unix.Getpeername(fd); err == nil && (listens(local) || listens(remote)) {
				if err := unix.SetsockoptSockFprog(fd, unix.SOL_SOCKET, unix.SO_ATTACH_FILTER, dropAll); err != nil {
					t.Fatal(err)
				}
				sockets++
			}
			_ = unix.Close(fd)
		}
	}
	return sockets
}

// TestFirewallForgetsConnections silently breaks all connections at once. Holders with default settings keep their
// locks only if the servers replace all their connections together: an election uses several in turn.
func TestFirewallForgetsConnections(t *testing.T) {
	t.Run("between servers", func(t *testing.T) {
		c := cluster.Start(t, 3)
		testFirewallForgetsConnections(t, c, c.Endpoints(), false)
	})
	t.Run("of clients too", func(t *testing.T) {
		c := cluster.Start(t, 3)
		testFirewallForgetsConnections(t, c, c.Endpoints(), true)
	})
	t.Run("of a standalone gateway and its clients", func(t *testing.T) {
		c := cluster.Start(t, 3)
		testFirewallForgetsConnections(t, c, []string{c.StartGateway("g1", cluster.FreeAddr(t)).GRPC}, true)
	})
}

func testFirewallForgetsConnections(t *testing.T, c *cluster.Cluster, endpoints []string, clientsToo bool) {
	const clients, holdsPerShard = 30, 2
	var held []*mortise.Grant
	for i := range clients {
		client := e2e.OpenWith(t, mortise.Config{Endpoints: endpoints})
		for j := range holdsPerShard {
			for _, name := range c.NamePerShard(fmt.Sprint(i, "/", j, "/")) {
				held = append(held, e2e.Lock(t, client, name, 20*time.Second))
			}
		}
		time.Sleep(110 * time.Millisecond) // the fault meets every phase of a renewal
	}
	time.Sleep(5 * time.Second) // the shards become quiescent

	pids, addresses := []int{os.Getpid()}, []string(nil)
	for _, s := range c.Servers {
		pids, addresses = append(pids, s.PID()), append(addresses, s.Listen)
		if clientsToo {
			addresses = append(addresses, s.GRPC)
		}
	}
	// Each node has at least three connections to each other one, and each has two ends.
	if n := forgetConnections(t, pids, addresses); n < 3*2*3*2 {
		t.Fatalf("found only %d sockets", n)
	}
	time.Sleep(15 * time.Second)
	lost := slices.DeleteFunc(slices.Clone(held), func(g *mortise.Grant) bool { return g.Err() == nil })
	e2e.Figure(t, "%d of %d holds lost", len(lost), len(held))
	if len(lost) > 0 {
		machine.LostLeasef(t, "%d of %d holds were lost; the first: %v", len(lost), len(held), lost[0].Err())
		return
	}
	e2e.ReleaseAll(t, held)
}
