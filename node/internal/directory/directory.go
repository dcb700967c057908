package directory

import (
	"cmp"
	"context"
	"fmt"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/mortise-lock/mortise/internal/network/relay"
	"github.com/mortise-lock/mortise/internal/network/rpc"
	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/node/internal/gossip"
	"github.com/mortise-lock/mortise/node/internal/process"
	"github.com/mortise-lock/mortise/node/internal/storage"
	"github.com/mortise-lock/mortise/placement"
	"github.com/mortise-lock/mortise/proto/reason"
)

// locateTimeout bounds the calls of LocateMissing.
const locateTimeout = 2 * time.Second

// Directory resolves node addresses through gossip and the placement map, and provides connections for unary calls
// and for the node's gateway. Raft traffic uses them only through relays. It is safe for concurrent use.
type Directory struct {
	Proc    *process.Process
	Storage *storage.Dir
	Maps    *storage.Maps
	Gossip  *gossip.Gossip
	Conns   *relay.Pool
	// LastLeaders is this node's evidence that its side has a quorum.
	LastLeaders *storage.LastLeaders

	forks forkTable
}

// Members returns the members of gossip, without the nodes that are known to have another history.
func (d *Directory) Members() []gossip.Member {
	forks := d.Forks()
	return slices.DeleteFunc(d.Gossip.Members(), func(g gossip.Member) bool {
		return slices.ContainsFunc(forks, func(f *placementv1.Fork) bool { return f.Address == g.Address })
	})
}

// AddressOf prefers the address in gossip to the one in the map: a node that restarted at a new address cannot update
// the map until the meta shard has a quorum. The transport's handshake verifies the peer's identity.
func (d *Directory) AddressOf(p *placementv1.Node) string {
	return AddressAmong(d.Members(), d.Maps.Get().GetClusterId(), p)
}

// AddressAmong is like Directory.AddressOf, for a given list of gossip members. It compares the name too, because
// another history can have issued the same ID.
func AddressAmong(members []gossip.Member, clusterID string, p *placementv1.Node) string {
	for _, g := range members {
		if g.Node == p.Id && g.Name == p.Name && g.ClusterID == clusterID {
			return g.Address
		}
	}
	return p.Address
}

// Conn returns the shared connection to a node.
func (d *Directory) Conn(p *placementv1.Node) grpc.ClientConnInterface {
	return d.Conns.Conn(d.AddressOf(p))
}

// ConnByID is like Conn. If the map does not list the node, calls fail with UNAVAILABLE.
func (d *Directory) ConnByID(id uint64) grpc.ClientConnInterface {
	if p := placement.NodeByID(d.Maps.Get(), id); p != nil {
		return d.Conn(p)
	}
	return failedConn{status.Errorf(codes.Unavailable, "node %d is not in the placement map", id)}
}

// LocateMissing returns the gossip addresses of the map's nodes that respond but are not gossip members. It asks each
// node, because gossip addresses are IP addresses, which can change while the host name in the map stays the same.
func (d *Directory) LocateMissing(ctx context.Context, members []gossip.Member) []string {
	m := d.Maps.Get()
	ctx, cancel := context.WithTimeout(ctx, locateTimeout)
	defer cancel()
	addresses := make([]string, len(m.GetNodes()))
	var calls sync.WaitGroup
	for i, p := range m.GetNodes() {
		if slices.ContainsFunc(members, func(g gossip.Member) bool { return g.Name == p.Name }) {
			continue
		}
		calls.Go(func() {
			conn := d.Conns.ConnToAnyHistory(p.Address) // gossip then shows a recovery or a fork
			r, _ := nodev1.NewPeerServiceClient(conn).Identify(ctx, &nodev1.IdentifyRequest{})
			if r.GetClusterId() == m.ClusterId { // another cluster may have taken over the address
				addresses[i] = r.GetGossipAddress()
			}
		})
	}
	calls.Wait()
	return slices.DeleteFunc(addresses, func(a string) bool { return a == "" })
}

// NoClusterError returns the error for a call to a node without a cluster. It suggests an init only if gossip shows no
// existing cluster.
func (d *Directory) NoClusterError() error {
	cause := d.Proc.JoinError.Load()
	for _, g := range d.Gossip.Members() {
		if g.ClusterID != "" {
			return status.Errorf(codes.Unavailable, "node %s is not part of cluster %s yet (%s); meanwhile use the "+
				"gateway of a member, such as %s (%s)", d.Proc.Config.Name, g.ClusterID,
				*cmp.Or(cause, new("it is starting")), g.Name, cmp.Or(g.GatewayAddress, g.Address))
		}
	}
	if cause != nil {
		return status.Error(codes.Unavailable, d.Proc.WhyNoCluster())
	}
	if q := d.Storage.SetAside.Load(); q != nil {
		return reason.Error(codes.Unavailable, reason.NotInitialized, fmt.Sprintf("node %s has quarantined its data "+
			"and finds no cluster to rejoin: start the other nodes, or if all are quarantined, run mortise server "+
			"init --from %s", d.Proc.Config.Name, filepath.Join(q.Path, storage.ExportFile)))
	}
	return reason.Error(codes.Unavailable, reason.NotInitialized, d.Proc.WhyNoCluster())
}

// NewClusterPool returns the pool that a node shares with its gateway.
func NewClusterPool(proc *process.Process, maps *storage.Maps) *relay.Pool {
	cfg := poolConfig(proc)
	cfg.OwnClusterOnly, cfg.Map = true, maps.Newest
	return relay.NewPool(cfg)
}

// NewPool returns a pool for calls that may concern other clusters. It serves the advertised addresses of nodes, and
// the given seeds, at which any node may answer.
func NewPool(proc *process.Process, seeds ...string) *relay.Pool {
	cfg := poolConfig(proc)
	cfg.Seeds = seeds
	return relay.NewPool(cfg)
}

func poolConfig(proc *process.Process) relay.Config {
	return relay.Config{
		NodeOptions: rpc.NodeOptions{
			TLS: proc.Config.ClientTLS, OnTLS: proc.Config.OnClientTLS, KnownHosts: proc.Sightings.HostsOf,
		},
		ClusterID: func() string { return proc.Self().Cluster }, Logger: proc.Log,
	}
}

// failedConn is a connection on which every call fails with err.
type failedConn struct{ err error }

func (f failedConn) Invoke(context.Context, string, any, any, ...grpc.CallOption) error { return f.err }

func (f failedConn) NewStream(
	context.Context, *grpc.StreamDesc, string, ...grpc.CallOption,
) (grpc.ClientStream, error) {
	return nil, f.err
}
