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

// PlacementStatus returns the changes in progress, the recent events and the state of each node.
func (d *Driver) PlacementStatus(
	context.Context, *placementv1.PlacementStatusRequest,
) (r *placementv1.PlacementStatusResponse, err error) {
	err = d.withTerm(func(lt *leaderTerm) error {
		now := d.env.Now()
		r = &placementv1.PlacementStatusResponse{
			LeaderNode: d.env.Node, LeaderUptimeMs: uint64((now - lt.ctl.Loads.Since()) / time.Millisecond),
			MapGeneration: lt.ctl.Map.Generation, Balance: balanceSettings(lt.ctl.Map),
			Notes: slices.Clone(lt.ctl.Notes), Events: slices.Clone(lt.events),
		}
		for _, op := range lt.ctl.Map.Operators {
			r.Operators = append(r.Operators, lt.operatorStatus(op))
		}
		for _, h := range lt.ctl.Map.Migrations {
			p := lt.ctl.Executor.MigrationProgress(lt.ctl.Map, h)
			r.Migrations = append(r.Migrations, &placementv1.MigrationStatus{
				Migration: h, Step: p.Step, NamesMoved: p.NamesMoved, Names: p.NamesTotal,
			})
		}
		for _, t := range lt.ctl.Executor.Transfers() {
			r.Transfers = append(r.Transfers, transferOf(t))
		}
		r.Nodes = lt.nodeStatuses(now)
		return nil
	})
	return r, err
}

// GetMap returns the map if this node leads the meta shard, and UNAVAILABLE otherwise.
func (d *Driver) GetMap(context.Context, *placementv1.GetMapRequest) (r *placementv1.GetMapResponse, err error) {
	err = d.withTerm(func(lt *leaderTerm) error {
		r = &placementv1.GetMapResponse{Map: lt.ctl.Map}
		return nil
	})
	return r, err
}

// currentLoad returns a shard's load, or the zero value if no leader has reported it recently.
func (lt *leaderTerm) currentLoad(id uint32, now time.Duration) load.Shard {
	if l := lt.ctl.Loads.Shard(id); now-l.LastReport < load.HeartbeatTimeout {
		return l
	}
	return load.Shard{}
}

// balanceSettings returns the effective balancer settings, with defaults filled in.
func balanceSettings(m *placementv1.Map) *placementv1.Balance {
	b := placement.BalanceOf(m)
	return &placementv1.Balance{
		PausedBy: b.PausedBy, PauseReason: b.PauseReason, ReplaceAfterMs: uint64(b.ReplaceAfter.Milliseconds()),
		MaxIncomingPerNode: uint32(b.MaxIncomingPerNode), MaxOperators: uint32(b.MaxOperators),
		Replicas: uint32(b.Replicas),
	}
}

func (lt *leaderTerm) operatorStatus(op *placementv1.Operator) *placementv1.OperatorStatus {
	p := lt.ctl.Executor.Progress(lt.ctl.Map, op)
	s := &placementv1.OperatorStatus{
		Operator: op, FromNodes: lt.nodesOf(op.Shard, op.OldReplicas),
		ToNodes: lt.nodesOf(op.Shard, op.NewReplicas), Step: p.Step, LagEntries: p.Lag,
	}
	if p.Match > 0 {
		s.CaughtUpPercent = uint32(100 * float64(p.Match) / float64(p.Match+p.Lag))
	}
	return s
}

func (lt *leaderTerm) nodesOf(shard uint32, replicas []uint64) (nodes []uint64) {
	s := placement.ShardByID(lt.ctl.Map, shard)
	for _, id := range replicas {
		nodes = append(nodes, placement.ReplicaByID(s, id).GetNode())
	}
	return nodes
}

