package server

import (
	"fmt"
	"syscall"

	"github.com/mortise-lock/mortise/gateway/core"
)

// connLimits are the connection limits per listener. They are separate so that a full listener cannot block
// health checks on another one.
type connLimits struct {
	client     int // each of the gRPC and HTTP listeners, because all sessions may use either
	admin      int // each of metrics_listen and pprof_listen
	unverified int // each of the internal and gossip listeners, whose peers are not counted
}

const (
	// maxReservedDescriptors caps the file descriptors withheld from client connections. It is enough for the log
	// store's files and about a dozen connections to each of 300 peers.
	maxReservedDescriptors = 4096
	// memoryPerConn is the part of the memory limit that allows one connection on each client listener. An idle one
	// takes about a quarter of it.
	memoryPerConn = 256 << 10
	// maxAdminConns bounds the wait of a scrape. Scrapes need no credential, and run one at a time.
	maxAdminConns = 32
	// connsPer8Sessions has a connection for each of their 16 streams or sockets, and two for other callers and for the
	// slots that a listener keeps free. Otherwise a failover could close the connections of established sessions.
	connsPer8Sessions = 18
)

// readConnLimits divides the process's file descriptors, after a reserve for storage, peers and gossip.
func readConnLimits() (connLimits, error) {
	var r syscall.Rlimit // the Go runtime has already raised the soft limit to the hard limit
	if err := syscall.Getrlimit(syscall.RLIMIT_NOFILE, &r); err != nil {
		return connLimits{}, fmt.Errorf("read the file descriptor limit: %w", err)
	}
	return divideDescriptors(int(min(r.Cur, 1<<30))), nil
}

func divideDescriptors(total int) connLimits {
	reserve := min(total/2, maxReservedDescriptors)
	unit := max((total-reserve)/32, 1)
	return connLimits{client: 15 * unit, admin: min(unit, maxAdminConns), unverified: max(reserve/8, 1)}
}

// sessions returns the highest limit of sessions for which a client listener has room.
func (c connLimits) sessions() int { return c.client * 8 / connsPer8Sessions }

// fitMemory lowers the limits of the client listeners, but leaves room for the gateway's sessions.
func (c connLimits) fitMemory(memoryLimit int64, l core.Limits) connLimits {
	byMemory := int(min(memoryLimit/memoryPerConn, 1<<30))
	c.client = min(c.client, max(byMemory, (l.Sessions*connsPer8Sessions+7)/8))
	return c
}
