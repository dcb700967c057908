package driver

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"time"

	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/placement"
	"github.com/mortise-lock/mortise/placement/driver/planner"
	"github.com/mortise-lock/mortise/placement/load"
)

// PlacementStatus returns the changes in progress, the recent events and the state of each node.
func (d *Driver) PlacementStatus(
	_ context.Context, q *placementv1.PlacementStatusRequest,
) (r *placementv1.PlacementStatusResponse, err error) {
	err = d.withTerm(func(lt *leaderTerm) error {
		now := d.env.Now()
		r = &placementv1.PlacementStatusResponse{
			LeaderNode: d.node, LeaderUptimeMs: uint64((now - lt.ctl.Loads.Since()) / time.Millisecond),
			MapGeneration: lt.ctl.Map.Generation, Balance: placement.BalanceOf(lt.ctl.Map),
			Notes: slices.Clone(lt.ctl.Notes), Events: slices.Clone(lt.events),
		}
		for _, op := range lt.ctl.Map.Operators {
			r.Operators = append(r.Operators, lt.ctl.Executor.OperatorStatus(now, lt.ctl.Map, op))
		}
		for _, mig := range lt.ctl.Map.Migrations {
			r.Migrations = append(r.Migrations, lt.ctl.Executor.MigrationStatus(now, lt.ctl.Map, mig))
		}
		for _, t := range lt.ctl.Executor.Transfers() {
			r.Transfers = append(r.Transfers, transferOf(t))
		}
		state := lt.ctl.Executor.ClusterState(now, lt.ctl.Map, lt.ctl.Loads)
		r.Nodes = lt.nodeStatuses(now, state)
		if q.GetExplainLeaders() {
			r.Leaders = planner.ExplainLeaders(state)
		}
		return nil
	})
	return r, err
}

// GetMap returns the map if this node leads the meta shard, and ErrNotLeader otherwise.
func (d *Driver) GetMap(context.Context, *placementv1.GetMapRequest) (r *placementv1.GetMapResponse, err error) {
	err = d.withTerm(func(lt *leaderTerm) error {
		r = &placementv1.GetMapResponse{Map: lt.ctl.Map}
		return nil
	})
	return r, err
}

// currentLoad returns a shard's load, or the zero value if no leader has reported it recently.
func (lt *leaderTerm) currentLoad(id uint32, now time.Duration) load.Shard {
	if l := lt.ctl.Loads.Shard(id); now-l.LastReport < load.ReportTimeout {
		return l
	}
	return load.Shard{}
}

// nodeStatuses returns each node's liveness, its replica and leader counts, and whether it is safe to stop.
func (lt *leaderTerm) nodeStatuses(now time.Duration, state planner.ClusterState) []*placementv1.NodePlacement {
	listed, leads := placement.ReplicaCounts(lt.ctl.Map), make(map[uint64]uint32)
	for _, s := range lt.ctl.Map.Shards {
		leads[lt.currentLoad(s.Id, now).Leader]++
	}
	out := make([]*placementv1.NodePlacement, len(lt.ctl.Map.Nodes))
	for i, n := range lt.ctl.Map.Nodes {
		safe, why := planner.SafeToStop(state, n.Id)
		out[i] = &placementv1.NodePlacement{
			Node: n.Id, ReportAgeMs: uint64(lt.ctl.Loads.ReportAge(n.Id, now) / time.Millisecond),
			Reported: lt.ctl.Loads.Node(n.Id).Report != nil, Leaders: leads[n.Id],
			Replicas: lt.ctl.Loads.Node(n.Id).Report.GetReplicas(), ReplicasListed: listed[n.Id], SafeToStop: safe,
			UnsafeReason: strings.Join(why, "; "),
			Down:         lt.ctl.Loads.ReportAge(n.Id, now) >= load.ReportTimeout,
		}
	}
	return out
}

// defaultHotNames is the default of LoadsRequest.names.
const defaultHotNames = 20

func ratesOf(r load.Rates) *placementv1.Rates {
	return &placementv1.Rates{Commands: r.Commands, Acquires: r.Acquires, Waits: r.Waits, Bytes: r.Bytes}
}

// Loads returns the request rates of all nodes and shards, and the hottest names.
func (d *Driver) Loads(_ context.Context, q *placementv1.LoadsRequest) (r *placementv1.LoadsResponse, err error) {
	limit := int(min(cmp.Or(q.Names, defaultHotNames), load.MaxHotNames))
	err = d.withTerm(func(lt *leaderTerm) error {
		now := d.env.Now()
		r = &placementv1.LoadsResponse{}
		var fast []*nodev1.FastNames
		for _, n := range lt.ctl.Map.Nodes {
			l := lt.ctl.Loads.Node(n.Id)
			if now-l.LastReport >= load.ReportTimeout {
				l = load.Node{} // show no load: without reports the averages keep their last values
			}
			fast = append(fast, l.Report.GetFastNames())
			r.Nodes = append(r.Nodes, &placementv1.NodeLoad{
				Node: n.Id, Recent: ratesOf(l.Fast), Minute: ratesOf(l.Slow), Reporting: l.Report != nil,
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
			for _, b := range l.Report.GetHotNames() {
				if _, ok := placement.SelectName(owned, b.Name); !ok {
					continue // a name stays in its former shard's counts for a minute after a migration
				}
				// Dividing by a period shorter than a second would inflate the rates.
				per := 1000 / float64(max(l.Report.WindowMs, 1000))
				r.Names = append(r.Names, &placementv1.NameLoad{
					Name: b.Name, Shard: s.Id, Rate: float64(b.Count) * per, ErrorBound: float64(b.ErrorBound) * per,
					Share:         float64(b.Count) / float64(max(l.Report.WindowAcquires, b.Count)),
					BusiestClient: b.BusiestClient, MeanWaitMs: float64(b.MeanWaitUs) / 1e3,
					RejectedRate: b.RejectedRate,
				})
			}
		}
		r.Names, r.FastNames = load.Hottest(r.Names, limit), load.SumFastNames(fast, limit).Names
		return nil
	})
	return r, err
}
