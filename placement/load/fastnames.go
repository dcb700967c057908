package load

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"github.com/mortise-lock/mortise/placement/sketch"
	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
)

const (
	// FastReportInterval is the time between two reports of a gateway that serves fast acquires.
	FastReportInterval = 2 * time.Second
	// MaxFastNames bounds the names in one report.
	MaxFastNames = 64
	// fastReportTTL lets a report outlast two lost successors.
	fastReportTTL = 7 * time.Second
	// maxFastReports bounds the gateways that are tracked.
	maxFastReports = 1024
)

// FastReport lists the names with the most fast acquires at one gateway.
type FastReport struct {
	// Busiest holds the estimated acquire counts in the last Window. No other name had more than MaxUnlisted.
	Busiest     []sketch.Item
	MaxUnlisted uint64
	Window      time.Duration

	received time.Duration
}

// FastNames combines the gateways' latest reports. The zero value is ready to use. It is not safe for concurrent use.
type FastNames struct {
	reports map[uint64]FastReport // by the gateway's process
}

// Add replaces the report of a gateway's process.
func (f *FastNames) Add(now time.Duration, process uint64, r FastReport) {
	if f.reports == nil {
		f.reports = map[uint64]FastReport{}
	}
	f.expire(now)
	if _, known := f.reports[process]; known || len(f.reports) < maxFastReports {
		r.Busiest, r.received = r.Busiest[:min(len(r.Busiest), MaxFastNames)], now
		f.reports[process] = r
	}
}

func (f *FastNames) expire(now time.Duration) {
	maps.DeleteFunc(f.reports, func(_ uint64, r FastReport) bool { return now-r.received >= fastReportTTL })
}

// Top returns up to n names with their acquires/s over all gateways, busiest first.
func (f *FastNames) Top(now time.Duration, n int) []*placementv1.NameLoad {
	f.expire(now)
	// Each gateway contributes its MaxUnlisted to the rate and the error of a name that it does not list. That sum is
	// added to all names at the end, so a listed name first subtracts its own gateway's part.
	unlisted, byName := 0.0, map[string]*placementv1.NameLoad{}
	for _, process := range slices.Sorted(maps.Keys(f.reports)) {
		r := f.reports[process]
		seconds, floor := max(r.Window, time.Second).Seconds(), float64(r.MaxUnlisted)
		unlisted += floor / seconds
		for _, it := range r.Busiest {
			if byName[it.Name] == nil {
				byName[it.Name] = &placementv1.NameLoad{Name: it.Name}
			}
			byName[it.Name].Rate += (float64(it.Count) - floor) / seconds
			byName[it.Name].ErrorBound += (float64(it.Error) - floor) / seconds
		}
	}
	top := slices.SortedFunc(maps.Values(byName), func(a, b *placementv1.NameLoad) int {
		return cmp.Or(cmp.Compare(b.Rate, a.Rate), cmp.Compare(a.Name, b.Name))
	})
	top = top[:min(n, len(top))]
	for _, name := range top {
		name.Rate, name.ErrorBound = name.Rate+unlisted, max(0, name.ErrorBound+unlisted)
	}
	return top
}
