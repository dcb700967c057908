// Package relay connects a gateway or node to the nodes of its cluster, and keeps calls working when the link to a node
// fails, by sending the calls through another node. Package peertable decides when a relay is used. See
// docs/internals/handover.md.
package relay

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/mortise-lock/mortise/internal/network/peertable"
	"github.com/mortise-lock/mortise/internal/network/rpc"
	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

const (
	// seedRefresh is how often the host name of a seed is resolved. No check can tell that its IP address is stale.
	seedRefresh = 5 * time.Second
	// defaultAckTimeout is short because requests wait on a broken connection until it is detected.
	defaultAckTimeout = 2 * time.Second
)

// Config configures a Pool.
type Config struct {
	// NodeOptions apply to all connections. The pool sets Verify, OnConnect and Refresh. AckTimeout is optional.
	rpc.NodeOptions
	// ClusterID, if set, returns the caller's cluster, or "" while it has none. It must be safe for concurrent use.
	ClusterID func() string
	// Map, if set, returns the caller's placement map, or nil while it has none. Only nodes with the same history then
	// serve its calls. It must be safe for concurrent use.
	Map func() *placementv1.Map
	// OwnClusterOnly refuses connections to the nodes of other clusters, even at their advertised addresses. Admin
	// calls need this, because they do not name their cluster.
	OwnClusterOnly bool
	// Seeds are addresses at which any node may answer. All others are the advertised address of one node.
	Seeds []string
	// Logger is optional.
	Logger *slog.Logger
}

// Node is a node of the cluster and the address (host:port) of its internal listener.
type Node struct {
	peertable.Node
	Address string
	// MapAddress is the address in the caller's placement map. Address may be newer. Only Pool.Address needs it.
	MapAddress string
}

// Pool holds lazily established connections to nodes. A node and its gateway share one, so that each link is probed
// once. It is safe for concurrent use.
type Pool struct {
	cfg                Config
	created            time.Time
	changes, forwarded atomic.Uint64
	state              atomic.Pointer[nodev1.PeerState] // see Publish

	mu        sync.Mutex
	table     *peertable.Table
	byID      map[uint64]*peer
	byAddress map[string]*peer
	// unlisted has the paths to the addresses that are in use, but not in byAddress. A gateway can learn of a node
	// before its own node has called SetNodes.
	unlisted map[string]path
	conns    map[connKey]*grpc.ClientConn
	// sockets has the TCP connections to each address, by the purpose given to Track.
	sockets map[string]map[string]socket
	closed  bool
}

type peer struct {
	Node
	path path
	// answered is when the node last answered a direct probe.
	answered time.Duration
}

// path is the lifetime of a route to an address. It ends when the route is replaced.
type path struct {
	context.Context
	end context.CancelFunc
}

func newPath() path {
	ctx, cancel := context.WithCancel(context.Background())
	return path{ctx, cancel}
}

// class is a kind of traffic. Each has its own connection, so that its backlog does not delay the others.
type class int

const (
	classCalls   class = iota // unary calls, probes, and all that this pool forwards for other servers
	classStreams              // the streams of a gateway
	classRaft                 // Raft messages and snapshots on their way to a relay
)

func streamClass(method string) class {
	if method == nodev1.PeerService_Raft_FullMethodName || method == nodev1.PeerService_Snapshot_FullMethodName {
		return classRaft
	}
	return classStreams
}

// connKey identifies a connection.
type connKey struct {
	address string
	class   class
	// seed is set if any node may answer. Such a connection must not be used once the address is known to be a node's.
	seed bool
}

// NewPool returns a pool that knows no nodes, and therefore calls all addresses directly.
func NewPool(cfg Config) *Pool {
	if cfg.Logger == nil {
		cfg.Logger = slog.New(slog.DiscardHandler)
	}
	if cfg.ClusterID == nil {
		cfg.ClusterID = func() string { return "" }
	}
	if cfg.Map == nil {
		cfg.Map = func() *placementv1.Map { return nil }
	}
	cfg.AckTimeout = cmp.Or(cfg.AckTimeout, defaultAckTimeout)
	p := &Pool{cfg: cfg, created: time.Now(), unlisted: map[string]path{}, conns: map[connKey]*grpc.ClientConn{}}
	p.sockets = map[string]map[string]socket{}
	p.table = peertable.New(p.pathChanged)
	return p
}

