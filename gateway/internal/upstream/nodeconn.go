package upstream

import (
	"context"
	"errors"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"

	"github.com/mortise-lock/mortise/gateway/core"
	"github.com/mortise-lock/mortise/internal/network/peertable"
	"github.com/mortise-lock/mortise/internal/network/relay"
	"github.com/mortise-lock/mortise/internal/network/rpc"
	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/placement"
	"google.golang.org/grpc"
)

// A failed node stream is reopened almost at once, and a restarted node is found within about a second. A stream that
// outlasts the longest delay resets the backoff.
const minReconnectDelay, maxReconnectDelay = 50 * time.Millisecond, time.Second

// NodeStream is the gateway's end of a NodeService.Exchange call.
type NodeStream = rpc.Stream[nodev1.ExchangeResponse, nodev1.ExchangeRequest]

// LocalNode is a node to which the gateway can open its stream without a socket. Other calls still use gRPC.
type LocalNode interface {
	// ID returns the node's ID in the placement map, or 0 if it has none yet.
	ID() uint64
	// Conns returns the node's pool, which the gateway uses instead of its own. The node sets its nodes, runs it and
	// closes it.
	Conns() *relay.Pool
	// Exchange opens a stream that ends with ctx.
	Exchange(ctx context.Context) NodeStream
}

// nodeConn maintains the Exchange stream to one node.
type nodeConn struct {
	cluster *Cluster
	id      uint64
	addr    string
	cancel  context.CancelFunc
	out     *nodeOutbox
	// done is closed after the connection has posted its last input. When a node changes its address, the new
	// connection first waits for prevDone, the old connection's channel. Inputs carry only the node ID, so
	// the old NodeDown must reach the core before the new NodeUp.
	done, prevDone chan struct{}

	// keyCheck identifies the cluster keys of the connected node. It is nil if they are unknown.
	keyCheck atomic.Pointer[string]

	rtt atomic.Pointer[rttEstimator] // nil while disconnected

	mu           sync.Mutex
	cancelStream context.CancelFunc // cancels the current stream
}

// WrongKeyText explains the result of HasWrongKey.
const WrongKeyText = "this gateway's cluster key differs from that of most nodes: correct its cluster_key_file"

// HasWrongKey reports whether the cluster keys of most connected nodes are incompatible with this gateway's.
func (c *Cluster) HasWrongKey() bool {
	c.nodeMu.Lock()
	defer c.nodeMu.Unlock()
	balance := 0
	for _, nc := range c.nodes {
		switch check := nc.keyCheck.Load(); {
		case check == nil:
		case c.cfg.ClusterKeys.Keys().Compatible(*check):
			balance--
		default:
			balance++
		}
	}
	return balance > 0
}

// checkKey records the node's cluster keys, and logs a mismatch.
func (nc *nodeConn) checkKey(check string) {
	nc.keyCheck.Store(&check)
	if own := nc.cluster.cfg.ClusterKeys.Keys(); !own.Compatible(check) {
		nc.cluster.log.Error("cluster key mismatch between this gateway and a node; "+
			"their session tokens are incompatible: use the same cluster_key_file on all nodes and gateways",
			"node_id", nc.id, "address", nc.addr, "node_keys", check, "own_keys", own.Check(),
			"this_gateway_is_wrong", nc.cluster.HasWrongKey())
	}
}

func poolNodes(m *placementv1.Map) (nodes []relay.Node) {
	for _, n := range m.Nodes {
		nodes = append(nodes, relay.Node{Node: peertable.Node{ID: n.Id, Region: n.Region}, Address: n.Address})
	}
	return nodes
}

// addressOf returns the address of a node of the map, or "" for nil. The local node learns of a new address by gossip,
// even while the map cannot change.
func (c *Cluster) addressOf(n *placementv1.Node) string {
	return c.conns.Address(n.GetId(), n.GetAddress())
}

// ConnTo returns a connection to a node of the map.
func (c *Cluster) ConnTo(n *placementv1.Node) grpc.ClientConnInterface {
	return c.conns.Conn(c.addressOf(n))
}

// syncNodeConns starts and stops connections to match the map. Only the followMap goroutine calls it.
func (c *Cluster) syncNodeConns(m *placementv1.Map) {
	want := map[uint64]string{}
	for _, n := range m.Nodes {
		want[n.Id] = n.Address
	}
	c.nodeMu.Lock()
	defer c.nodeMu.Unlock()
	for id, nc := range c.nodes {
		if want[id] != nc.addr {
			nc.cancel()
			delete(c.nodes, id)
		}
	}
	for id, addr := range want {
		if c.nodes[id] != nil || c.ctx.Err() != nil {
			continue
		}
		nc := &nodeConn{
			cluster: c, id: id, addr: addr, out: newNodeOutbox(), done: make(chan struct{}), prevDone: c.nodeDone[id],
		}
		c.nodeDone[id] = nc.done
		var ctx context.Context
		ctx, nc.cancel = context.WithCancel(c.ctx)
		c.nodes[id] = nc
		c.work.Go(func() { nc.run(ctx) })
	}
}