// nodeStatuses returns each node's liveness, its replica and leader counts, and whether it is safe to stop.
func (lt *leaderTerm) nodeStatuses(now time.Duration) []*placementv1.NodePlacement {
	state := lt.ctl.Executor.ClusterState(now, lt.ctl.Map, lt.ctl.Loads)
	listed, leads := lt.ctl.ListedReplicas(), make(map[uint64]uint32)
	for _, s := range lt.ctl.Map.Shards {
		leads[lt.currentLoad(s.Id, now).Leader]++
	}
	out := make([]*placementv1.NodePlacement, len(lt.ctl.Map.Nodes))
	for i, n := range lt.ctl.Map.Nodes {
		safe, why := planner.SafeToStop(state, n.Id)
		out[i] = &placementv1.NodePlacement{
			Node: n.Id, HeartbeatAgeMs: uint64(lt.ctl.Loads.HeartbeatAge(n.Id, now) / time.Millisecond),
			Reported: lt.ctl.Loads.Node(n.Id).Reported, Leaders: leads[n.Id],
			Replicas: lt.ctl.StoredReplicas[n.Id], ReplicasListed: listed[n.Id], SafeToStop: safe,
			UnsafeReason: strings.Join(why, "; "),
			Down:         lt.ctl.Loads.HeartbeatAge(n.Id, now) >= load.HeartbeatTimeout,
		}
	}
	return out
}

// The default and maximum number of hot names that Loads returns.
const (
	defaultHotNames = 20
	maxHotNames     = 1000
)

func ratesOf(r load.Rates) *placementv1.Rates {
	return &placementv1.Rates{Commands: r.Commands, Acquires: r.Acquires, Waits: r.Waits, Bytes: r.Bytes}
}

// Loads returns the request rates of all nodes and shards, and the hottest names.
func (d *Driver) Loads(_ context.Context, q *placementv1.LoadsRequest) (r *placementv1.LoadsResponse, err error) {
	limit := int(min(cmp.Or(q.Names, defaultHotNames), maxHotNames))
	err = d.withTerm(func(lt *leaderTerm) error {
		now := d.env.Now()
		r = &placementv1.LoadsResponse{FastNames: lt.fastNames.Top(now, limit)}
		for _, n := range lt.ctl.Map.Nodes {
			l := lt.ctl.Loads.Node(n.Id)
			if now-l.LastReport >= load.HeartbeatTimeout {
				l = load.Node{} // show no load: without reports the averages keep their last values
			}
			r.Nodes = append(r.Nodes, &placementv1.NodeLoad{
				Node: n.Id, Recent: ratesOf(l.Fast), Minute: ratesOf(l.Slow), Reporting: l.Reported,
			})
		}
		for _, s := range lt.ctl.Map.Shards {
			l, owned := lt.currentLoad(s.Id, now), placement.Selectors(s)
			x := &placementv1.ShardLoad{
				Shard: s.Id, LeaderNode: l.Leader, Recent: ratesOf(l.Fast), Minute: ratesOf(l.Slow),
			}
			if h := lt.ctl.Loads.Histogram(s.Id); l.Seen > 0 && h != [load.Buckets]float64{} {
				x.Buckets = h[:]
			}
			r.Shards = append(r.Shards, x)
			for _, b := range l.Busiest {
				if _, ok := placement.SelectName(owned, b.Name); !ok {
					continue // a name stays in its former shard's counts for a minute after a migration
				}
				// Dividing by a period shorter than a second would inflate the rates.
				per := 1 / max(l.Window, time.Second).Seconds()
				detail := l.Details[b.Name]
				r.Names = append(r.Names, &placementv1.NameLoad{
					Name: b.Name, Shard: s.Id, Rate: float64(b.Count) * per, ErrorBound: float64(b.Error) * per,
					Share:         float64(b.Count) / float64(max(l.Counted, b.Count)),
					BusiestClient: detail.BusiestClient, MeanWaitMs: detail.MeanWait.Seconds() * 1e3,
					RejectedRate: detail.RejectedRate,
				})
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
	r.Names = r.Names[:min(limit, len(r.Names))]
	return r, nil
}