// Map returns the result of Config.Map.
func (p *Pool) Map() *placementv1.Map { return p.cfg.Map() }

// now is the clock of the table.
func (p *Pool) now() time.Duration { return time.Since(p.created) }

// SetNodes replaces the set of nodes that are probed, and that serve as relays and as targets of relayed calls. It must
// not include the caller's own node.
func (p *Pool) SetNodes(nodes []Node) {
	p.mu.Lock()
	defer p.mu.Unlock()
	previous := p.byAddress
	byID, byAddress := map[uint64]*peer{}, map[string]*peer{}
	var targets []peertable.Node
	for _, n := range nodes {
		e := p.byID[n.ID]
		// The path ends if another node takes over the address.
		if e == nil || e.Region != n.Region || e.Address != n.Address || e.path.Err() != nil {
			e = &peer{Node: n, path: p.unlistedPath(n.Address)}
			delete(p.unlisted, n.Address)
		}
		e.MapAddress = n.MapAddress
		byID[n.ID], byAddress[n.Address], targets = e, e, append(targets, n.Node)
	}
	p.byID, p.byAddress = byID, byAddress
	p.table.SetNodes(p.now(), targets)
	for address, e := range previous {
		if byAddress[address] != e {
			e.path.end()
		}
		if byAddress[address] == nil {
			delete(p.sockets, address)
		}
		// Unary calls may finish: the one that removed the node may still be running there.
		for _, c := range []class{classStreams, classRaft} {
			if key := (connKey{address: address, class: c}); byAddress[address] == nil && p.conns[key] != nil {
				_ = p.conns[key].Close()
				delete(p.conns, key)
			}
		}
	}
}

// pathChanged requires mu.
func (p *Pool) pathChanged(node, via uint64) {
	e := p.byID[node]
	p.changes.Add(1)
	e.path.end()
	e.path = newPath()
	if via == 0 {
		p.cfg.Logger.Info("calling a node directly again", "node_id", node, "address", e.Address)
	} else {
		p.cfg.Logger.Warn("the link to a node is down or slow; relaying through another node",
			"node_id", node, "address", e.Address, "relay_node_id", via)
	}
}

// route returns where to send a call to a node through the relay via, or directly if that is 0. It requires mu.
func (p *Pool) route(to *peer, via uint64, method string) (address, fullMethod string) {
	if via == 0 {
		return to.Address, method
	}
	return p.byID[via].Address, relayedMethod(to.ID, method)
}

// dial requires mu.
func (p *Pool) dial(key connKey) (*grpc.ClientConn, error) {
	if p.closed {
		return nil, status.Error(codes.Unavailable, "this server is stopping")
	}
	if cc := p.conns[key]; cc != nil {
		return cc, nil
	}
	o := p.cfg.NodeOptions
	o.Verify, o.OnConnect = p.verifier(key), p.Track(key.address, fmt.Sprint(key))
	if key.seed {
		o.Refresh = seedRefresh
	}
	cc, err := rpc.DialNode(key.address, o)
	if err == nil {
		p.conns[key] = cc
	}
	return cc, err
}

// verifier returns the check of the node that answers a connection, or nil if there is nothing to check. An IP address
// has no alternative, so the calls themselves find out which node has it.
func (p *Pool) verifier(key connKey) func(rpc.Identity) error {
	named := !key.seed && rpc.HasHostName(key.address)
	if !named && !p.cfg.OwnClusterOnly {
		return nil
	}
	return func(got rpc.Identity) error {
		want := rpc.Identity{Cluster: p.cfg.ClusterID(), Address: key.address}
		if p.cfg.OwnClusterOnly && want.Cluster != "" && got.Cluster != "" && got.Cluster != want.Cluster {
			return fmt.Errorf("%w, which belongs to cluster %.64s instead of %s",
				rpc.ErrWrongNode, got.Cluster, want.Cluster)
		}
		if !named {
			return nil
		}
		p.mu.Lock()
		defer p.mu.Unlock()
		if e := p.byAddress[key.address]; e != nil {
			want.Node = e.ID
		}
		return want.Verify(got)
	}
}

