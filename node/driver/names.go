package driver

import (
	"context"
	"fmt"
	"slices"

	"github.com/mortise-lock/mortise/placement"
	"github.com/mortise-lock/mortise/placement/load"
	"github.com/mortise-lock/mortise/placement/planner"
	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/shard"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// StartMigration answers the call of that name.
func (d *Driver) StartMigration(ctx context.Context, q *placementv1.StartMigrationRequest) (*placementv1.StartMigrationResponse, error) {
	if err := author(q.Actor, q.Reason, true); err != nil {
		return nil, err
	}
	var c placement.BeginMigration
	err := d.inOffice(func(o *office) (err error) {
		switch what := q.Kind.(type) {
		case *placementv1.StartMigrationRequest_Split:
			c, err = o.split(what.Split)
		case *placementv1.StartMigrationRequest_Merge:
			c, err = o.merge(what.Merge)
		case *placementv1.StartMigrationRequest_Isolate:
			c, err = o.isolate(what.Isolate.GetName())
		default:
			err = invalid("what", "must be split, merge or isolate")
		}
		return err
	})
	if err != nil {
		return nil, err
	}
	c.By, c.Reason, c.StartedUnixMS = q.Actor, q.Reason, unixMS()
	m, err := d.env.Propose(ctx, c)
	if err != nil {
		return nil, err
	}
	h := placement.MigrationOf(m, c.From)
	if h == nil { // a later change of the map was seen at once
		return nil, status.Errorf(codes.Aborted, "shard %d: the migration was begun and is over already; mortise shard balance history tells how", c.From)
	}
	text := fmt.Sprintf("moves names to shard %d", h.ToShard)
	if name := q.GetIsolate().GetName(); name != "" {
		text = fmt.Sprintf("moves the name %s to shard %d, for itself", name, h.ToShard)
	}
	d.told(&c.From, h.Id, q.Actor, text, q.Reason)
	return &placementv1.StartMigrationResponse{Migration: h}, nil
}

func invalid(field, format string, args ...any) error {
	return status.Error(codes.InvalidArgument, field+": "+fmt.Sprintf(format, args...))
}

// owner finds a shard that has names to give.
func (o *office) owner(field string, id uint32) (*placementv1.Shard, error) {
	s := placement.ShardByID(o.m, id)
	switch {
	case s == nil:
		return nil, invalid(field, "there is no shard %d", id)
	case id == 0:
		return nil, invalid(field, "must not be 0, the meta shard: it has no names")
	case len(s.Owns) == 0:
		return nil, invalid(field, "must have names; shard %d has none, and is a spare for the next split", id)
	}
	return s, nil
}

func (o *office) split(q *placementv1.SplitShard) (c placement.BeginMigration, err error) {
	s, err := o.owner("shard", q.GetShard())
	if err != nil {
		return c, err
	}
	names := planner.SplitAt(o.loads, o.m, s.Id)
	if names == nil {
		return c, invalid("shard", "must have more than one name; shard %d has one alone, which can't be divided: spread it over finer names", s.Id)
	}
	if q.AtHash != nil {
		owned := placement.Selectors(s)
		if names = placement.SelectFrom(owned, *q.AtHash); len(names) == 0 || slices.EqualFunc(names, owned, func(a, b shard.Selector) bool { return a.HashFirst == b.HashFirst }) {
			return c, invalid("at_hash", "must divide the hashes of shard %d; %016x does not", s.Id, *q.AtHash)
		}
	}
	return placement.BeginMigration{Kind: placementv1.MigrationKind_MIGRATION_KIND_SPLIT, From: s.Id, Names: names, Founder: o.founder(s)}, nil
}

func (o *office) merge(q *placementv1.MergeShards) (c placement.BeginMigration, err error) {
	from, err := o.owner("from_shard", q.GetFromShard())
	if err != nil {
		return c, err
	}
	if q.GetToShard() == 0 {
		return c, invalid("to_shard", "must be a lock shard, from 1")
	}
	return placement.BeginMigration{Kind: placementv1.MigrationKind_MIGRATION_KIND_MERGE, From: from.Id, To: q.GetToShard(), Names: placement.Selectors(from)}, nil
}

func (o *office) isolate(name string) (c placement.BeginMigration, err error) {
	if err := shard.ValidateName(name); err != nil {
		return c, status.Error(codes.InvalidArgument, err.Error())
	}
	r, err := placement.RouterFromMap(o.m)
	if err != nil {
		return c, status.Error(codes.Internal, err.Error())
	}
	id, ok := r.Route(name)
	if !ok {
		return c, status.Errorf(codes.Unavailable, "name: no shard has %q just now", name)
	}
	s := placement.ShardByID(o.m, uint32(id))
	owned := placement.Selectors(s)
	alone, _ := placement.SelectName(owned, name)
	if len(owned) == 1 && owned[0].HashFirst == owned[0].HashLast {
		return c, invalid("name", "must share its shard with others; %q has shard %d to itself", name, s.Id)
	}
	return placement.BeginMigration{Kind: placementv1.MigrationKind_MIGRATION_KIND_ISOLATE, From: s.Id, Names: []shard.Selector{alone}, Founder: o.founder(s)}, nil
}

// founder is the node that begins a shard which is made for names of this one: its
// leader's, so that they go nowhere but through memory, or else one that has a
// replica of it. The leader of late may be dead by now, and with it a shard that has
// nobody else yet. The map rejects a node that is about to leave.
func (o *office) founder(s *placementv1.Shard) (best uint64) {
	lead, now, top := o.loads.Shard(s.Id).Leader, o.d.env.Now(), 0
	for _, r := range s.Replicas {
		if !placement.Active(placement.NodeByID(o.m, r.Node)) {
			continue
		}
		rank := 1
		if r.Node == lead {
			rank++
		}
		if o.loads.Silent(r.Node, now) < load.Absence {
			rank += 2
		}
		if rank > top {
			best, top = r.Node, rank
		}
	}
	return best
}
