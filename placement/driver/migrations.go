package driver

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/placement"
	"github.com/mortise-lock/mortise/placement/driver/planner"
	"github.com/mortise-lock/mortise/placement/load"
	"github.com/mortise-lock/mortise/shard"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// StartMigration starts a split, a merge or the isolation of a name. It returns once the map records the
// migration.
func (d *Driver) StartMigration(
	ctx context.Context, q *placementv1.StartMigrationRequest,
) (*placementv1.StartMigrationResponse, error) {
	if err := CheckActor(q.Actor, q.Reason); err != nil {
		return nil, err
	}
	var c *placementv1.BeginMigrationCommand
	var earlier *placementv1.AppliedRequest
	err := d.withTerm(func(lt *leaderTerm) (err error) {
		if earlier = RequestOf(ctx).Applied(lt.ctl.Map); earlier != nil {
			return nil
		}
		switch kind := q.Kind.(type) {
		case *placementv1.StartMigrationRequest_Split:
			c, err = lt.split(kind.Split)
		case *placementv1.StartMigrationRequest_Merge:
			c, err = lt.merge(kind.Merge)
		case *placementv1.StartMigrationRequest_Isolate:
			c, err = lt.isolate(kind.Isolate.GetName())
		default:
			err = invalid("kind", "must be split, merge or isolate")
		}
		return err
	})
	if err != nil {
		return nil, err
	}
	if earlier != nil {
		return &placementv1.StartMigrationResponse{Migration: earlier.Migration}, nil
	}
	c.Actor, c.Reason, c.StartedUnixMs = q.Actor, q.Reason, unixMS()
	m, err := d.env.Propose(ctx, c)
	if err != nil {
		return nil, err
	}
	// m may already include the end of the migration. A call without a request ID has no record.
	mig := cmp.Or(RequestOf(ctx).Applied(m).GetMigration(), placement.MigrationOf(m, c.FromShard))
	if mig == nil {
		return nil, status.Error(codes.Aborted,
			"the migration started and has already ended; see mortise shard balance history")
	}
	text := fmt.Sprintf("started a migration to shard %d", mig.ToShard)
	if name := q.GetIsolate().GetName(); name != "" {
		text = fmt.Sprintf("started isolating lock %s in shard %d", name, mig.ToShard)
	}
	d.recordAction(&c.FromShard, mig.Id, q.Actor, text, q.Reason)
	return &placementv1.StartMigrationResponse{Migration: mig}, nil
}

func invalid(field, format string, args ...any) error {
	return status.Error(codes.InvalidArgument, field+": "+fmt.Sprintf(format, args...))
}

// sourceShard returns the shard with the given ID. If the shard does not exist or owns no names, it returns
// INVALID_ARGUMENT for the named request field.
func (lt *leaderTerm) sourceShard(field string, id uint32) (*placementv1.Shard, error) {
	s := placement.ShardByID(lt.ctl.Map, id)
	switch {
	case s == nil:
		return nil, invalid(field, "there is no shard %d", id)
	case id == 0:
		return nil, invalid(field, "must not be 0, the meta shard: it has no names")
	case len(s.Owns) == 0:
		return nil, invalid(field, "must own names; shard %d is an empty spare", id)
	}
	return s, nil
}

func (lt *leaderTerm) split(q *placementv1.SplitShard) (*placementv1.BeginMigrationCommand, error) {
	s, err := lt.sourceShard("shard", q.GetShard())
	if err != nil {
		return nil, err
	}
	if q.ExpectedGeneration != nil && *q.ExpectedGeneration != s.Generation {
		return nil, status.Errorf(codes.Aborted, "the names of shard %d have changed since the request was made, "+
			"possibly because an earlier attempt of it succeeded; see mortise shard balance history", s.Id)
	}
	names := planner.SplitAt(lt.ctl.Loads, lt.ctl.Map, s.Id)
	if names == nil {
		return nil, invalid("shard", "must own more than one name; shard %d owns a single lock, which cannot be split",
			s.Id)
	}
	if q.AtHash != nil {
		owned := placement.Selectors(s)
		names = placement.SelectFrom(owned, *q.AtHash)
		sameStart := func(a, b shard.Selector) bool { return a.HashFirst == b.HashFirst }
		if len(names) == 0 || slices.EqualFunc(names, owned, sameStart) {
			return nil, invalid("at_hash", "must lie inside the hash range of shard %d; %016x does not", s.Id,
				*q.AtHash)
		}
	}
	return &placementv1.BeginMigrationCommand{
		Kind: placementv1.MigrationKind_MIGRATION_KIND_SPLIT, FromShard: s.Id, Names: placement.EncodeSelectors(names),
		BootstrapNode: lt.bootstrapNode(s),
	}, nil
}

func (lt *leaderTerm) merge(q *placementv1.MergeShards) (*placementv1.BeginMigrationCommand, error) {
	from, err := lt.sourceShard("from_shard", q.GetFromShard())
	if err != nil {
		return nil, err
	}
	if q.GetToShard() == 0 {
		return nil, invalid("to_shard", "must be a lock shard (1 or higher)")
	}
	return &placementv1.BeginMigrationCommand{
		Kind: placementv1.MigrationKind_MIGRATION_KIND_MERGE, FromShard: from.Id, ToShard: q.GetToShard(),
		Names: from.Owns,
	}, nil
}

func (lt *leaderTerm) isolate(name string) (*placementv1.BeginMigrationCommand, error) {
	if err := shard.ValidateName(name); err != nil {
		return nil, status.Error(codes.InvalidArgument, err.Error())
	}
	r, err := placement.RouterFromMap(lt.ctl.Map)
	if err != nil {
		return nil, status.Error(codes.Internal, err.Error())
	}
	id, ok := r.Route(name)
	if !ok {
		return nil, status.Errorf(codes.Unavailable, "name: no shard currently owns %q", name)
	}
	s := placement.ShardByID(lt.ctl.Map, uint32(id))
	owned := placement.Selectors(s)
	isolated, _ := placement.SelectName(owned, name)
	if len(owned) == 1 && owned[0].HashFirst == owned[0].HashLast {
		return nil, invalid("name", "%q is already isolated in shard %d", name, s.Id)
	}
	return &placementv1.BeginMigrationCommand{
		Kind: placementv1.MigrationKind_MIGRATION_KIND_ISOLATE, FromShard: s.Id,
		Names:         placement.EncodeSelectors([]shard.Selector{isolated}),
		BootstrapNode: lt.bootstrapNode(s),
	}, nil
}

// bootstrapNode chooses the node for the bootstrap replica of a shard split off from s, among the active
// nodes that host s. It prefers live nodes, because the new shard has no other replica at first, and then the
// leader's node, where the migration needs no network hop.
func (lt *leaderTerm) bootstrapNode(s *placementv1.Shard) (best uint64) {
	lead, now, top := lt.ctl.Loads.Shard(s.Id).Leader, lt.d.env.Now(), 0
	for _, r := range s.Replicas {
		if !placement.Active(placement.NodeByID(lt.ctl.Map, r.Node)) {
			continue
		}
		rank := 1
		if r.Node == lead {
			rank++
		}
		if lt.ctl.Loads.ReportAge(r.Node, now) < load.ReportTimeout {
			rank += 2
		}
		if rank > top {
			best, top = r.Node, rank
		}
	}
	return best
}