// run reconnects with backoff until ctx is done.
func (nc *nodeConn) run(ctx context.Context) {
	defer close(nc.done)
	if nc.prevDone != nil {
		<-nc.prevDone
	}
	log := nc.cluster.log.With("node_id", nc.id, "address", nc.addr)
	wait, down := minReconnectDelay, outage{}
	for ctx.Err() == nil {
		addr := nc.cluster.conns.Address(nc.id, nc.addr)
		began, path := time.Now(), nc.cluster.conns.PathContext(addr)
		up, err := nc.exchange(ctx, func(ctx context.Context) (NodeStream, error) { return nc.open(ctx, addr) })
		if ctx.Err() != nil {
			return
		}
		if up {
			down = outage{}
		}
		if path.Err() == nil {
			down.fail(log, "node stream failed; reconnecting", "err", err)
		}
		if time.Since(began) > maxReconnectDelay {
			wait = minReconnectDelay
		}
		select {
		case <-ctx.Done():
		case <-path.Done(): // the backoff concerns the previous path
			wait = minReconnectDelay
		case <-time.After(wait/2 + rand.N(wait)):
		}
		wait = min(wait*2, maxReconnectDelay)
	}
}

func (nc *nodeConn) open(ctx context.Context, addr string) (NodeStream, error) {
	if local := nc.cluster.cfg.Local; local != nil && local.ID() == nc.id {
		return local.Exchange(ctx), nil
	}
	return nodev1.NewNodeServiceClient(nc.cluster.conns.Conn(addr)).Exchange(ctx)
}

var errNodeTimeout = errors.New("timed out waiting for a frame from the node")

// exchange runs one stream until it fails. The boolean result reports whether the node sent any frame.
func (nc *nodeConn) exchange(ctx context.Context, open func(context.Context) (NodeStream, error)) (bool, error) {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	nc.mu.Lock()
	nc.cancelStream = func() { cancel(errNodeTimeout) }
	nc.mu.Unlock()
	stream, err := open(ctx)
	if err != nil {
		return false, err
	}
	// The node sends the first frame. Opening a stream does not prove that it is reachable, since the TCP
	// connection may be dead.
	f, err := stream.Recv()
	if err != nil {
		return false, causeOr(ctx, err)
	}
	nc.cluster.log.Info("node stream established", "node_id", nc.id, "address", nc.addr)
	defer nc.keyCheck.Store(nil)
	for nc.out.take() != nil { // discard frames queued for the previous stream
	}
	rtt := &rttEstimator{start: time.Now()}
	nc.rtt.Store(rtt)
	defer nc.rtt.Store(nil)
	nc.cluster.cfg.Post(core.Input{Kind: core.NodeUp, Node: nc.id})
	defer nc.cluster.cfg.Post(core.Input{Kind: core.NodeDown, Node: nc.id})
	writer := make(chan struct{})
	go func() {
		defer close(writer)
		first := true
		for {
			for f := nc.out.take(); f != nil; f = nc.out.take() {
				if first {
					f.ClusterId, f.Region, first = nc.cluster.ID(), nc.cluster.cfg.Region, false
					f.Version = &placementv1.GatewayVersion{
						Name: nc.cluster.cfg.Name, MaxClusterVersion: placement.MaxClusterVersion,
					}
				}
				f.Ping = rtt.nextPing()
				if f.Ping != 0 {
					f.RttUs = uint64(rtt.minimum() / time.Microsecond)
				}
				if stream.Send(f) != nil {
					cancel(nil) // unblocks Recv, which returns the error
					return
				}
			}
			select {
			case <-ctx.Done():
				return
			case <-nc.out.wake:
			}
		}
	}()
	defer func() { cancel(nil); <-writer }()
	for err == nil {
		if f.KeyCheck != "" {
			nc.checkKey(f.KeyCheck)
		}
		nc.cluster.cfg.Post(core.Input{Kind: core.NodeFrame, Node: nc.id, Response: f, RTT: rtt.onPong(f.Pong)})
		f, err = stream.Recv()
	}
	return true, causeOr(ctx, err)
}

// causeOr returns the explicit cause of ctx's cancellation, if any, and otherwise err.
func causeOr(ctx context.Context, err error) error {
	if cause := context.Cause(ctx); cause != nil && !errors.Is(cause, context.Canceled) {
		return cause
	}
	return err
}

// reset cancels the current stream, which makes run reconnect.
func (nc *nodeConn) reset() {
	nc.mu.Lock()
	defer nc.mu.Unlock()
	if nc.cancelStream != nil {
		nc.cancelStream()
	}
}
