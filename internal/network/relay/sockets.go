package relay

import (
	"net"
	"time"

	"github.com/mortise-lock/mortise/internal/network/peertable"
)

// One cause can break all connections to a node silently, as when a firewall loses its state. A connection finds that
// out only some seconds after its next write, and an election writes to several in turn, which takes longer than a
// lease. Only the connection of the probes is always written to, so the others are closed when that one breaks.

// socket is the latest TCP connection of one gRPC client.
type socket struct {
	net.Conn
	opened time.Duration
}

// Track returns the rpc.NodeOptions.OnConnect of a gRPC client for address, whose connection is then closed whenever
// that of the probes breaks. It replaces the earlier client with the same address and purpose.
func (p *Pool) Track(address, purpose string) func(net.Conn) {
	return func(c net.Conn) {
		p.mu.Lock()
		defer p.mu.Unlock()
		if p.sockets[address] == nil {
			p.sockets[address] = map[string]socket{}
		}
		p.sockets[address][purpose] = socket{c, p.now()}
	}
}

// closeSockets closes the connections to a node that were open when its direct probes stopped being answered. Newer
// ones have shown that they work.
func (p *Pool) closeSockets(node uint64) {
	var stale []net.Conn
	p.mu.Lock()
	if e := p.byID[node]; e != nil {
		for purpose, s := range p.sockets[e.Address] {
			if s.opened < e.answered+peertable.ProbeInterval {
				stale = append(stale, s.Conn)
				delete(p.sockets[e.Address], purpose)
			}
		}
	}
	p.mu.Unlock()
	for _, c := range stale {
		_ = c.Close() // gRPC may have closed it already
	}
}
