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
}

// maxReservedDescriptors caps the file descriptors withheld from client connections. It is enough for the log
// store's files and about a dozen connections to each of 300 peers.
const maxReservedDescriptors = 4096

// readConnLimits divides the process's file descriptors, after a reserve for storage, peers and gossip.
func readConnLimits() (connLimits, error) {
	var r syscall.Rlimit // the Go runtime has already raised the soft limit to the hard limit
	if err := syscall.Getrlimit(syscall.RLIMIT_NOFILE, &r); err != nil {
		return connLimits{}, fmt.Errorf("read the file descriptor limit: %w", err)
	}
	total := int(min(r.Cur, 1<<30))
	unit := max((total-min(total/2, maxReservedDescriptors))/32, 1)
	return connLimits{grpc: 20 * unit, http: 10 * unit, admin: unit}, nil
}
