package console

import (
	"math"
	"slices"
	"time"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
)

// period is a choice for the time axis.
type period struct {
	Name   string
	length time.Duration
}

var periods = []period{{"5m", 5 * time.Minute}, {"15m", 15 * time.Minute}, {"1h", time.Hour}}

// history is the activity in the period that the viewer selected.
type history struct {
	*result[*placementv1.GetHistoryResponse]
	Period  period
	Periods []period
	ofNode  bool
}

// fetchHistory sets the period of req, and starts the call.
func (v *visit) fetchHistory(req *placementv1.GetHistoryRequest) *history {
	p := periods[max(slices.IndexFunc(periods, func(p period) bool { return p.Name == v.param("period") }), 0)]
	req.WindowMs = uint64(p.length.Milliseconds())
	return &history{
		fetch[*placementv1.GetHistoryResponse](v, placementv1.PlacementService_GetHistory_FullMethodName, req),
		p, periods, req.Node != "",
	}
}

// Latest returns the newest point, or nil.
func (h *history) Latest() *placementv1.HistoryPoint {
	if points := h.Value.GetPoints(); len(points) > 0 {
		return points[len(points)-1]
	}
	return nil
}

// Span returns the name of the period, or the age of the history if that is shorter, as after a restart.
func (h *history) Span() string {
	const margin = 0.95 // the first point lies within the period
	if points := h.Value.GetPoints(); len(points) > 0 {
		if age := time.Since(time.UnixMilli(points[0].UnixMs)); age.Seconds() < margin*h.Period.length.Seconds() {
			return formatDuration(max(age, time.Second).Round(time.Second))
		}
	}
	return h.Period.Name
}

// Lost returns the number of holds lost in the period.
func (h *history) Lost() (holds uint64) {
	for _, p := range h.Value.GetPoints() {
		holds += p.HoldsExpired + p.HoldsForced
	}
	return holds
}

// chartData is the input of static/charts.js.
type chartData struct {
	// Series has one value per point for each key. Times are in Unix seconds, and latencies in milliseconds.
	// A value is nil if it is unknown.
	Series map[string][]*float64 `json:"series"`
	Rows   []heatRow             `json:"rows"`
}

type heatRow struct {
	Region  string     `json:"region"`
	First   uint32     `json:"first"`
	Last    uint32     `json:"last"`
	Rates   []*float64 `json:"rates"`
	Busiest []uint32   `json:"busiest"`
}

// Charts returns the data to draw. It inserts a point without values into each gap, so that no line crosses the gap.
func (h *history) Charts() chartData {
	data := chartData{Series: map[string][]*float64{}}
	for _, r := range h.Value.GetHeatMap() {
		data.Rows = append(data.Rows, heatRow{Region: r.Region, First: r.FirstShard, Last: r.LastShard})
	}
	add := func(i int, unixMS int64, known bool) {
		p := h.Value.Points[i]
		values := clusterSeries(p)
		if h.ofNode {
			values = nodeSeries(p.Node)
		}
		for key, value := range values {
			data.Series[key] = append(data.Series[key], valueIf(known && h.knows(p, key), value))
		}
		data.Series["time"] = append(data.Series["time"], valueIf(true, float64(unixMS)/1e3))
		for k, r := range h.Value.HeatMap {
			row := &data.Rows[k]
			row.Rates = append(row.Rates, valueIf(known && !p.RatesUnknown, float64(r.Rates[i])))
			row.Busiest = append(row.Busiest, r.BusiestShards[i])
		}
	}
	for i, p := range h.Value.GetPoints() {
		if p.AfterGap && i > 0 {
			add(i, (h.Value.Points[i-1].UnixMs+p.UnixMs)/2, false)
		}
		add(i, p.UnixMs, true)
	}
	return data
}

// knows reports whether a point has the value of a series. Failures are shown even if only some gateways reported them.
func (h *history) knows(p *placementv1.HistoryPoint, key string) bool {
	switch {
	case h.ofNode:
		return p.Node != nil
	case key == "held", key == "waiting": // without a quorum, the replicas have only their last known state
		return !p.RatesUnknown
	case key == "acquires", key == "queued", key == "failed" && p.FailureRate == 0:
		return !p.RatesUnknown
	}
	return true
}

// valueIf returns nil for an unknown value. It rounds the others to keep the page small.
func valueIf(known bool, value float64) *float64 {
	if !known {
		return nil
	}
	return new(math.Round(value*100) / 100)
}

func clusterSeries(p *placementv1.HistoryPoint) map[string]float64 {
	return map[string]float64{
		"acquires": p.AcquireRate, "queued": p.QueueRate, "failed": p.FailureRate,
		"p50": float64(p.P50Us) / 1e3, "p99": float64(p.P99Us) / 1e3,
		"held": float64(p.Holds), "waiting": float64(p.Waits),
		"expired": float64(p.HoldsExpired), "forced": float64(p.HoldsForced),
	}
}

// nodeSeries has the CPU in percent of a core, and the memory in MiB. p may be nil.
func nodeSeries(p *placementv1.NodePoint) map[string]float64 {
	return map[string]float64{
		"acquires": p.GetAcquireRate(), "p99": float64(p.GetP99Us()) / 1e3, "leaders": float64(p.GetLeaders()),
		"cpu": 100 * p.GetCpuCores(), "memory": float64(p.GetResidentBytes()) / (1 << 20),
		"fsync": float64(p.GetFsyncP99Us()) / 1e3,
	}
}
