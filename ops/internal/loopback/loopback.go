// Package loopback finds ports for servers on 127.0.0.1.
package loopback

import (
	"fmt"
	"math/rand/v2"
	"net"
	"sync"
)

// A restarted server must find its port free. Ports therefore come from below the ephemeral range, and each
// process reserves whole blocks by listening on a block's first port, its guard, until it exits.
const (
	firstPort, lastPort = 10_240, 32_000
	blockSize           = 64
	blocks              = (lastPort - firstPort) / blockSize

	// maxBlocks limits the blocks per process. After that, the process reuses its own ports.
	maxBlocks = 32
)

var reserved struct {
	sync.Mutex
	guards []net.Listener // one per reserved block
	ports  []int          // in allocation order
	next   int            // index into ports
}

// Addrs returns n distinct host:port addresses that are currently free for TCP and UDP. This package gives
// them to no other process while this one runs. It is safe for concurrent use.
func Addrs(n int) ([]string, error) {
	reserved.Lock()
	defer reserved.Unlock()
	var addrs []string
	for tried := 0; len(addrs) < n; tried++ {
		if reserved.next == len(reserved.ports) && !reserveBlock() {
			reserved.next = 0
		}
		if tried >= maxBlocks*(blockSize-1) || len(reserved.ports) == 0 {
			return nil, fmt.Errorf("found %d free ports on 127.0.0.1 from %d to %d, need %d",
				len(addrs), firstPort, lastPort-1, n)
		}
		if address := addressOf(reserved.ports[reserved.next]); Check(address, true) == nil {
			addrs = append(addrs, address)
		}
		reserved.next++
	}
	return addrs, nil
}

// reserveBlock reserves another block of ports and reports whether it succeeded.
func reserveBlock() bool {
	if len(reserved.guards) == maxBlocks {
		return false
	}
	begin := rand.IntN(blocks)
	for i := range blocks {
		first := firstPort + (begin+i)%blocks*blockSize
		guard, err := net.Listen("tcp", addressOf(first))
		if err != nil {
			continue
		}
		reserved.guards = append(reserved.guards, guard)
		for port := first + 1; port < first+blockSize; port++ {
			reserved.ports = append(reserved.ports, port)
		}
		return true
	}
	return false
}

func addressOf(port int) string { return fmt.Sprintf("127.0.0.1:%d", port) }

// Check returns an error unless address can be bound for TCP and, if udp is set, for UDP too.
func Check(address string, udp bool) error {
	l, err := net.Listen("tcp", address)
	if err != nil {
		return err
	}
	defer l.Close()
	if !udp {
		return nil
	}
	u, err := net.ListenPacket("udp", address)
	if err != nil {
		return err
	}
	return u.Close()
}
