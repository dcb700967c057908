//go:build system

package conformance

import (
	"bytes"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"
)

// condition is the state of a client's link to one gateway. The zero value is a working link.
type condition struct {
	down         bool          // connections are closed
	frozen       bool          // connections open, but their data waits, as at a stopped process
	mute         bool          // responses are discarded; the connection is closed when that ends
	delay        time.Duration // added to each round trip
	connectDelay time.Duration // added to each new connection
	stallAt      string        // the first connection to send this text stays open, but passes no more data
}

// proxy relays the TCP connections of one client to gateways. It does not parse them, so it serves HTTP, gRPC and TLS.
//
// SDKs order their endpoints at random. The proxy therefore assigns gateways to its listeners in the order of their
// first use, which makes the first gateway the one that the client prefers.
type proxy struct {
	endpoints []string
	dials     atomic.Int64 // the connections that it has accepted

	mu         sync.Mutex
	changed    sync.Cond // of conditions
	unassigned []string  // gateways
	conditions map[string]condition
	gatewayOf  map[net.Conn]string // by open connection of the client
	muted      map[net.Conn]bool   // those that have lost a response
	stalled    net.Conn            // the one that has sent stallAt
}

// startProxy starts a proxy with one endpoint per gateway.
func startProxy(t *testing.T, gateways []string) *proxy {
	p := newProxy(t, gateways)
	for range gateways {
		p.listen(t, "127.0.0.1:0")
	}
	return p
}

// startBalancer starts a proxy with one endpoint, which passes its connections to the gateways in turn. It skips those
// that are down, but does not notice a frozen one.
func startBalancer(t *testing.T, gateways []string) *proxy {
	p, turn := newProxy(t, gateways), 0
	p.accept(t, "127.0.0.1:0", func() string {
		p.mu.Lock()
		defer p.mu.Unlock()
		up := slices.DeleteFunc(slices.Clone(gateways), func(g string) bool { return p.conditions[g].down })
		if len(up) == 0 {
			return gateways[0]
		}
		turn++
		return up[turn%len(up)]
	})
	return p
}

func newProxy(t *testing.T, gateways []string) *proxy {
	p := &proxy{
		unassigned: gateways, conditions: map[string]condition{}, gatewayOf: map[net.Conn]string{},
		muted: map[net.Conn]bool{},
	}
	p.changed.L = &p.mu
	t.Cleanup(func() { p.set(condition{down: true}, gateways...) })
	return p
}

// listen adds an endpoint, and returns its address.
func (p *proxy) listen(t *testing.T, addr string) string {
	return p.accept(t, addr, sync.OnceValue(p.assign))
}

// accept is like listen, with a function that chooses the gateway of each connection.
func (p *proxy) accept(t *testing.T, addr string, gateway func() string) string {
	l, err := net.Listen("tcp", addr)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { l.Close() })
	p.endpoints = append(p.endpoints, l.Addr().String())
	go func() {
		for client, err := l.Accept(); err == nil; client, err = l.Accept() {
			p.dials.Add(1)
			go p.relay(client, gateway())
		}
	}()
	return l.Addr().String()
}

func (p *proxy) assign() (gateway string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	gateway, p.unassigned = p.unassigned[0], p.unassigned[1:]
	return gateway
}

// set changes the links to some gateways.
func (p *proxy) set(c condition, gateways ...string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, g := range gateways {
		p.conditions[g] = c
	}
	for client, g := range p.gatewayOf {
		if c := p.conditions[g]; c.down || p.muted[client] && !c.mute {
			client.Close()
		}
	}
	p.changed.Broadcast()
}

// cut closes all open connections, and returns their number.
func (p *proxy) cut() int {
	p.mu.Lock()
	defer p.mu.Unlock()
	for client := range p.gatewayOf {
		client.Close()
	}
	return len(p.gatewayOf)
}

func (p *proxy) hasStalled() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.stalled != nil
}

func (p *proxy) relay(client net.Conn, gateway string) {
	defer client.Close()
	p.mu.Lock()
	p.gatewayOf[client] = gateway
	// A stopped process never closes a new connection, whereas the running gateway would after its header timeout.
	c := p.awaitUnfrozen(gateway)
	p.mu.Unlock()
	defer func() {
		p.mu.Lock()
		defer p.mu.Unlock()
		delete(p.gatewayOf, client)
		delete(p.muted, client)
	}()
	if c.down {
		return
	}
	time.Sleep(c.connectDelay)
	if server, err := net.Dial("tcp", gateway); err == nil {
		go p.copy(server, client, gateway, false)
		p.copy(client, server, gateway, true)
	}
}

// awaitUnfrozen returns the condition of a link once the link is not frozen. The caller holds mu.
func (p *proxy) awaitUnfrozen(gateway string) condition {
	for p.conditions[gateway].frozen {
		p.changed.Wait()
	}
	return p.conditions[gateway]
}

// copy forwards one direction of a connection, and then closes both ends. A frozen link delays the close only if data
// is waiting before the close.
func (p *proxy) copy(to, from net.Conn, gateway string, responses bool) {
	type chunk struct {
		data []byte
		read time.Time
	}
	chunks := make(chan chunk, 1024)
	go func() {
		defer close(chunks)
		for buf := make([]byte, 16<<10); ; {
			n, err := from.Read(buf)
			if err != nil {
				return
			}
			chunks <- chunk{append([]byte(nil), buf[:n]...), time.Now()}
		}
	}()
	defer to.Close()
	defer from.Close()
	for next := range chunks {
		p.mu.Lock()
		c := p.awaitUnfrozen(gateway)
		// A plaintext upgrade passes, so that the hedges of a muted client still renew its lease at the service.
		if responses && c.mute && !bytes.HasPrefix(next.data, []byte("HTTP/1.1 101 ")) {
			p.muted[to] = true
		}
		if !responses && p.stalled == nil && c.stallAt != "" && bytes.Contains(next.data, []byte(c.stallAt)) {
			p.stalled = from
		}
		pass := !p.muted[to] && !c.down && p.stalled != from && p.stalled != to
		p.mu.Unlock()
		time.Sleep(time.Until(next.read.Add(c.delay / 2)))
		if pass {
			to.Write(next.data)
		}
	}
}
