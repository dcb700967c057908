package host

import (
	"context"
	"encoding/binary"
	"fmt"
	"slices"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/mortise-lock/mortise/internal/await"
	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/node/internal/gossip"
	"github.com/mortise-lock/mortise/node/logstore/disk"
	"github.com/mortise-lock/mortise/placement"
)

const (
	discoveryInterval = time.Second
	discoveryTimeout  = time.Second
	joinTimeout       = 5 * time.Second
	// quietFailures is the number of attempts that may fail while an init or an election is in progress.
	quietFailures = 15
)

// discover joins an empty node to the cluster that it finds through gossip. It stops the node if a live node of that
// cluster has the same name. If that node is down, the placement driver decides whether this one replaces it.
func (b *bootstrapper) discover() {
	lastError, failures := "", 0
	for !b.started() && await.Sleep(b.proc.ctx, discoveryInterval) {
		m, err := b.discoverMap()
		if err := placement.CheckVersion(m); m != nil && err != nil {
			b.proc.fatal(b.peers.refuse(err))
			return
		}
		switch conflicts := b.peers.gossip.NameConflicts(); {
		case err != nil || m == nil:
		case b.awaitsBootstrap(m):
			err = status.Errorf(codes.Unavailable, "mortise server init has yet to bootstrap this node into cluster "+
				"%s; if that command failed, rerun it against the same endpoint", m.ClusterId)
		default:
			if i := slices.IndexFunc(conflicts, b.hasOwnName); i >= 0 && !b.started() {
				err = fmt.Errorf("cluster %s already has a node of this name: %v; if this node is meant for "+
					"another cluster, correct gossip.join and the cluster key; otherwise configure a unique name and "+
					"data_dir", m.ClusterId, conflicts[i])
				b.proc.fatal(b.peers.refuse(err))
				return
			}
			err = b.join(m.ClusterId)
		}
		if err == nil || b.proc.ctx.Err() != nil {
			b.proc.joinError.Store(nil)
			continue
		}
		text := status.Convert(err).Message()
		b.proc.joinError.Store(&text)
		failures++
		if status.Code(err) == codes.Unavailable && failures < quietFailures {
			continue
		}
		b.peers.reportRefusal(text, false)
		if text != lastError {
			lastError = text
			b.proc.log.Warn("failed to join the cluster; retrying", "error", text)
		}
	}
}

func (b *bootstrapper) hasOwnName(c gossip.NameConflict) bool { return c.Known.Name == b.proc.cfg.Name }

// awaitsBootstrap reports whether m lists voters in this empty data directory. Only an init can create those.
func (b *bootstrapper) awaitsBootstrap(m *placementv1.Map) bool {
	self := placement.NodeByNonce(m, b.nonce)
	return self != nil && slices.ContainsFunc(m.Shards, func(s *placementv1.Shard) bool {
		r := placement.ReplicaOn(s, self.Id)
		return r != nil && !r.Learner
	})
}

// discoverMap fetches the map of the cluster that the gossip members belong to. It returns neither a map nor an error
// if there is no sign of a cluster.
func (b *bootstrapper) discoverMap() (found *placementv1.Map, err error) {
	cluster, members := "", b.peers.gossip.Members()
	if strangers := b.peers.gossip.Strangers(); len(members) == 1 && len(strangers) > 0 {
		return nil, fmt.Errorf("the node at %s has a different cluster key: correct cluster_key_file or gossip.join",
			strangers[0].Gossip)
	}
	for _, g := range members {
		switch {
		case g.ClusterID == "" || g.Name == b.proc.cfg.Name:
			continue
		case cluster != "" && g.ClusterID != cluster:
			return nil, fmt.Errorf("gossip found nodes of two clusters, %s and %s: list only one cluster in "+
				"gossip.join, and use a different key for each", cluster, g.ClusterID)
		}
		cluster = g.ClusterID
		if found != nil {
			continue
		}
		found, err = b.peers.fetchMap(g.Address, discoveryTimeout)
		if err != nil {
			err = status.Errorf(codes.Unavailable, "node %s gossips, but a call to %s fails, so check the TLS "+
				"settings and the network: %s", g.Name, g.Address, status.Convert(err).Message())
		}
	}
	return found, err
}

// loadNonce reads the nonce of an empty data directory, or creates it. It is persisted, so that a node that crashes
// before it has stored its ID gets the same ID again.
func (b *bootstrapper) loadNonce() error {
	stored, err := b.storage.log.Meta(metaJoin)
	if err != nil {
		return err
	}
	if len(stored) == 8 {
		b.nonce = binary.BigEndian.Uint64(stored)
		return nil
	}
	b.nonce = randomID()
	return b.storage.log.PutMeta(metaJoin, binary.BigEndian.AppendUint64(nil, b.nonce))
}

// join obtains a node ID from the cluster and starts the node.
func (b *bootstrapper) join(cluster string) error {
	q := &nodev1.JoinRequest{
		ClusterId: cluster, KeyCheck: b.proc.cfg.ClusterKeys.Keys().Check(),
		Node: &placementv1.Node{
			JoinNonce: b.nonce, Name: b.proc.cfg.Name, Region: b.proc.cfg.Region, Zone: b.proc.cfg.Zone,
			Address: b.proc.address, GatewayAddress: b.proc.cfg.GatewayAddress, HttpAddress: b.proc.cfg.HTTPAddress,
		},
	}
	var r *nodev1.JoinResponse
	err := status.Error(codes.Unavailable, "no node of the cluster is reachable")
	for _, g := range b.peers.gossip.Members() {
		if g.ClusterID != cluster {
			continue
		}
		ctx, cancel := context.WithTimeout(b.proc.ctx, joinTimeout)
		r, err = nodev1.NewPeerServiceClient(b.peers.conns.Conn(g.Address)).Join(ctx, q)
		cancel()
		if status.Code(err) != codes.Unavailable {
			break
		}
	}
	if err != nil {
		return err
	}
	if err := placement.Validate(r.Map); err != nil {
		return err
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	if _, known := b.storage.log.Identity(); known {
		return nil // bootstrapped concurrently
	}
	if err := b.maps.save(r.Map); err != nil {
		return err
	}
	b.proc.log.Info("joined", "cluster", cluster, "node_id", r.Node)
	return b.commitIdentity(disk.Identity{ClusterID: cluster, NodeID: r.Node}, nil)
}
