package host

import (
	"cmp"
	"context"
	"fmt"
	"time"

	nodev1 "github.com/mortise-lock/mortise/proto/mortise/node/v1"
)

const (
	// cloneProbeTimeout is short because it delays the start of a node whose previous address drops packets.
	cloneProbeTimeout = 500 * time.Millisecond
	// backgroundCloneProbeTimeout allows for a slow or distant original. It delays only the report of a new address.
	backgroundCloneProbeTimeout = 10 * time.Second
)

// checkClone returns an error if an earlier process with this node's identity responds at address. Uptimes decide
// which one is earlier, so clock offsets do not matter; within one RTT the caller yields.
func (n *Node) checkClone(address string, timeout time.Duration) error {
	// A failed probe must not leave a shared connection to this node's own address in backoff.
	conns := peerConns{n: n}
	defer conns.close()
	ctx, cancel := context.WithTimeout(n.ctx, timeout)
	defer cancel()
	id, _ := n.store.Identity()
	uptime := n.uptimeMS()
	r, err := nodev1.NewPeerServiceClient(conns.get(address)).Identify(ctx, &nodev1.IdentifyRequest{})
	if err != nil || r.ClusterId != id.ClusterID || r.Node != id.NodeID ||
		r.Process == n.process || r.UptimeMs < uptime {
		return nil
	}
	return fmt.Errorf("node %d of cluster %s is already running at %s, so data directory %s is a copy: "+
		"to add a node, start it with an empty directory and a new name",
		id.NodeID, id.ClusterID, address, n.cfg.DataDir)
}

// checkStoredAddress runs checkClone on this node's address in the stored map, if there is one.
func (n *Node) checkStoredAddress() error {
	id, known := n.store.Identity()
	if !known {
		return nil
	}
	m, err := n.loadMap()
	if self := nodeOf(m, id.NodeID); self != nil {
		return n.checkClone(self.Address, cmp.Or(n.cfg.cloneTimeout, cloneProbeTimeout))
	}
	return err
}

// Identify implements PeerService.
func (s peerService) Identify(context.Context, *nodev1.IdentifyRequest) (*nodev1.IdentifyResponse, error) {
	id, _ := s.n.store.Identity()
	return &nodev1.IdentifyResponse{
		ClusterId: id.ClusterID, Node: id.NodeID, Process: s.n.process, UptimeMs: s.n.uptimeMS()}, nil
}
