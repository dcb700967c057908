package server

import (
	"fmt"
	"syscall"
)

// connLimits are the connection limits per listener. They are separate so that a full listener cannot block
// health checks on another one.
type connLimits struct {
	grpc, http int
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
)

// readConnLimits divides the process's file descriptors, after a reserve for storage, peers and gossip.
func readConnLimits(memoryLimit int64) (connLimits, error) {
	var r syscall.Rlimit // the Go runtime has already raised the soft limit to the hard limit
	if err := syscall.Getrlimit(syscall.RLIMIT_NOFILE, &r); err != nil {
		return connLimits{}, fmt.Errorf("read the file descriptor limit: %w", err)
	}
	total := int(min(r.Cur, 1<<30))
	reserve := min(total/2, maxReservedDescriptors)
	unit := max((total-reserve)/32, 1)
	byMemory := int(min(memoryLimit/memoryPerConn, 1<<30))
	return connLimits{
		grpc: min(20*unit, byMemory), http: min(10*unit, byMemory), admin: min(unit, maxAdminConns),
		unverified: max(reserve/8, 1),
	}, nil
}
