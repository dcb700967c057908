// Package loopback finds ports for servers on 127.0.0.1.
package loopback

import (
	"fmt"
	"math/rand/v2"
	"net"
	"sync"
)

// Ports given out lie below the range from which systems take the local ports
// of outgoing connections: a server that is down for a moment must find its
// port free when it comes back. For the same reason no two programs may be
// given the same port: each takes whole blocks for itself, by listening on a
// block's first port, which is its guard, until it ends.
const (
	firstPort, lastPort = 10_240, 32_000
	blockSize           = 64
	blocks              = (lastPort - firstPort) / blockSize

	// A program that was given this many blocks goes round again in them: others
	// need ports, too.
	mostBlocks = 32
)

var mine struct {
	sync.Mutex
	guards []net.Listener // of the blocks that this program has
	ports  []int          // of these blocks, in the order in which they are given out
	next   int            // in ports
}

// Addrs returns n different addresses, host:port, that were free for TCP and
// UDP just now, and that no other program is given by this package while this
// one runs. It may be called concurrently.
func Addrs(n int) ([]string, error) {
	mine.Lock()
	defer mine.Unlock()
	var addrs []string
	for tried := 0; len(addrs) < n; tried++ {
		if mine.next == len(mine.ports) && !takeBlock() {
			mine.next = 0
		}
		if tried >= mostBlocks*(blockSize-1) || len(mine.ports) == 0 {
			return nil, fmt.Errorf("found %d free ports on 127.0.0.1 from %d to %d, and %d are needed", len(addrs), firstPort, lastPort-1, n)
		}
		if address := at(mine.ports[mine.next]); free(address) {
			addrs = append(addrs, address)
		}
		mine.next++
	}
	return addrs, nil
}

// takeBlock adds the ports of a block that no program has to mine, and says
// whether there was one.
func takeBlock() bool {
	if len(mine.guards) == mostBlocks {
		return false
	}
	begin := rand.IntN(blocks)
	for i := range blocks {
		first := firstPort + (begin+i)%blocks*blockSize
		guard, err := net.Listen("tcp", at(first))
		if err != nil {
			continue
		}
		mine.guards = append(mine.guards, guard)
		for port := first + 1; port < first+blockSize; port++ {
			mine.ports = append(mine.ports, port)
		}
		return true
	}
	return false
}

func at(port int) string { return fmt.Sprintf("127.0.0.1:%d", port) }

func free(address string) bool {
	l, err := net.Listen("tcp", address)
	if err != nil {
		return false
	}
	l.Close()
	u, err := net.ListenPacket("udp", address)
	if err != nil {
		return false
	}
	u.Close()
	return true
}
