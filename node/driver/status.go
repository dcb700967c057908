package driver

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"time"

	"github.com/mortise-lock/mortise/placement"
	"github.com/mortise-lock/mortise/placement/load"
	"github.com/mortise-lock/mortise/placement/planner"
	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
)

// PlacementStatus answers the call of that name.
func (d *Driver) PlacementStatus(context.Context, *placementv1.PlacementStatusRequest) (r *placementv1.PlacementStatusResponse, err error) {
	err = d.inOffice(func(o *office) error {
		now := d.env.Now()
		r = &placementv1.PlacementStatusResponse{LeaderNode: d.env.Node, LeaderUptimeMs: uint64((now - o.loads.Since()) / time.Millisecond),
			MapGeneration: o.m.Generation, Balance: settings(o.m), Notes: slices.Clone(o.notes), Events: slices.Clone(o.events)}
		for _, op := range o.m.Operators {
			r.Operators = append(r.Operators, o.operator(op))
		}
		for _, h := range o.m.Migrations {
			p := o.executor.MigrationProgress(o.m, h)
			r.Migrations = append(r.Migrations, &placementv1.MigrationStatus{Migration: h, Step: p.Step, NamesMoved: p.Moved, Names: p.Found})
		}
		for _, t := range o.executor.Transfers() {
			r.Transfers = append(r.Transfers, transferOf(t))
		}
		r.Nodes = o.nodes(now)
		return nil
	})
	return r, err
}

// GetMap returns the map if this node leads the meta shard, and UNAVAILABLE otherwise.
func (d *Driver) GetMap(context.Context, *placementv1.GetMapRequest) (r *placementv1.GetMapResponse, err error) {
	err = d.inOffice(func(o *office) error {
		r = &placementv1.GetMapResponse{Map: o.m}
		return nil
	})
	return r, err
}

// currentLoad returns a shard's load, or the zero value if no leader has reported it recently.
func (o *office) currentLoad(id uint32, now time.Duration) load.Shard {
	if l := o.loads.Shard(id); now-l.Heard < load.Absence {
		return l
	}
	return load.Shard{}
}

// settings are those in force.
func settings(m *placementv1.Map) *placementv1.Balance {
	b := placement.BalanceOf(m)
	return &placementv1.Balance{PausedBy: b.PausedBy, PauseReason: b.PauseReason, ReplaceAfterMs: uint64(b.ReplaceAfter.Milliseconds()),
		MaxIncomingPerNode: uint32(b.IncomingPerNode), MaxOperators: uint32(b.OperatorsInAll),
		Replicas: uint32(b.Replicas)}
}

func (o *office) operator(op *placementv1.Operator) *placementv1.OperatorStatus {
	p := o.executor.Progress(o.m, op)
	s := &placementv1.OperatorStatus{Operator: op, FromNodes: o.nodesOf(op.Shard, op.OldReplicas), ToNodes: o.nodesOf(op.Shard, op.NewReplicas),
		Step: p.Step, LagEntries: p.Lag}
	if p.Match > 0 {
		s.CaughtUpPercent = uint32(100 * float64(p.Match) / float64(p.Match+p.Lag))
	}
	return s
}

func (o *office) nodesOf(shard uint32, replicas []uint64) (nodes []uint64) {
	s := placement.ShardByID(o.m, shard)
	for _, id := range replicas {
		nodes = append(nodes, placement.ReplicaByID(s, id).GetNode())
	}
	return nodes
}

// nodes tells of each node whether it is free to go.
func (o *office) nodes(now time.Duration) []*placementv1.NodePlacement {
	picture := o.executor.Picture(now, o.m, o.loads)
	listed, leads := replicasListed(o.m), make(map[uint64]uint32)
	for _, s := range o.m.Shards {
		leads[o.currentLoad(s.Id, now).Leader]++
	}
	out := make([]*placementv1.NodePlacement, len(o.m.Nodes))
	for i, n := range o.m.Nodes {
		safe, why := planner.SafeToStop(picture, n.Id)
		out[i] = &placementv1.NodePlacement{Node: n.Id, HeartbeatAgeMs: uint64(o.loads.Silent(n.Id, now) / time.Millisecond), Reported: o.loads.Node(n.Id).Ever,
			Leaders: leads[n.Id], Replicas: o.stored[n.Id], ReplicasListed: listed[n.Id], SafeToStop: safe, UnsafeReason: strings.Join(why, "; "),
			Down: o.loads.Silent(n.Id, now) >= load.Absence}
	}
	return out
}

// Names that Loads tells of.
const (
	namesDefault = 20
	namesMost    = 1000
)

func ratesOf(r load.Rates) *placementv1.Rates {
	return &placementv1.Rates{Commands: r.Commands, Acquires: r.Acquires, Waits: r.Waits, Bytes: r.Bytes}
}

// Loads answers the call of that name.
func (d *Driver) Loads(_ context.Context, q *placementv1.LoadsRequest) (r *placementv1.LoadsResponse, err error) {
	err = d.inOffice(func(o *office) error {
		now := d.env.Now()
		r = new(placementv1.LoadsResponse)
		for _, n := range o.m.Nodes {
			l := o.loads.Node(n.Id)
			if now-l.Heard >= load.Absence {
				l = load.Node{} // averages do not decay without reports
			}
			r.Nodes = append(r.Nodes, &placementv1.NodeLoad{Node: n.Id, Recent: ratesOf(l.Fast), Minute: ratesOf(l.Slow),
				Reporting: l.Ever})
		}
		for _, s := range o.m.Shards {
			l, owned := o.currentLoad(s.Id, now), placement.Selectors(s)
			x := &placementv1.ShardLoad{Shard: s.Id, LeaderNode: l.Leader, Recent: ratesOf(l.Fast), Minute: ratesOf(l.Slow)}
			if h := o.loads.Histogram(s.Id); l.Seen > 0 && h != [load.Buckets]float64{} {
				x.Buckets = h[:]
			}
			r.Shards = append(r.Shards, x)
			for _, b := range l.Busiest {
				if _, ok := placement.SelectName(owned, b.Name); !ok {
					continue // a name stays in its former shard's counts for a minute after a migration
				}
				// What was counted within a moment would make rates of nothing.
				per := 1 / max(l.Window, time.Second).Seconds()
				r.Names = append(r.Names, &placementv1.NameLoad{Name: b.Name, Shard: s.Id, Rate: float64(b.Count) * per, ErrorBound: float64(b.Error) * per,
					Share: float64(b.Count) / float64(max(l.Counted, b.Count))})
			}
		}
		return nil
	})
	if err != nil {
		return nil, err
	}
	slices.SortFunc(r.Names, func(a, b *placementv1.NameLoad) int {
		return cmp.Or(cmp.Compare(b.Rate, a.Rate), cmp.Compare(a.Name, b.Name))
	})
	most := int(min(cmp.Or(q.Names, namesDefault), namesMost))
	r.Names = r.Names[:min(most, len(r.Names))]
	return r, nil
}