// Close closes all connections. Later calls fail with UNAVAILABLE.
func (p *Pool) Close() {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, cc := range p.conns {
		_ = cc.Close()
	}
	p.conns, p.closed = nil, true
}

// Stats describes the use of relays.
type Stats struct {
	// Relayed is the number of nodes that are currently reached through a relay.
	Relayed int
	// Changes counts the switches between paths, and Forwarded the calls other than probes that this pool relayed.
	Changes, Forwarded uint64
}

// Stats returns the current statistics.
func (p *Pool) Stats() Stats {
	p.mu.Lock()
	defer p.mu.Unlock()
	s := Stats{Changes: p.changes.Load(), Forwarded: p.forwarded.Load()}
	for id := range p.byID {
		if p.table.Via(id) != 0 {
			s.Relayed++
		}
	}
	return s
}

// Relayed reports whether calls to address currently pass through a relay.
func (p *Pool) Relayed(address string) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	e := p.byAddress[address]
	return e != nil && p.table.Via(e.ID) != 0
}

// PathContext returns a context that ends when the path to address is replaced.
func (p *Pool) PathContext(address string) context.Context {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.pathTo(address)
}

// pathTo requires mu.
func (p *Pool) pathTo(address string) context.Context {
	if e := p.byAddress[address]; e != nil {
		return e.path.Context
	}
	return p.unlistedPath(address).Context
}

// unlistedPath requires mu.
func (p *Pool) unlistedPath(address string) path {
	if _, ok := p.unlisted[address]; !ok {
		p.unlisted[address] = newPath()
	}
	return p.unlisted[address]
}

// Address returns the newest known address of a node that the caller's map lists at inMap. The pool's address counts
// only if it was derived from the same one, because a gateway's map can be newer than that of its node.
func (p *Pool) Address(node uint64, inMap string) string {
	p.mu.Lock()
	defer p.mu.Unlock()
	if e := p.byID[node]; e != nil && e.MapAddress == inMap {
		return e.Address
	}
	return inMap
}

// Conn returns a connection to address. Each call takes the path that is current at its start. A stream fails with
// CANCELLED when its path is replaced. If the address is invalid, all calls fail.
func (p *Pool) Conn(address string) grpc.ClientConnInterface { return conn{p, address, p.cfg.Map} }

// ConnToAnyHistory is like Conn, but a node with another history serves the calls too. It is only for calls that find
// out which history a node has.
func (p *Pool) ConnToAnyHistory(address string) grpc.ClientConnInterface {
	return conn{p, address, func() *placementv1.Map { return nil }}
}

type conn struct {
	p         *Pool
	address   string
	callerMap func() *placementv1.Map
}

func (c conn) resolve(method string, class class) (*grpc.ClientConn, string, context.Context, error) {
	c.p.mu.Lock()
	defer c.p.mu.Unlock()
	address := c.address
	if e := c.p.byAddress[address]; e != nil {
		address, method = c.p.route(e, c.p.table.Via(e.ID), method)
	}
	seed := c.p.byAddress[address] == nil && slices.Contains(c.p.cfg.Seeds, address)
	cc, err := c.p.dial(connKey{address, class, seed})
	return cc, method, c.p.pathTo(c.address), err
}

func (c conn) Invoke(ctx context.Context, method string, req, resp any, opts ...grpc.CallOption) error {
	cc, method, _, err := c.resolve(method, classCalls)
	if err != nil {
		return err
	}
	return cc.Invoke(rpc.WithMap(ctx, c.callerMap()), method, req, resp, opts...)
}

func (c conn) NewStream(
	ctx context.Context, desc *grpc.StreamDesc, method string, opts ...grpc.CallOption,
) (grpc.ClientStream, error) {
	cc, method, path, err := c.resolve(method, streamClass(method))
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithCancel(rpc.WithMap(ctx, c.callerMap()))
	stop := context.AfterFunc(path, cancel)
	release := grpc.OnFinish(func(error) { stop(); cancel() })
	return cc.NewStream(ctx, desc, method, append([]grpc.CallOption{release}, opts...)...)
}
