package main

import (
	"cmp"
	"context"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/placement"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/shard"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
)

// StartMigration starts a migration that succeeds, or is cancelled if its source is shard 2. Splits and
// isolations create a new shard.
func (f *fakePlacement) StartMigration(
	_ context.Context, q *placementv1.StartMigrationRequest,
) (*placementv1.StartMigrationResponse, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	h := &placementv1.Migration{Id: f.m.NextOperatorId, Actor: "alice", Reason: q.Reason, StartedUnixMs: 1790000000123}
	f.m.NextOperatorId++
	switch {
	case q.GetSplit() != nil:
		h.Kind, h.FromShard = placementv1.MigrationKind_MIGRATION_KIND_SPLIT, q.GetSplit().Shard
		if h.FromShard == 0 {
			return nil, status.Error(codes.InvalidArgument, "shard: must not be 0, the meta shard: it has no names")
		}
		all := f.m.Shards[h.FromShard].Owns[0]
		h.Names = []*placementv1.Selector{
			{
				HashFirst: cmp.Or(q.GetSplit().GetAtHash(), all.HashFirst+(all.HashLast-all.HashFirst)/2+1),
				HashLast:  all.HashLast,
			},
		}
	case q.GetMerge() != nil:
		h.Kind, h.FromShard, h.ToShard = placementv1.MigrationKind_MIGRATION_KIND_MERGE, q.GetMerge().FromShard,
			q.GetMerge().ToShard
		h.Names = f.m.Shards[h.FromShard].Owns
	default:
		name := q.GetIsolate().Name
		hash := shard.HashName(name)
		h.Kind, h.FromShard, h.Names = placementv1.MigrationKind_MIGRATION_KIND_ISOLATE, uint32(hash>>63)+1,
			[]*placementv1.Selector{{HashFirst: hash, HashLast: hash}}
	}
	if h.ToShard == 0 {
		h.ToShard = uint32(len(f.m.Shards))
		f.m.Shards = append(f.m.Shards, &placementv1.Shard{
			Id: h.ToShard, Region: "main", Replicas: f.m.Shards[1].Replicas,
		})
	}
	f.m.Migrations = []*placementv1.Migration{h}
	f.m.Generation++
	f.next = func() {
		f.m.Migrations = nil
		if h.FromShard == 2 {
			f.addEvent(h.Id, "cancelled: no progress")
			return
		}
		from, to := f.m.Shards[h.FromShard], f.m.Shards[h.ToShard]
		owns := placement.Selectors(from)
		for _, s := range placement.DecodeSelectors(h.Names) {
			owns = shard.Without(owns, s)
		}
		from.Owns, to.Owns = placement.EncodeSelectors(owns), append(to.Owns, h.Names...)
		f.addEvent(h.Id, "done after 1.2s")
	}
	return &placementv1.StartMigrationResponse{Migration: proto.CloneOf(h)}, nil
}

// queues serves the Describe calls of hot names.
type queues struct {
	lockv1.UnimplementedLockServiceServer
}

func (queues) Describe(_ context.Context, q *lockv1.DescribeRequest) (*lockv1.DescribeResponse, error) {
	if q.Name == "a/8" {
		return nil, status.Error(codes.Unavailable, "shard 2 has no leader")
	}
	return &lockv1.DescribeResponse{Name: q.Name, Waiters: uint64(len(q.Name))}, nil
}
