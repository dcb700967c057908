package host

import (
	"context"
	"encoding/binary"
	"fmt"
	"slices"
	"time"

	"github.com/mortise-lock/mortise/node/logstore/disk"
	"github.com/mortise-lock/mortise/placement"
	nodev1 "github.com/mortise-lock/mortise/proto/mortise/node/v1"
	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

const (
	discoveryInterval = time.Second
	discoveryTimeout  = time.Second
	joinTimeout       = 5 * time.Second
	// nameConflictGrace is how long an empty node whose name is in the map waits for a bootstrap in progress before it
	// concludes that it has lost its disk.
	nameConflictGrace = 10 * time.Second
)

// discover joins an empty node to the cluster that it finds through gossip. It stops the node if that cluster already
// has a node of this name: that node's replicas must not run again on an empty disk, having forgotten their votes.
func (b *bootstrapper) discover() {
	var conflictSince time.Time
	lastError := ""
	for b.member() == nil && receive(b.proc.ctx, time.After(discoveryInterval)) {
		m, err := b.discoverMap()
		nonce := uint64(0)
		if err == nil && m != nil {
			nonce, err = b.joinNonce()
		}
		nameTaken := slices.ContainsFunc(m.GetNodes(), func(o *placementv1.Node) bool {
			return o.Name == b.proc.cfg.Name && o.JoinNonce != nonce
		})
		switch {
		case err != nil || m == nil:
		case !nameTaken:
			err = b.join(m.ClusterId, nonce)
		case conflictSince.IsZero():
			conflictSince = time.Now()
		case time.Since(conflictSince) > nameConflictGrace && b.member() == nil:
			b.proc.fatal(b.nameConflictError(m.ClusterId))
			return
		}
		if !nameTaken {
			conflictSince = time.Time{}
		}
		if err != nil && b.proc.ctx.Err() == nil {
			if text := status.Convert(err).Message(); text != lastError {
				lastError = text
				b.proc.log.Warn("failed to join the cluster; retrying", "error", text)
			}
		}
	}
}

// nameConflictError distinguishes a live node with the same name from a lost disk.
func (b *bootstrapper) nameConflictError(cluster string) error {
	cfg := &b.proc.cfg
	for _, conflict := range b.peers.gossip.NameConflicts() {
		if conflict.Known.Name == cfg.Name {
			return fmt.Errorf("cluster %s already has a node of this name: %v; configure a unique name and data_dir",
				cluster, conflict)
		}
	}
	return fmt.Errorf("data directory %s is empty, but cluster %s has a node named %s: a node that lost its disk "+
		"has forgotten its votes, so it must not rejoin under its old name or from a backup; "+
		"if the disk is only unmounted, mount it; "+
		"otherwise start this node under a new name, then run: mortise node decommission %s "+
		"(if mortise server init did not finish, rerun it against the same node, then restart this one)",
		cfg.DataDir, cluster, cfg.Name, cfg.Name)
}

// discoverMap fetches the map of the cluster that the gossip members belong to. It returns nil if none provides one.
func (b *bootstrapper) discoverMap() (*placementv1.Map, error) {
	cluster := ""
	var found *placementv1.Map
	for _, g := range b.peers.gossip.Members() {
		switch {
		case g.ClusterID == "" || g.Name == b.proc.cfg.Name:
			continue
		case cluster != "" && g.ClusterID != cluster:
			return nil, fmt.Errorf("gossip found nodes of two clusters, %s and %s: list only one cluster in "+
				"gossip.join, and use a different key for each", cluster, g.ClusterID)
		}
		cluster = g.ClusterID
		if found == nil {
			found = b.peers.fetchMap(g.Address, discoveryTimeout)
		}
	}
	return found, nil
}

// joinNonce returns the idempotency key for Join. It is persisted, so that a node that crashes before it has stored its
// ID gets the same ID again.
func (b *bootstrapper) joinNonce() (uint64, error) {
	stored, err := b.storage.log.Meta(metaJoin)
	if err != nil {
		return 0, err
	}
	if len(stored) == 8 {
		return binary.BigEndian.Uint64(stored), nil
	}
	nonce := randomID()
	return nonce, b.storage.log.PutMeta(metaJoin, binary.BigEndian.AppendUint64(nil, nonce))
}

// join obtains a node ID from the cluster and starts the node.
func (b *bootstrapper) join(cluster string, nonce uint64) error {
	q := &nodev1.JoinRequest{
		ClusterId: cluster, Nonce: nonce, KeyCheck: b.proc.cfg.ClusterKeys.Keys().Check(),
		Name: b.proc.cfg.Name, Region: b.proc.cfg.Region, Zone: b.proc.cfg.Zone,
		Address: b.proc.address, GatewayAddress: b.proc.cfg.GatewayAddress, HttpAddress: b.proc.cfg.HTTPAddress,
	}
	var r *nodev1.JoinResponse
	err := status.Error(codes.Unavailable, "no node of the cluster is reachable")
	for _, g := range b.peers.gossip.Members() {
		if g.ClusterID != cluster {
			continue
		}
		ctx, cancel := context.WithTimeout(b.proc.ctx, joinTimeout)
		r, err = nodev1.NewPeerServiceClient(b.peers.conns.get(g.Address)).Join(ctx, q)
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
