package driver

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/mortise-lock/mortise/placement"
	"github.com/mortise-lock/mortise/placement/executor"
	"github.com/mortise-lock/mortise/placement/load"
	"github.com/mortise-lock/mortise/placement/locality"
	nodev1 "github.com/mortise-lock/mortise/proto/mortise/node/v1"
	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
)

// homesEvery is the time between two looks at where automatic pins belong.
const homesEvery = 10 * time.Second

// homes decides on pins that the cluster may move by itself.
type homes struct {
	locality.Chooser
	next time.Duration
}

// callers is what is known of who asks for names from where.
func (o *office) callers(now time.Duration) locality.Picture {
	traffic, distances := o.loads.Callers(now, o.m)
	p := locality.Picture{Pins: o.m.Pins, Traffic: traffic, Distances: distances}
	for _, n := range o.m.Nodes {
		if n.State != placementv1.NodeState_NODE_STATE_DECOMMISSIONING {
			p.Regions = append(p.Regions, n.Region)
		}
	}
	slices.Sort(p.Regions)
	p.Regions = slices.Compact(p.Regions)
	// A region with a single node, which is there for the meta shard, is no home where
	// others have three.
	replicas := make(map[string]int)
	most := 0
	for _, region := range p.Regions {
		replicas[region] = min(placement.SpreadOf(o.m, region, false).Replicas, 3)
		most = max(most, replicas[region])
	}
	p.Regions = slices.DeleteFunc(p.Regions, func(region string) bool { return replicas[region] < most })
	return p
}

// followCallers lets names of automatic pins live where their callers are.
func (o *office) followCallers(now time.Duration) {
	if now < o.homes.next {
		return
	}
	o.homes.next = now + homesEvery
	due := o.homes.Choose(now, o.callers(now))
	if placement.BalanceOf(o.m).PausedBy != "" {
		return // they are due again later
	}
	for _, s := range due {
		o.d.work.Go(func() {
			ctx, cancel := context.WithTimeout(o.ctx, executor.AnswerTimeout)
			defer cancel()
			_, err := o.d.env.Propose(ctx, placement.SetPin{Prefix: s.Prefix, Region: s.To, Reason: "closer to the callers: " + s.Effect()})
			text := fmt.Sprintf("pins %q to %s instead of %s, which is closer to the callers: %s", s.Prefix, s.To, s.From, s.Effect())
			if err != nil {
				text = fmt.Sprintf("the pin of %q was not set to %s: %s", s.Prefix, s.To, message(err))
			}
			o.d.mu.Lock()
			defer o.d.mu.Unlock()
			o.event(nil, 0, text)
		})
	}
}

// tellCallers writes into the answer of ListPins who asks for names from where, and
// which homes would suit them better.
func (o *office) tellCallers(r *placementv1.ListPinsResponse) {
	p := o.callers(o.d.env.Now())
	for i := range p.Traffic {
		t := &p.Traffic[i]
		x := &placementv1.PrefixCallers{Prefix: t.Prefix, Region: t.Region}
		for j := range t.From {
			c := &t.From[j]
			x.From = append(x.From, &placementv1.RegionCallers{Region: c.Region, Acquires: c.Rate, ErrorBound: c.Error,
				P50Us: uint64(c.Took.Quantile(0.5) / time.Microsecond), P99Us: uint64(c.Took.Quantile(0.99) / time.Microsecond)})
		}
		r.Callers = append(r.Callers, x)
	}
	for _, s := range locality.Suggest(p) {
		r.Suggestions = append(r.Suggestions, &placementv1.PinSuggestion{Prefix: s.Prefix, FromRegion: s.From, ToRegion: s.To,
			FasterRate: s.Faster, SlowerRate: s.Slower, CurrentLatencyMs: s.Now.Seconds() * 1e3, ProjectedLatencyMs: s.Then.Seconds() * 1e3, Text: s.Text()})
	}
	for w, trip := range p.Distances {
		for _, x := range [][2]string{{w.From, w.To}, {w.To, w.From}} {
			r.Rtts = append(r.Rtts, &placementv1.RegionPairRTT{FromRegion: x[0], ToRegion: x[1], RttUs: uint64(trip / time.Microsecond)})
		}
	}
	slices.SortFunc(r.Rtts, func(a, b *placementv1.RegionPairRTT) int {
		return cmp.Or(cmp.Compare(a.FromRegion, b.FromRegion), cmp.Compare(a.ToRegion, b.ToRegion))
	})
}

// encodeCallers writes for the wire what a node reports of its callers.
func encodeCallers(out *nodev1.LoadResponse, r *load.Report) {
	out.CallersWindowMs = uint64(r.Callers.Window / time.Millisecond)
	for i := range r.Callers.Counts {
		c := &r.Callers.Counts[i]
		out.Callers = append(out.Callers, &nodev1.CallerCount{Prefix: c.Prefix, Region: c.Region, Acquires: c.Acquires, ErrorBound: c.Error,
			LatencyBuckets: locality.Trim(c.Took.Counts[:]), LatencySumUs: uint64(c.Took.Sum / time.Microsecond)})
	}
	for _, region := range slices.Sorted(maps.Keys(r.Distances)) {
		out.Rtts = append(out.Rtts, &nodev1.RegionRTT{Region: region, RttUs: uint64(r.Distances[region] / time.Microsecond)})
	}
}

// decodeCallers reads what encodeCallers wrote.
func decodeCallers(out *load.Report, r *nodev1.LoadResponse) {
	out.Callers = locality.Report{Window: time.Duration(r.CallersWindowMs) * time.Millisecond, Counts: make([]locality.Count, len(r.Callers))}
	for i, c := range r.Callers {
		out.Callers.Counts[i] = locality.Count{Prefix: c.Prefix, Region: c.Region, Acquires: c.Acquires, Error: c.ErrorBound, Took: locality.TookOf(c.LatencyBuckets, c.LatencySumUs)}
	}
	out.Distances = make(map[string]time.Duration, len(r.Rtts))
	for _, d := range r.Rtts {
		out.Distances[d.Region] = time.Duration(d.RttUs) * time.Microsecond
	}
}
