package relay

import (
	"context"
	"net"
	"sync"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/internal/await"
	"github.com/mortise-lock/mortise/internal/network/peertable"
	"github.com/mortise-lock/mortise/internal/network/rpc"
)

// narrowConn loses everything in one direction, starting with the first large packet.
type narrowConn struct {
	net.Conn
	inbound, blocked bool
}

const maxPacket = 1400

func (c *narrowConn) Write(b []byte) (int, error) {
	if !c.inbound && (c.blocked || len(b) > maxPacket) {
		c.blocked = true
		return len(b), nil
	}
	return c.Conn.Write(b)
}

func (c *narrowConn) Read(b []byte) (int, error) {
	for {
		n, err := c.Conn.Read(b)
		if err != nil || !c.inbound || !c.blocked && n <= maxPacket {
			return n, err
		}
		c.blocked = true
	}
}

func TestLinkThatDropsLargePacketsIsRelayed(t *testing.T) {
	for name, inbound := range map[string]bool{"requests": false, "answers": true} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			options := rpc.NodeOptions{AckTimeout: time.Minute}
			forwarder := NewPool(Config{NodeOptions: options})
			defer forwarder.Close()
			var nodes []Node
			for id := range uint64(2) {
				srv := rpc.NewNodeServer(nil, forwarder.ServerOption())
				forwarder.ServeProbes(srv)
				nodes = append(nodes, Node{Node: peertable.Node{ID: id + 1}, Address: listen(t, srv)})
			}
			forwarder.SetNodes(nodes)

			narrow := nodes[0].Address
			options.Dialer = func(ctx context.Context, address string) (net.Conn, error) {
				c, err := new(net.Dialer).DialContext(ctx, "tcp", address)
				if err != nil || address != narrow {
					return c, err
				}
				return &narrowConn{Conn: c, inbound: inbound}, nil
			}
			pool := NewPool(Config{NodeOptions: options})
			defer pool.Close()
			path := pool.PathContext(narrow) // a gateway can open a stream before its node knows the target
			pool.SetNodes(nodes)
			if path.Err() != nil {
				t.Error("the path has ended although it is still direct")
			}
			var probing sync.WaitGroup
			defer probing.Wait()
			ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
			defer cancel()
			probing.Go(func() { pool.Run(ctx) })
			for !pool.Relayed(narrow) {
				if !await.Sleep(ctx, peertable.ProbeInterval/10) {
					t.Fatal("the link is still in use")
				}
			}
			if path.Err() == nil {
				t.Error("streams remain on the failed link")
			}
		})
	}
}
