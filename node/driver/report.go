package driver

import (
	"context"
	"maps"
	"slices"
	"time"

	"github.com/mortise-lock/mortise/placement/load"
	"github.com/mortise-lock/mortise/placement/locality"
	"github.com/mortise-lock/mortise/placement/sketch"
	nodev1 "github.com/mortise-lock/mortise/proto/mortise/node/v1"
)

func decodeCounters(c *nodev1.LoadCounters) load.Counters {
	return load.Counters{Commands: c.GetCommands(), Acquires: c.GetAcquires(), Waits: c.GetWaits(), Bytes: c.GetBytes()}
}

func decodeReport(r *nodev1.LoadResponse) load.Report {
	out := load.Report{
		Node: r.Node, Process: r.Process, Clock: time.Duration(r.ClockUs) * time.Microsecond,
		MapGeneration: r.MapGeneration, NotReady: r.NotReady, Total: decodeCounters(r.Total),
		Leads: make([]load.ShardReport, len(r.LedShards)),
	}
	for i, s := range r.LedShards {
		out.Leads[i] = load.ShardReport{
			Shard: s.Shard, Term: s.Term, Counters: decodeCounters(s.Counters), Histogram: s.Histogram,
			Ineligible: s.IneligibleNodes, PendingConfChange: s.ConfChangePending,
			CompletedBelow: s.CompletedBelow, Holds: s.Holds,
			Busy: load.Busy{Window: time.Duration(s.WindowMs) * time.Millisecond, Counted: s.WindowAcquires},
		}
		out.Leads[i].Busiest = decodeHotNames(s.HotNames)
		if len(s.HotNames) > 0 {
			out.Leads[i].Details = make(map[string]load.NameDetail)
		}
		for _, b := range s.HotNames {
			if b.BusiestClient != "" {
				out.Leads[i].Details[b.Name] = load.NameDetail{
					BusiestClient: b.BusiestClient, MeanWait: time.Duration(b.MeanWaitUs) * time.Microsecond,
					RejectedRate: b.RejectedRate,
				}
			}
		}
	}
	out.Overloaded = r.Overloaded
	decodeCallers(&out, r)
	return out
}

func decodeHotNames(names []*nodev1.HotName) (items []sketch.Item) {
	for _, n := range names {
		items = append(items, sketch.Item{Name: n.Name, Count: n.Count, Error: n.ErrorBound})
	}
	return items
}

// ReportFastNames records a gateway's hottest fast locks for Loads.
func (d *Driver) ReportFastNames(
	_ context.Context, q *nodev1.ReportFastNamesRequest,
) (*nodev1.ReportFastNamesResponse, error) {
	return &nodev1.ReportFastNamesResponse{}, d.withTerm(func(lt *leaderTerm) error {
		lt.fastNames.Add(d.env.Now(), q.Process, load.FastReport{
			Busiest: decodeHotNames(q.Names), MaxUnlisted: q.MaxUnlisted,
			Window: time.Duration(q.WindowMs) * time.Millisecond,
		})
		return nil
	})
}

func encodeCounters(c load.Counters) *nodev1.LoadCounters {
	return &nodev1.LoadCounters{Commands: c.Commands, Acquires: c.Acquires, Waits: c.Waits, Bytes: c.Bytes}
}

// EncodeReport converts a node's load report to its wire form. replicas is the number of replicas that the node stores.
func EncodeReport(r load.Report, replicas int) *nodev1.LoadResponse {
	out := &nodev1.LoadResponse{
		Node: r.Node, Process: r.Process, ClockUs: uint64(r.Clock / time.Microsecond),
		MapGeneration: r.MapGeneration, NotReady: r.NotReady, Replicas: uint32(replicas),
		Total: encodeCounters(r.Total), LedShards: make([]*nodev1.ShardLoadReport, len(r.Leads)),
	}
	out.Overloaded = r.Overloaded
	for i, s := range r.Leads {
		out.LedShards[i] = &nodev1.ShardLoadReport{
			Shard: s.Shard, Term: s.Term, Counters: encodeCounters(s.Counters), Histogram: s.Histogram,
			WindowMs: uint64(s.Window / time.Millisecond), WindowAcquires: s.Counted,
			IneligibleNodes: s.Ineligible, ConfChangePending: s.PendingConfChange,
			CompletedBelow: s.CompletedBelow, Holds: s.Holds,
		}
		for _, b := range s.Busiest {
			d := s.Details[b.Name]
			out.LedShards[i].HotNames = append(out.LedShards[i].HotNames, &nodev1.HotName{
				Name: b.Name, Count: b.Count, ErrorBound: b.Error,
				BusiestClient: d.BusiestClient, MeanWaitUs: uint64(d.MeanWait.Microseconds()),
				RejectedRate: d.RejectedRate,
			})
		}
	}
	encodeCallers(out, &r)
	return out
}

// encodeCallers copies the caller counts and RTTs of r to out.
func encodeCallers(out *nodev1.LoadResponse, r *load.Report) {
	out.CallersWindowMs = uint64(r.Callers.Window / time.Millisecond)
	for i := range r.Callers.Counts {
		c := &r.Callers.Counts[i]
		out.Callers = append(out.Callers, &nodev1.CallerCount{
			Prefix: c.Prefix, Region: c.Region, Acquires: c.Acquires, ErrorBound: c.Error,
			LatencyBuckets: locality.Trim(c.Latency.Counts[:]),
			LatencySumUs:   uint64(c.Latency.Sum / time.Microsecond),
		})
	}
	for _, region := range slices.Sorted(maps.Keys(r.RTTs)) {
		out.Rtts = append(out.Rtts, &nodev1.RegionRTT{Region: region, RttUs: uint64(r.RTTs[region] / time.Microsecond)})
	}
}

// decodeCallers is the inverse of encodeCallers.
func decodeCallers(out *load.Report, r *nodev1.LoadResponse) {
	out.Callers = locality.Report{
		Window: time.Duration(r.CallersWindowMs) * time.Millisecond, Counts: make([]locality.Count, len(r.Callers)),
	}
	for i, c := range r.Callers {
		out.Callers.Counts[i] = locality.Count{
			Prefix: c.Prefix, Region: c.Region, Acquires: c.Acquires, Error: c.ErrorBound,
			Latency: locality.HistogramOf(c.LatencyBuckets, c.LatencySumUs),
		}
	}
	out.RTTs = make(map[string]time.Duration, len(r.Rtts))
	for _, d := range r.Rtts {
		out.RTTs[d.Region] = time.Duration(d.RttUs) * time.Microsecond
	}
}
