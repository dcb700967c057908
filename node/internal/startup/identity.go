package startup

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/mortise-lock/mortise/internal/await"
	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/node/internal/directory"
	"github.com/mortise-lock/mortise/node/internal/process"
	"github.com/mortise-lock/mortise/node/internal/storage"
	"github.com/mortise-lock/mortise/placement"
)

const (
	// CloneCheckTimeout bounds CheckClone at startup. It is short because the check delays the start of a node whose
	// previous address drops packets.
	CloneCheckTimeout = 500 * time.Millisecond
	// BackgroundCloneCheckTimeout bounds CheckClone on a running node. It is long enough to reach a slow or distant
	// process, since the check then delays only the report of a new address.
	BackgroundCloneCheckTimeout = 10 * time.Second
	// CheckSeeds runs every seedCheckInterval during the first seedCheckPeriod of uptime.
	seedCheckInterval = 100 * time.Millisecond
	seedCheckPeriod   = 15 * time.Second
)

// IdentityChecker detects a data directory that was copied, or that belongs to another node or cluster.
type IdentityChecker struct {
	Proc    *process.Process
	Storage *storage.Dir
	Maps    *storage.Maps
	Peers   *directory.Directory
}

// CheckClone returns an error if an earlier process with this node's identity responds at address. Uptimes decide
// which one is earlier, so clock offsets do not matter. If the two started within one RTT of each other, this process
// may count as the clone.
func (c *IdentityChecker) CheckClone(address string, timeout time.Duration) error {
	// A failed check must not leave a shared connection to this node's own address in backoff.
	conns := directory.NewPool(c.Proc)
	defer conns.Close()
	ctx, cancel := context.WithTimeout(c.Proc.Ctx, timeout)
	defer cancel()
	id, _ := c.Storage.Log.Identity()
	uptime := c.Proc.UptimeMS()
	r, err := nodev1.NewPeerServiceClient(conns.Conn(address)).Identify(ctx, &nodev1.IdentifyRequest{})
	if err != nil || r.ClusterId != id.ClusterID || r.Node != id.NodeID ||
		r.Process == c.Proc.ID || r.UptimeMs < uptime {
		return nil
	}
	return fmt.Errorf("node %d of cluster %s is already running at %s, so data directory %s is a copy: "+
		"to add a node, start it with an empty directory and a new name",
		id.NodeID, id.ClusterID, address, c.Proc.Config.DataDir)
}

// CheckStoredAddress runs CheckClone on this node's address in the stored map, if there is one.
func (c *IdentityChecker) CheckStoredAddress() error {
	id, known := c.Storage.Log.Identity()
	if !known {
		return nil
	}
	m, err := c.Maps.Load()
	if self := placement.KnownNode(m, id.NodeID); self != nil {
		return c.CheckClone(self.Address, cmp.Or(c.Proc.Config.CloneTimeout, CloneCheckTimeout))
	}
	return err
}

// CheckName returns an error if m lists the directory's node under another name than the configured one.
func (c *IdentityChecker) CheckName(m *placementv1.Map) error {
	cfg := &c.Proc.Config
	id, _ := c.Storage.Log.Identity()
	switch self := placement.KnownNode(m, id.NodeID); {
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

// CheckRegion returns an error if m lists the node in another region than the configured one. Its replicas belong to
// the shards of that region.
func (c *IdentityChecker) CheckRegion(m *placementv1.Map) error {
	cfg := &c.Proc.Config
	id, _ := c.Storage.Log.Identity()
	if self := placement.KnownNode(m, id.NodeID); self != nil && self.Region != cfg.Region {
		return fmt.Errorf("data directory %s belongs to node %s in region %s, but region is now %s: set region: %[3]s "+
			"and start it; to change its region after that, %[5]s", cfg.DataDir, self.Name, self.Region,
			cfg.Region, placement.RegionChangeSteps(self.Name, cfg.Region))
	}
	return nil
}

// CheckSeeds stops a newly started node whose configured gossip seeds belong to another cluster. Nodes of another
// cluster that are not seeds are ignored, so that only the misconfigured node exits.
func (c *IdentityChecker) CheckSeeds() {
	for c.Proc.Uptime() < seedCheckPeriod && await.Sleep(c.Proc.Ctx, seedCheckInterval) {
		for _, g := range append(c.Peers.Gossip.Members(), c.Peers.Gossip.Strangers()...) {
			if g.ClusterID == "" || g.ClusterID == c.Maps.Get().ClusterId ||
				!slices.Contains(c.Proc.Config.Gossip.Join, g.Gossip) {
				continue
			}
			c.Proc.Fatal(fmt.Errorf("data directory %s belongs to cluster %s, but gossip.join names %s (node %s) of "+
				"another cluster, %s: correct gossip.join, or use an empty data directory",
				c.Proc.Config.DataDir, c.Maps.Get().ClusterId, g.Gossip, g.Name, g.ClusterID))
			return
		}
	}
}

// CatchUpMap persists the cluster's newest map before any replica runs. See lifecycle.CatchUpTimeout.
func (c *IdentityChecker) CatchUpMap() error {
	m, err := c.Maps.Load()
	if err != nil {
		return err
	}
	if newest := c.Peers.NewestMap(m); newest != m {
		c.Proc.Log.Info("fetched a newer placement map", "stored", m.Generation, "newest", newest.Generation)
		if err := c.Maps.Save(newest); err != nil {
			return err
		}
		return c.CheckStoredAddress() // the newer map may list this node elsewhere
	}
	return nil
}
