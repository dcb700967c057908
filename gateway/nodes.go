package gateway

import (
	"context"
	"errors"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"

	"github.com/mortise-lock/mortise/gateway/core"
	nodev1 "github.com/mortise-lock/mortise/proto/mortise/node/v1"
	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/proto/rpc"
	"google.golang.org/grpc"
)

// nodeConn keeps one exchange stream to one node open.
type nodeConn struct {
	g      *Gateway
	id     uint64
	addr   string
	cancel context.CancelFunc
	out    *nodeOutbox
	// over is closed when the loop has heard the last of this connection; run
	// waits for that of the one before it, at another address, since the loop
	// tells connections to a node apart by their order only.
	over, before chan struct{}

	// keyVote is 1 while the node is connected and has another cluster key, -1 if
	// it has this gateway's; 0: it has not said.
	keyVote atomic.Int32

	pings atomic.Pointer[pings] // of the present stream; nil: none

	mu          sync.Mutex
	breakStream context.CancelFunc // breaks the present stream
}

const foreignKeyText = "most nodes of the cluster have another cluster key than this gateway: give it theirs in cluster_key_file, and start it again"

// foreignKey reports whether it is this gateway that has the wrong key: more of
// the connected nodes have another key than have its own.
func (g *Gateway) foreignKey() bool {
	g.nodeMu.Lock()
	defer g.nodeMu.Unlock()
	balance := int32(0)
	for _, nc := range g.nodes {
		balance += nc.keyVote.Load()
	}
	return balance > 0
}

// hearKey compares the node's key with this gateway's.
func (nc *nodeConn) hearKey(check string) {
	if check == "" || nc.g.cfg.KeyCheck == "" {
		return
	}
	if check == nc.g.cfg.KeyCheck {
		nc.keyVote.Store(-1)
	} else {
		nc.keyVote.Store(1)
		nc.g.log.Error("a node has another cluster key than this gateway; sessions of one can't be used at the other: "+
			"give every node and gateway of the cluster the same cluster_key_file, and start the one that was wrong again",
			"node_id", nc.id, "address", nc.addr, "this_gateway_is_wrong", nc.g.foreignKey())
	}
}

// dial opens a client connection to a node's internal listener.
func (g *Gateway) dial(addr string) (*grpc.ClientConn, error) {
	// The timeout is short because renewals wait on a broken connection until it is detected.
	return rpc.DialNode(addr, rpc.NodeOptions{TLS: g.cfg.NodeTLS, AckTimeout: 2 * time.Second, Dialer: g.cfg.Dial})
}

// nodesOf starts and stops connections so that they match the map. Only the
// goroutine that follows the map calls it.
func (g *Gateway) nodesOf(m *placementv1.Map) {
	want := map[uint64]string{}
	for _, n := range m.Nodes {
		want[n.Id] = n.Address
	}
	g.nodeMu.Lock()
	defer g.nodeMu.Unlock()
	for id, nc := range g.nodes {
		if want[id] != nc.addr {
			nc.cancel()
			delete(g.nodes, id)
		}
	}
	for id, addr := range want {
		if g.nodes[id] != nil || g.ctx.Err() != nil {
			continue
		}
		nc := &nodeConn{g: g, id: id, addr: addr, out: newNodeOutbox(), over: make(chan struct{}), before: g.nodesOver[id]}
		g.nodesOver[id] = nc.over
		var ctx context.Context
		ctx, nc.cancel = context.WithCancel(g.ctx)
		g.nodes[id] = nc
		g.work.Go(func() { nc.run(ctx) })
	}
}

// run keeps a stream open until ctx ends.
func (nc *nodeConn) run(ctx context.Context) {
	defer close(nc.over)
	if nc.before != nil {
		<-nc.before
	}
	log := nc.g.log.With("node_id", nc.id, "address", nc.addr)
	cc, err := nc.g.dial(nc.addr)
	if err != nil {
		log.Error("bad node address", "err", err)
		return
	}
	defer cc.Close()
	client := nodev1.NewNodeServiceClient(cc)
	wait, told := 50*time.Millisecond, false
	for ctx.Err() == nil {
		began := time.Now()
		up, err := nc.exchange(ctx, client)
		if ctx.Err() != nil {
			return
		}
		if up || !told {
			log.Warn("no stream to node", "err", err, "was_up", up)
			told = true
		}
		if time.Since(began) > time.Second {
			wait = 50 * time.Millisecond
		}
		select {
		case <-ctx.Done():
		case <-time.After(wait/2 + rand.N(wait)):
		}
		wait = min(wait*2, time.Second)
	}
}

var errSilent = errors.New("the node was silent for too long")

// exchange runs one stream. up tells whether the node ever answered.
func (nc *nodeConn) exchange(ctx context.Context, client nodev1.NodeServiceClient) (up bool, err error) {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	nc.mu.Lock()
	nc.breakStream = func() { cancel(errSilent) }
	nc.mu.Unlock()
	stream, err := client.Exchange(ctx)
	if err != nil {
		return false, err
	}
	// A node speaks first. Before it did nobody knows whether it is there: a connection
	// may outlive the way to its end.
	f, err := stream.Recv()
	if err != nil {
		return false, because(ctx, err)
	}
	nc.g.log.Info("stream to node is up", "node_id", nc.id, "address", nc.addr)
	nc.hearKey(f.KeyCheck)
	defer nc.keyVote.Store(0)
	for nc.out.take() != nil { // what an earlier stream left
	}
	distance := &pings{start: time.Now()}
	nc.pings.Store(distance)
	defer nc.pings.Store(nil)
	nc.g.loop.post(core.Input{Kind: core.NodeUp, Node: nc.id})
	defer nc.g.loop.post(core.Input{Kind: core.NodeDown, Node: nc.id})
	writer := make(chan struct{})
	go func() {
		defer close(writer)
		first := true
		for {
			for f := nc.out.take(); f != nil; f = nc.out.take() {
				if first {
					f.ClusterId, f.Region, first = nc.g.clusterID(), nc.g.cfg.Region, false
				}
				if f.Ping = distance.next(); f.Ping != 0 {
					f.RttUs = uint64(distance.distance().Smallest / time.Microsecond)
				}
				if stream.Send(f) != nil {
					cancel(nil) // Recv tells why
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
		nc.g.loop.post(core.Input{Kind: core.NodeFrame, Node: nc.id, Response: f, RoundTrip: distance.heard(f.Pong)})
		f, err = stream.Recv()
	}
	return true, because(ctx, err)
}

// because is why a stream ended: what ended ctx, if that says more than err.
func because(ctx context.Context, err error) error {
	if c := context.Cause(ctx); c != nil && !errors.Is(c, context.Canceled) {
		return c
	}
	return err
}

// reset breaks the present stream; run opens another.
func (nc *nodeConn) reset() {
	nc.mu.Lock()
	defer nc.mu.Unlock()
	if nc.breakStream != nil {
		nc.breakStream()
	}
}
