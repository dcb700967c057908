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
	Region  string    `json:"region"`
	First   uint32    `json:"first"`
	Last    uint32    `json:"last"`
	Rates   []float64 `json:"rates"`
	Busiest []uint32  `json:"busiest"`
}

// Charts returns the data to draw.
func (h *history) Charts() chartData {
	round := func(x float64) float64 { return math.Round(x*100) / 100 } // keeps the page small
	data := chartData{Series: map[string][]*float64{}}
	for _, p := range h.Value.GetPoints() {
		values := clusterSeries(p)
		if h.ofNode {
			values = nodeSeries(p.Node)
		}
		for key, value := range values {
			known := new(round(value))
			if h.ofNode && p.Node == nil {
				known = nil
			}
			data.Series[key] = append(data.Series[key], known)
		}
		data.Series["time"] = append(data.Series["time"], new(round(float64(p.UnixMs)/1e3)))
	}
	for _, r := range h.Value.GetHeatMap() {
		row := heatRow{Region: r.Region, First: r.FirstShard, Last: r.LastShard, Busiest: r.BusiestShards}
		for _, rate := range r.Rates {
			row.Rates = append(row.Rates, round(float64(rate)))
		}
		data.Rows = append(data.Rows, row)
	}
	return data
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
