package startup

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
	"github.com/mortise-lock/mortise/node/internal/process"
	"github.com/mortise-lock/mortise/node/internal/storage"
	"github.com/mortise-lock/mortise/node/logstore/disk"
	"github.com/mortise-lock/mortise/placement"
)

const (
	discoveryInterval = time.Second
	discoveryTimeout  = time.Second
	joinTimeout       = 5 * time.Second
	// QuietFailures is the number of attempts that may fail while an init or an election is in progress.
	QuietFailures = 15
)

// Discover joins an empty node to the cluster that it finds through gossip. It stops the node if a live node of that
// cluster has the same name. If that node is down, the placement driver decides whether this one replaces it.
func (b *Bootstrapper) Discover() {
	lastError, failures := "", 0
	for !b.Started() && await.Sleep(b.Proc.Ctx, discoveryInterval) {
		m, err := b.discoverMap()
		if err := placement.CheckVersion(m); m != nil && err != nil {
			b.Proc.Fatal(b.Peers.Refuse(err))
			return
		}
		switch conflicts := b.Peers.Gossip.NameConflicts(); {
		case err != nil || m == nil:
		case b.awaitsBootstrap(m):
			err = status.Errorf(codes.Unavailable, "mortise server init has yet to bootstrap this node into cluster "+
				"%s; if that command failed, rerun it against the same endpoint", m.ClusterId)
		default:
			if i := slices.IndexFunc(conflicts, b.hasOwnName); i >= 0 && !b.Started() {
				err = fmt.Errorf("cluster %s already has a node of this name: %v; if this node is meant for "+
					"another cluster, correct gossip.join and the cluster key; otherwise configure a unique name and "+
					"data_dir", m.ClusterId, conflicts[i])
				b.Proc.Fatal(b.Peers.Refuse(err))
				return
			}
			err = b.checkRegionForJoin(m)
			if err == nil {
				err = b.Join(m.ClusterId)
			}
		}
		if err == nil || b.Proc.Ctx.Err() != nil {
			b.Proc.JoinError.Store(nil)
			continue
		}
		text := status.Convert(err).Message()
		b.Proc.JoinError.Store(&text)
		failures++
		if status.Code(err) == codes.Unavailable && failures < QuietFailures {
			continue
		}
		b.Peers.ReportRefusal(text, false)
		if text != lastError {
			lastError = text
			b.Proc.Log.Warn("failed to join the cluster; retrying", "error", text)
		}
	}
}

func (b *Bootstrapper) hasOwnName(c gossip.NameConflict) bool {
	return c.Known.Name == b.Proc.Config.Name
}

// awaitsBootstrap reports whether m lists voters in this empty data directory. Only an init can create those.
func (b *Bootstrapper) awaitsBootstrap(m *placementv1.Map) bool {
	self := placement.NodeByNonce(m, b.Nonce)
	return self != nil && slices.ContainsFunc(m.Shards, func(s *placementv1.Shard) bool {
		r := placement.ReplicaOn(s, self.Id)
		return r != nil && !r.Learner
	})
}

// discoverMap fetches the map of the cluster that the gossip members belong to. It returns neither a map nor an error
// if there is no sign of a cluster. It fails if they have two histories, because the node could join the wrong one.
func (b *Bootstrapper) discoverMap() (found *placementv1.Map, err error) {
	type position struct{ segment, generation uint64 }
	fetched, source := map[position]bool{}, ""
	cluster, members := "", b.Peers.Gossip.Members()
	if strangers := b.Peers.Gossip.Strangers(); len(members) == 1 && len(strangers) > 0 {
		return nil, fmt.Errorf("the node at %s has a different cluster key: correct cluster_key_file or gossip.join",
			strangers[0].Gossip)
	}
	for _, g := range members {
		switch {
		case g.ClusterID == "" || g.Name == b.Proc.Config.Name:
			continue
		case cluster != "" && g.ClusterID != cluster:
			return nil, fmt.Errorf("gossip found nodes of two clusters, %s and %s: list only one cluster in "+
				"gossip.join, and use a different key for each", cluster, g.ClusterID)
		}
		cluster = g.ClusterID
		at := position{g.MapSegment, g.MapGeneration}
		if fetched[at] || found != nil && placement.Includes(found.Lineage, at.segment, at.generation) {
			continue
		}
		switch m, callErr := b.Peers.FetchMap(g.Address, discoveryTimeout); {
		case callErr != nil && found == nil:
			err = status.Errorf(codes.Unavailable, "node %s gossips, but a call to %s fails, so check the TLS "+
				"settings and the network: %s", g.Name, g.Address, status.Convert(callErr).Message())
		case callErr != nil:
		case found == nil:
			found, source, err, fetched[at] = m, g.Name, nil, true
		case placement.Relate(found.Lineage, m.GetLineage()) == placement.Forked:
			// After a recovery, this lasts only until the nodes have its map.
			return nil, status.Errorf(codes.Unavailable, "nodes %s and %s follow different histories of cluster %s: "+
				"see mortise cluster diagnose", source, g.Name, cluster)
		default:
			fetched[at] = true
		}
	}
	return found, err
}

// LoadNonce reads the nonce of an empty data directory, or creates it. It is persisted, so that a node that crashes
// before it has stored its ID gets the same ID again.
func (b *Bootstrapper) LoadNonce() error {
	stored, err := b.Storage.Log.Meta(storage.MetaJoin)
	if err != nil {
		return err
	}
	if len(stored) == 8 {
		b.Nonce = binary.BigEndian.Uint64(stored)
		return nil
	}
	b.Nonce = process.RandomID()
	return b.Storage.Log.PutMeta(storage.MetaJoin, binary.BigEndian.AppendUint64(nil, b.Nonce))
}

// Join obtains a node ID from the cluster and starts the node.
func (b *Bootstrapper) Join(cluster string) error {
	q := &nodev1.JoinRequest{
		ClusterId: cluster, KeyCheck: b.Proc.Config.ClusterKeys.Keys().Check(),
		Node: &placementv1.Node{
			JoinNonce: b.Nonce, Name: b.Proc.Config.Name, Region: b.Proc.Config.Region, Zone: b.Proc.Config.Zone,
			Address:        b.Proc.Address,
			GatewayAddress: b.Proc.Config.GatewayAddress, HttpAddress: b.Proc.Config.HTTPAddress,
		},
	}
	var r *nodev1.JoinResponse
	err := status.Error(codes.Unavailable, "no node of the cluster is reachable")
	for _, g := range b.Peers.Gossip.Members() {
		if g.ClusterID != cluster {
			continue
		}
		ctx, cancel := context.WithTimeout(b.Proc.Ctx, joinTimeout)
		r, err = nodev1.NewPeerServiceClient(b.Peers.Conns.Conn(g.Address)).Join(ctx, q)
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
	if _, known := b.Storage.Log.Identity(); known {
		return nil // bootstrapped concurrently
	}
	if err := b.Maps.Save(r.Map); err != nil {
		return err
	}
	b.Proc.Log.Info("joined", "cluster", cluster, "node_id", r.Node)
	return b.commitIdentity(disk.Identity{ClusterID: cluster, NodeID: r.Node}, nil)
}
