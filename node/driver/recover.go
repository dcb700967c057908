package driver

import (
	"context"
	"fmt"

	"github.com/mortise-lock/mortise/placement"
	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
)

// RecoverShards answers the call of that name for lock shards. Whether most of their
// replicas are lost was found out before.
func (d *Driver) RecoverShards(ctx context.Context, q *placementv1.RecoverShardsRequest) (*placementv1.RecoverShardsResponse, error) {
	r := new(placementv1.RecoverShardsResponse)
	for _, s := range q.Survivors {
		m, err := d.env.Propose(ctx, placement.RecoverShard{Shard: s.Shard, Replica: s.Replica})
		if err != nil {
			return nil, err
		}
		r.MapGeneration = m.Generation
		on := placement.NodeByID(m, placement.ShardByID(m, s.Shard).Replicas[0].Node)
		d.told(&s.Shard, 0, q.Actor, fmt.Sprintf("let the replica on %s go on alone, without what only the lost ones knew", on.GetName()), q.Reason)
	}
	return r, nil
}
