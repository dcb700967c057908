package host

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/mortise-lock/mortise/internal/await"
	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/placement"
)

const (
	// cloneCheckTimeout bounds checkClone at startup. It is short because the check delays the start of a node whose
	// previous address drops packets.
	cloneCheckTimeout = 500 * time.Millisecond
	// backgroundCloneCheckTimeout bounds checkClone on a running node. It is long enough to reach a slow or distant
	// process, since the check then delays only the report of a new address.
	backgroundCloneCheckTimeout = 10 * time.Second
	// checkSeeds runs every seedCheckInterval during the first seedCheckPeriod of uptime.
	seedCheckInterval = 100 * time.Millisecond
	seedCheckPeriod   = 15 * time.Second
)

// identityChecker detects a data directory that was copied, or that belongs to another node or cluster.
type identityChecker struct {
	proc    *process
	storage *storage
	maps    *mapStore
	peers   *peerDirectory
}

// checkClone returns an error if an earlier process with this node's identity responds at address. Uptimes decide
// which one is earlier, so clock offsets do not matter. If the two started within one RTT of each other, this process
// may count as the clone.
func (c *identityChecker) checkClone(address string, timeout time.Duration) error {
	// A failed check must not leave a shared connection to this node's own address in backoff.
	conns := newPool(c.proc)
	defer conns.Close()
	ctx, cancel := context.WithTimeout(c.proc.ctx, timeout)
	defer cancel()
	id, _ := c.storage.log.Identity()
	uptime := c.proc.uptimeMS()
	r, err := nodev1.NewPeerServiceClient(conns.Conn(address)).Identify(ctx, &nodev1.IdentifyRequest{})
	if err != nil || r.ClusterId != id.ClusterID || r.Node != id.NodeID ||
		r.Process == c.proc.id || r.UptimeMs < uptime {
		return nil
	}
	return fmt.Errorf("node %d of cluster %s is already running at %s, so data directory %s is a copy: "+
		"to add a node, start it with an empty directory and a new name",
		id.NodeID, id.ClusterID, address, c.proc.cfg.DataDir)
}

// checkStoredAddress runs checkClone on this node's address in the stored map, if there is one.
func (c *identityChecker) checkStoredAddress() error {
	id, known := c.storage.log.Identity()
	if !known {
		return nil
	}
	m, err := c.maps.load()
	if self := placement.NodeByID(m, id.NodeID); self != nil {
		return c.checkClone(self.Address, cmp.Or(c.proc.cfg.cloneTimeout, cloneCheckTimeout))
	}
	return err
}

// checkName returns an error if m lists the directory's node under another name than the configured one.
func (c *identityChecker) checkName(m *placementv1.Map) error {
	cfg := &c.proc.cfg
	id, _ := c.storage.log.Identity()
	switch self := placement.NodeByID(m, id.NodeID); {
	case self == nil || self.Name == cfg.Name:
		return nil
	case self.ReplacedBy != 0:
		return fmt.Errorf("data directory %s belongs to node %d of cluster %s, which was replaced when a node with "+
			"an empty directory joined under its name: if that node is gone, empty this directory to rejoin; if a "+
			"shard needs these replicas for a quorum, start with name: %s",
			cfg.DataDir, self.Id, id.ClusterID, self.Name)
	default:
		return fmt.Errorf("data directory %s belongs to node %s of cluster %s, but this one is configured as %s: "+
			"give each node its own data_dir, or set name: %s",
			cfg.DataDir, self.Name, id.ClusterID, cfg.Name, self.Name)
	}
}

// checkRegion returns an error if m lists the node in another region than the configured one. Its replicas belong to
// the shards of that region.
func (c *identityChecker) checkRegion(m *placementv1.Map) error {
	cfg := &c.proc.cfg
	id, _ := c.storage.log.Identity()
	if self := placement.NodeByID(m, id.NodeID); self != nil && self.Region != cfg.Region {
		return fmt.Errorf("data directory %s belongs to node %s in region %s, but region is now %s: set region: %s, "+
			"or decommission the node and start it with an empty directory",
			cfg.DataDir, self.Name, self.Region, cfg.Region, self.Region)
	}
	return nil
}

// checkSeeds stops a newly started node whose configured gossip seeds belong to another cluster. Nodes of another
// cluster that are not seeds are ignored, so that only the misconfigured node exits.
func (c *identityChecker) checkSeeds() {
	for c.proc.uptime() < seedCheckPeriod && await.Sleep(c.proc.ctx, seedCheckInterval) {
		for _, g := range append(c.peers.gossip.Members(), c.peers.gossip.Strangers()...) {
			if g.ClusterID == "" || g.ClusterID == c.maps.get().ClusterId ||
				!slices.Contains(c.proc.cfg.Gossip.Join, g.Gossip) {
				continue
			}
			c.proc.fatal(fmt.Errorf("data directory %s belongs to cluster %s, but gossip.join names %s (node %s) of "+
				"another cluster, %s: correct gossip.join, or use an empty data directory",
				c.proc.cfg.DataDir, c.maps.get().ClusterId, g.Gossip, g.Name, g.ClusterID))
			return
		}
	}
}

// catchUpMap persists the cluster's newest map before any replica runs. See lifecycle.CatchUpTimeout.
func (c *identityChecker) catchUpMap() error {
	m, err := c.maps.load()
	if err != nil {
		return err
	}
	if newest := c.peers.newestMap(m); newest != m {
		c.proc.log.Info("fetched a newer placement map", "stored", m.Generation, "newest", newest.Generation)
		if err := c.maps.save(newest); err != nil {
			return err
		}
		return c.checkStoredAddress() // the newer map may list this node elsewhere
	}
	return nil
}
