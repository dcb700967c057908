package conformance

import (
	"bytes"
	"net"
	"sync"
	"testing"
)

// proxy relays the TCP connections of one client to gateways, and can drop responses. It does not parse them, so it
// serves both HTTP and gRPC.
//
// SDKs order their endpoints at random. The proxy therefore assigns gateways to its listeners in the order of their
// first use, which makes the first gateway the one that the client prefers.
type proxy struct {
	endpoints []string

	mu         sync.Mutex
	unassigned []string       // gateways
	sent       map[string]int // request bytes by gateway
	marker     []byte         // a request that contains it mutes its connection
	muted      map[net.Conn]bool
	blocked    string // a gateway that receives no more requests
}

func startProxy(t *testing.T, gateways []string) *proxy {
	p := &proxy{unassigned: gateways, sent: map[string]int{}, muted: map[net.Conn]bool{}}
	for range gateways {
		l, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { l.Close() })
		p.endpoints = append(p.endpoints, l.Addr().String())
		go func() {
			gateway := sync.OnceValue(p.assign)
			for client, err := l.Accept(); err == nil; client, err = l.Accept() {
				go p.relay(client, gateway())
			}
		}()
	}
	return p
}

func (p *proxy) assign() (gateway string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	gateway, p.unassigned = p.unassigned[0], p.unassigned[1:]
	return gateway
}

func (p *proxy) relay(client net.Conn, gateway string) {
	server, err := net.Dial("tcp", gateway)
	if err != nil {
		client.Close()
		return
	}
	go p.copy(client, server, func([]byte) bool { return !p.muted[client] })
	p.copy(server, client, func(request []byte) bool {
		p.sent[gateway] += len(request)
		if p.marker != nil && bytes.Contains(request, p.marker) {
			p.muted[client] = true
		}
		return gateway != p.blocked
	})
}

// copy forwards the chunks for which pass, called with p.mu held, returns true. It then closes both connections.
func (p *proxy) copy(to, from net.Conn, pass func([]byte) bool) {
	defer to.Close()
	defer from.Close()
	for buf := make([]byte, 64<<10); ; {
		n, err := from.Read(buf)
		if err != nil {
			return
		}
		p.mu.Lock()
		ok := pass(buf[:n])
		p.mu.Unlock()
		if ok {
			to.Write(buf[:n])
		}
	}
}

// dropResponses discards all further responses on each connection that carries a request for the lock.
func (p *proxy) dropResponses(lock string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.marker = []byte(lock)
}

// block discards all further requests to a gateway.
func (p *proxy) block(gateway string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.blocked = gateway
}

// restore ends dropResponses, and closes the affected connections.
func (p *proxy) restore() {
	p.mu.Lock()
	defer p.mu.Unlock()
	for c := range p.muted {
		c.Close()
	}
	p.marker = nil
}

// busiest returns the gateway that has received the most bytes.
func (p *proxy) busiest() (gateway string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for g, n := range p.sent {
		if n > p.sent[gateway] {
			gateway = g
		}
	}
	return gateway
}
