package history

import (
	"cmp"
	"slices"
	"time"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/placement/locality"
)

// The size of a response does not depend on the number of samples or shards.
const (
	maxPoints = 180
	// targetRows is exceeded by at most one row per region.
	targetRows = 48
)

// Query returns the activity in the requested period before now. The heat map has the lock shards of m.
func (r *Ring) Query(
	now time.Time, m *placementv1.Map, q *placementv1.GetHistoryRequest,
) *placementv1.GetHistoryResponse {
	longest := uint64(MaxAge.Milliseconds())
	groups := r.groupsAfter(now.UnixMilli() - int64(min(cmp.Or(q.WindowMs, longest), longest)))
	resp := new(placementv1.GetHistoryResponse)
	node := slices.IndexFunc(m.GetNodes(), func(n *placementv1.Node) bool { return n.Name == q.Node })
	for _, group := range groups {
		p := merge(group)
		if node >= 0 {
			p.Node = mergeNode(group, m.Nodes[node].Id)
		}
		resp.Points = append(resp.Points, p)
	}
	if q.WithHeatMap {
		resp.HeatMap = heatMap(m, groups)
	}
	return resp
}

// groupsAfter divides the samples after the given time into at most maxPoints groups. The boundaries depend on the
// number of a sample since the start, so that old points keep their values from one query to the next.
func (r *Ring) groupsAfter(unixMS int64) (groups [][]sample) {
	first, _ := slices.BinarySearchFunc(r.samples, unixMS+1, func(s sample, t int64) int {
		return cmp.Compare(s.unixMS, t)
	})
	size := (len(r.samples) - first + maxPoints - 1) / maxPoints
	for first < len(r.samples) {
		end := min(first+size-(r.dropped+first)%size, len(r.samples))
		groups, first = append(groups, r.samples[first:end]), end
	}
	return groups[max(len(groups)-maxPoints, 0):]
}

func merge(group []sample) *placementv1.HistoryPoint {
	last := &group[len(group)-1]
	p := &placementv1.HistoryPoint{UnixMs: last.unixMS, Holds: last.holds, Waits: last.waits}
	var latency locality.Histogram
	known := 0.
	for i := range group {
		s := &group[i]
		p.AfterGap = p.AfterGap || s.afterGap
		p.FailureRate += s.failureRate / float64(len(group))
		p.HoldsExpired += s.expired
		p.HoldsForced += s.forced
		if !s.ratesUnknown {
			known++
			p.AcquireRate, p.QueueRate = p.AcquireRate+s.acquireRate, p.QueueRate+s.queueRate
			latency.Add(&s.latency)
		}
	}
	p.AcquireRate, p.QueueRate, p.RatesUnknown = p.AcquireRate/max(known, 1), p.QueueRate/max(known, 1), known == 0
	p.P50Us, p.P99Us = uint64(latency.Quantile(0.5).Microseconds()), uint64(latency.Quantile(0.99).Microseconds())
	return p
}

// Coverage returns the time for which a response has rates.
func Coverage(r *placementv1.GetHistoryResponse) (d time.Duration) {
	points := r.GetPoints()
	for i := 1; i < len(points); i++ {
		if p := points[i]; !p.AfterGap && !p.RatesUnknown {
			d += time.Duration(p.UnixMs-points[i-1].UnixMs) * time.Millisecond
		}
	}
	return d
}

// mergeNode returns the highest values of a node, or nil if no sample has it.
func mergeNode(group []sample, node uint64) (p *placementv1.NodePoint) {
	for i := range group {
		for _, s := range group[i].nodes {
			if s.node != node {
				continue
			}
			p = &placementv1.NodePoint{
				AcquireRate: max(p.GetAcquireRate(), s.acquireRate), P99Us: max(p.GetP99Us(), s.p99US),
				Leaders: max(p.GetLeaders(), s.leaders), FsyncP99Us: max(p.GetFsyncP99Us(), s.fsyncP99US),
				CpuCores: max(p.GetCpuCores(), s.cpuCores), ResidentBytes: max(p.GetResidentBytes(), s.residentBytes),
			}
		}
	}
	return p
}

// heatMap returns the maximum of each cell. A mean would hide one hot shard among many idle ones.
func heatMap(m *placementv1.Map, groups [][]sample) (rows []*placementv1.HeatRow) {
	shards := slices.DeleteFunc(slices.Clone(m.GetShards()), func(s *placementv1.Shard) bool { return s.Id == 0 })
	slices.SortStableFunc(shards, func(a, b *placementv1.Shard) int { return cmp.Compare(a.Region, b.Region) })
	perRow := (len(shards) + targetRows - 1) / targetRows
	rowOf := make(map[uint32]*placementv1.HeatRow, len(shards))
	var row *placementv1.HeatRow
	var inRow int
	for _, s := range shards {
		if row == nil || inRow == perRow || s.Region != row.Region {
			row, inRow = &placementv1.HeatRow{
				Region: s.Region, FirstShard: s.Id,
				Rates: make([]float32, len(groups)), BusiestShards: make([]uint32, len(groups)),
			}, 0
			rows = append(rows, row)
		}
		row.LastShard, rowOf[s.Id] = s.Id, row
		inRow++
	}
	for column, group := range groups {
		for i := range group {
			for _, s := range group[i].shards {
				if row := rowOf[s.shard]; row != nil && s.rate > row.Rates[column] {
					row.Rates[column], row.BusiestShards[column] = s.rate, s.shard
				}
			}
		}
	}
	return rows
}
