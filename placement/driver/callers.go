package driver

import (
	"cmp"
	"slices"
	"time"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/placement/locality"
)

// addCallers adds the traffic by caller region, the pin suggestions and the RTTs between regions to r.
func addCallers(r *placementv1.ListPinsResponse, p locality.ClusterState) {
	for i := range p.Traffic {
		t := &p.Traffic[i]
		x := &placementv1.PrefixCallers{Prefix: t.Prefix, Region: t.Region}
		for j := range t.From {
			c := &t.From[j]
			x.From = append(x.From, &placementv1.RegionCallers{
				Region: c.Region, Acquires: c.Rate, ErrorBound: c.Error,
				P50Us: uint64(c.Latency.Quantile(0.5) / time.Microsecond),
				P99Us: uint64(c.Latency.Quantile(0.99) / time.Microsecond),
			})
		}
		r.Callers = append(r.Callers, x)
	}
	for _, s := range locality.Suggest(p) {
		r.Suggestions = append(r.Suggestions, &placementv1.PinSuggestion{
			Prefix: s.Prefix, FromRegion: s.From, ToRegion: s.To, FasterRate: s.Faster, SlowerRate: s.Slower,
			CurrentLatencyMs: s.Current.Seconds() * 1e3, ProjectedLatencyMs: s.Projected.Seconds() * 1e3,
			Text: s.Text(),
		})
	}
	for w, rtt := range p.RTTs {
		for _, x := range [][2]string{{w.From, w.To}, {w.To, w.From}} {
			r.Rtts = append(r.Rtts, &placementv1.RegionPairRTT{
				FromRegion: x[0], ToRegion: x[1], RttUs: uint64(rtt / time.Microsecond),
			})
		}
	}
	slices.SortFunc(r.Rtts, func(a, b *placementv1.RegionPairRTT) int {
		return cmp.Or(cmp.Compare(a.FromRegion, b.FromRegion), cmp.Compare(a.ToRegion, b.ToRegion))
	})
}
