// Package fork keeps servers apart if they belong to the same cluster but their placement maps have different
// histories, for example after a recovery from a node that was only cut off. It gathers the evidence for
// placement.CheckHistory, and rejects the calls between servers of different histories. See docs/internals/recovery.md.
package fork

import (
	"context"
	"fmt"
	"time"

	"github.com/mortise-lock/mortise/internal/network/relay"
	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/placement"
)

// Judge decides for one server which maps it may follow.
type Judge struct {
	Conns *relay.Pool
	// Timeout bounds each round of calls.
	Timeout time.Duration
	// LeaderlessMS is the server's own IdentifyResponse.meta_leaderless_ms. It is nil for a gateway.
	LeaderlessMS *uint64
}

// Check is placement.CheckHistory for a map that the node at the address from has sent. It makes calls only if that map
// has a recovery that own lacks. An error that does not wrap placement.ErrForked means that a call has failed.
func (j Judge) Check(ctx context.Context, own, other *placementv1.Map, from string) error {
	var callErr error
	err := placement.CheckHistory(own, other, func(r *placementv1.Recovery) bool {
		var sender *nodev1.IdentifyResponse
		sender, callErr = j.identify(ctx, from)
		return callErr == nil && j.keptQuorum(ctx, own, time.Duration(sender.UnixMs-r.UnixMs)*time.Millisecond)
	})
	if callErr != nil {
		return fmt.Errorf("ask %s for the age of its recovery: %w", from, callErr)
	}
	return err
}

// keptQuorum reports whether this server, or a node of the meta shard with its history, has known a leader since a
// recovery of the given age. It does not wait for the nodes that are known to be silent, as after a real loss.
func (j Judge) keptQuorum(ctx context.Context, own *placementv1.Map, age time.Duration) bool {
	kept := func(leaderlessMS *uint64) bool {
		return leaderlessMS != nil && placement.KeptQuorum(time.Duration(*leaderlessMS)*time.Millisecond, age)
	}
	if kept(j.LeaderlessMS) {
		return true
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	replicas := own.Shards[0].Replicas
	answers := make(chan bool, len(replicas))
	for _, replica := range replicas {
		address := j.Conns.Address(replica.Node, placement.NodeByID(own, replica.Node).GetAddress())
		if j.Conns.Silent(address) {
			answers <- false
			continue
		}
		go func() {
			r, err := j.identify(ctx, address)
			answers <- err == nil && r.ClusterId == own.ClusterId &&
				placement.Relate(own.Lineage, r.Lineage) != placement.Forked && kept(r.MetaLeaderlessMs)
		}()
	}
	for range replicas {
		if <-answers {
			return true
		}
	}
	return false
}

func (j Judge) identify(ctx context.Context, address string) (*nodev1.IdentifyResponse, error) {
	ctx, cancel := context.WithTimeout(ctx, j.Timeout)
	defer cancel()
	return nodev1.NewPeerServiceClient(j.Conns.ConnToAnyHistory(address)).Identify(ctx, &nodev1.IdentifyRequest{})
}
