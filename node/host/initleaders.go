package host

import (
	"context"
	"sync"
	"time"

	"github.com/mortise-lock/mortise/placement"
	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
)

const (
	spreadLeadersTimeout     = 10 * time.Second
	spreadLeadersBackoff     = 200 * time.Millisecond
	spreadLeadersConcurrency = 32
)

// spreadLeaders transfers each lock shard of a new cluster to its preferred leader. Nodes bootstrap in order, so the
// first one wins most elections, and the balancer would correct that only after a minute, under load. It is best
// effort and uses at most half of the time that ctx has left.
func (a admin) spreadLeaders(ctx context.Context, m *placementv1.Map) {
	timeout := spreadLeadersTimeout
	if deadline, ok := ctx.Deadline(); ok {
		timeout = min(timeout, time.Until(deadline)/2)
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	var wg sync.WaitGroup
	slots := make(chan struct{}, spreadLeadersConcurrency)
	for _, s := range m.Shards[1:] {
		if len(s.Replicas) == 1 {
			continue
		}
		// The target hosts a replica, so it knows the leader and forwards the request there.
		q := &placementv1.TransferLeaderRequest{Shard: s.Id, ToNode: placement.PreferredLeader(s)}
		target := placementv1.NewPlacementServiceClient(a.n.peers.get(nodeOf(m, q.ToNode).Address))
		slots <- struct{}{}
		wg.Go(func() {
			defer func() { <-slots }()
			for ctx.Err() == nil {
				if _, err := target.TransferLeader(ctx, q); err == nil {
					return
				}
				select {
				case <-ctx.Done():
				case <-time.After(spreadLeadersBackoff):
				}
			}
		})
	}
	wg.Wait()
}
