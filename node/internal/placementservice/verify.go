package placementservice

import (
	"context"
	"fmt"
	"sync"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/mortise-lock/mortise/internal/network/rpc"
	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/node/internal/directory"
	"github.com/mortise-lock/mortise/node/internal/storage"
	"github.com/mortise-lock/mortise/placement"
)

// maxVerifyRounds bounds the indexes that VerifyShard tries.
const maxVerifyRounds = 16

// VerifyShard implements PlacementService.
//
// A replica keeps no earlier states, so all replicas must learn of the index before they apply the next entry. Each
// round therefore proposes the highest applied index plus a margin. The margin grows when a replica has passed the
// index, and returns to zero when the log does not reach it. This needs no log entry, and thus no quorum.
func (a *Service) VerifyShard(
	ctx context.Context, q *placementv1.VerifyShardRequest,
) (*placementv1.VerifyShardResponse, error) {
	m := a.Maps.Get()
	if m == nil {
		return nil, a.Peers.NoClusterError()
	}
	s := placement.ShardByID(m, q.Shard)
	if s == nil {
		return nil, status.Errorf(codes.NotFound, "shard: there is no shard %d", q.Shard)
	}
	v := verification{maps: a.Maps, peers: a.Peers, m: m, shard: s, failed: make([]error, len(s.Replicas))}
	for round, margin := 0, uint64(0); round < maxVerifyRounds && ctx.Err() == nil; round++ {
		highest := v.mostAdvanced(ctx).GetAppliedIndex()
		if highest == 0 {
			return v.response(0, nil), nil
		}
		switch results, passed, reached := v.hashAll(ctx, highest+margin); {
		case passed:
			margin = 4*margin + 1
		case !reached:
			margin = 0
		default:
			resp := v.response(highest+margin, results)
			return resp, v.compareOwnership(ctx, resp)
		}
	}
	return nil, status.Errorf(codes.Aborted, "shard %d: the replicas did not meet at one index; try again", q.Shard)
}

// verification is the state of one VerifyShard call. Its slices are in the order of shard.Replicas.
type verification struct {
	maps   *storage.Maps
	peers  *directory.Directory
	m      *placementv1.Map
	shard  *placementv1.Shard
	failed []error // a replica that has failed is not called again
}

// callAll calls HashReplica on all replicas concurrently, and passes each result to receive.
func (v *verification) callAll(
	ctx context.Context, index uint64, receive func(i int, r *nodev1.HashReplicaResponse, err error),
) {
	var mu sync.Mutex
	var wg sync.WaitGroup
	for i, replica := range v.shard.Replicas {
		if v.failed[i] != nil {
			continue
		}
		wg.Go(func() {
			q := &nodev1.HashReplicaRequest{
				ClusterId: v.m.ClusterId, Shard: v.shard.Id, Replica: replica.Id, Index: index,
			}
			r, err := nodev1.NewPeerServiceClient(v.peers.ConnByID(replica.Node)).HashReplica(ctx, q)
			mu.Lock()
			defer mu.Unlock()
			receive(i, r, err)
		})
	}
	wg.Wait()
}

// mostAdvanced returns the response of the replica with the highest applied index, or nil if none responds.
func (v *verification) mostAdvanced(ctx context.Context) (best *nodev1.HashReplicaResponse) {
	ctx, cancel := context.WithTimeout(ctx, statusTimeout)
	defer cancel()
	v.callAll(ctx, 0, func(i int, r *nodev1.HashReplicaResponse, err error) {
		v.failed[i] = err
		if r.GetAppliedIndex() > best.GetAppliedIndex() {
			best = r
		}
	})
	return best
}

// compareOwnership adds the differences between the shard's names and the map to resp. A difference counts only if the
// newest map after the read has the same entry for the shard as a map from before. Otherwise a migration explains it.
func (v *verification) compareOwnership(ctx context.Context, resp *placementv1.VerifyShardResponse) error {
	id, before := v.shard.Id, v.m
	for range maxVerifyRounds {
		owns, responded := placement.DecodeSelectors(v.mostAdvanced(ctx).GetOwns()), 0
		for _, err := range v.failed {
			if err == nil {
				responded++
			}
		}
		unlisted, missing := placement.CompareOwnership(before, id, owns)
		if responded <= len(v.failed)/2 || len(unlisted)+len(missing) == 0 {
			return nil
		}
		after := v.peers.NewestMap(before)
		if local := v.maps.Get(); local.Generation > after.Generation {
			after = local
		}
		if placement.ShardByID(after, id).GetGeneration() == placement.ShardByID(before, id).GetGeneration() &&
			placement.MigrationOf(after, id).GetId() == placement.MigrationOf(before, id).GetId() {
			resp.Unlisted, resp.Missing = placement.EncodeSelectors(unlisted), placement.EncodeSelectors(missing)
			return nil
		}
		before = after
	}
	return status.Errorf(codes.Aborted, "shard %d: its names kept changing; try again", id)
}

// hashAll requests the hashes at index. It reports whether any replica had passed the index, which ends the round, and
// whether any reached it.
func (v *verification) hashAll(
	ctx context.Context, index uint64,
) (results []*nodev1.HashReplicaResponse, passed, reached bool) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	results = make([]*nodev1.HashReplicaResponse, len(v.shard.Replicas))
	v.callAll(ctx, index, func(i int, r *nodev1.HashReplicaResponse, err error) {
		results[i] = r
		switch {
		case passed:
		case err != nil:
			v.failed[i] = err
		case r.Hash != nil:
			reached = true
		case r.AppliedIndex >= index:
			passed = true
			cancel()
		}
	})
	return results, passed, reached
}

func (v *verification) response(index uint64, results []*nodev1.HashReplicaResponse) *placementv1.VerifyShardResponse {
	resp := &placementv1.VerifyShardResponse{Index: index}
	for i, replica := range v.shard.Replicas {
		h := &placementv1.ReplicaHash{Replica: replica.Id, Node: placement.NodeName(v.m, replica.Node)}
		if err := v.failed[i]; err != nil {
			h.Error = rpc.Cause(err)
		} else {
			h.Hash = results[i].Hash
			if h.Hash == nil {
				h.Error = fmt.Sprintf("the replica is behind, at index %d", results[i].AppliedIndex)
			}
		}
		resp.Replicas = append(resp.Replicas, h)
	}
	return resp
}
