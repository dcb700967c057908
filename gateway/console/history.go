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
}

func (v *visit) fetchHistory(withHeatMap bool) *history {
	p := periods[max(slices.IndexFunc(periods, func(p period) bool { return p.Name == v.param("period") }), 0)]
	req := &placementv1.GetHistoryRequest{WindowMs: uint64(p.length.Milliseconds()), WithHeatMap: withHeatMap}
	return &history{
		fetch[*placementv1.GetHistoryResponse](v, placementv1.PlacementService_GetHistory_FullMethodName, req),
		p, periods,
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

// chartData is the input of static/console.js.
type chartData struct {
	// Series has one value per point for each key. Times are in Unix seconds, and latencies in milliseconds.
	Series map[string][]float64 `json:"series"`
	Rows   []heatRow            `json:"rows"`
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
	data := chartData{Series: map[string][]float64{}}
	for _, p := range h.Value.GetPoints() {
		for key, value := range map[string]float64{
			"time": float64(p.UnixMs) / 1e3, "acquires": p.AcquireRate, "queued": p.QueueRate, "failed": p.FailureRate,
			"p50": float64(p.P50Us) / 1e3, "p99": float64(p.P99Us) / 1e3,
			"held": float64(p.Holds), "waiting": float64(p.Waits),
			"expired": float64(p.HoldsExpired), "forced": float64(p.HoldsForced),
		} {
			data.Series[key] = append(data.Series[key], round(value))
		}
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
