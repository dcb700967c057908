package admincmd

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/mortise-lock/mortise/internal/observe/health"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/ops/internal/cli"
	"github.com/spf13/cobra"
)

// pins fetches the pins and their traffic statistics from the meta shard's leader.
func (a app) pins(ctx context.Context) (*placementv1.ListPinsResponse, error) {
	return a.Driver.ListPins(ctx, &placementv1.ListPinsRequest{})
}

// pinsOrCached is like pins. While the meta shard has no quorum, it returns the pins in a gateway's cached map, without
// traffic statistics.
func (a app) pinsOrCached(ctx context.Context) (*placementv1.ListPinsResponse, error) {
	quick, cancel := context.WithTimeout(ctx, 2*time.Second)
	defer cancel()
	r, err := a.pins(quick)
	if !cli.Is(err, cli.Unreachable) {
		return r, err
	}
	m, mapErr := a.VisibleMap(ctx)
	if mapErr != nil {
		return nil, err
	}
	a.Logf("the meta shard is unavailable; showing a gateway's cached pins without traffic statistics")
	r = new(placementv1.ListPinsResponse)
	for _, p := range m.Pins {
		r.Pins = append(r.Pins, &placementv1.PinStatus{Pin: p, MisplacedShards: misplacedShards(m, p.Prefix)})
	}
	return r, nil
}

// explainDelays reports the migrations that keep the names of pins from their home regions. It reports nothing if the
// placement driver is unavailable, or the user may not read its status.
func (a app) explainDelays(ctx context.Context, pins []*placementv1.PinStatus) {
	if !slices.ContainsFunc(pins, func(s *placementv1.PinStatus) bool { return len(s.MisplacedShards) > 0 }) {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, driverTimeout)
	defer cancel()
	st, err := a.Driver.PlacementStatus(ctx, &placementv1.PlacementStatusRequest{})
	if err != nil {
		return
	}
	for _, s := range pins {
		for _, x := range st.Migrations {
			stalled := time.Duration(x.StalledMs)*time.Millisecond >= stallThreshold
			if from := x.Migration.FromShard; stalled && slices.Contains(s.MisplacedShards, from) {
				a.Logf("%s are waiting to leave shard %d: %s", describePrefix(s.Pin.Prefix), from, x.Step)
			}
		}
	}
}

// pinRow is a row of pin ls.
type pinRow struct {
	*placementv1.Pin
	MisplacedShards []uint32
	Goal            health.Goal
}

func newPinLs(a app) *cobra.Command {
	c := &cobra.Command{
		Use:   "ls",
		Short: "List pins and traffic by region",
		Long: cli.Example("mortise pin ls") + `Lists the pins and their home regions.

  SURVIVE    the survival goal, zone or region
  MET        whether the goal region is met now; needs a grant on the whole cluster
  AUTO       whether the cluster may change the home region automatically
  MISPLACED  shards whose locks still have to migrate, for the home or the goal

A second table shows the last minute's traffic for each pinned prefix, and for other
names grouped up to their first slash. Rates are upper estimates; the JSON output
includes error bounds.

  SERVED-IN      the region that served most of the acquires
  CLIENT-REGION  the region of the clients' gateway
  P50, P99       latency of uncontended acquires

A third table shows round-trip times between regions. See also 'mortise pin
suggest'.
` + cli.ExitCodes(69),
	}
	return a.Listing(c, func(ctx context.Context, _ []string) error {
		r, err := a.pinsOrCached(ctx)
		if err != nil {
			return err
		}
		var rows []pinRow
		var st *placementv1.ClusterStatusResponse
		if slices.ContainsFunc(r.Pins, func(s *placementv1.PinStatus) bool { return s.Pin.SurvivesRegion }) {
			st = a.StatusIfAvailable(ctx)
		}
		pins := cli.NewTable("PREFIX HOME SURVIVE MET FALLBACKS AUTO MISPLACED ACTOR REASON")
		for _, s := range r.Pins {
			p, misplaced := s.Pin, cli.If(len(s.MisplacedShards) > 0, cli.Shards(s.MisplacedShards))
			goal := health.GoalOf(st, p)
			rows = append(rows, pinRow{p, s.MisplacedShards, goal})
			pins.Add(cli.Quote(p.Prefix), p.Region, goal.Survive, cli.IfSet(goal.Met), p.Fallbacks, p.Automatic,
				misplaced, p.Actor, p.Reason)
			if goal.Problem != "" {
				a.Logf("%s do not meet their survival goal, region: %s", describePrefix(p.Prefix), goal.Problem)
			}
			if p.BlockedReason != "" {
				a.Logf("%v", blockedError(p))
			}
		}
		a.explainDelays(ctx, r.Pins)
		traffic := cli.NewTable("PREFIX SERVED-IN CLIENT-REGION ACQUIRES/S P50 P99")
		for _, c := range r.Callers {
			prefix, region := cli.Quote(c.Prefix), c.Region
			for _, f := range c.From {
				traffic.Add(prefix, region, f.Region, f.Acquires, cli.Micros(f.P50Us), cli.Micros(f.P99Us))
				prefix, region = cli.Blank, cli.Blank
			}
		}
		rtts := cli.NewTable("FROM TO RTT")
		for _, d := range r.Rtts {
			if d.FromRegion < d.ToRegion { // show each pair once
				rtts.Add(d.FromRegion, d.ToRegion, cli.Micros(d.RttUs))
			}
		}
		result := cli.Object{"pins": rows, "callers": r.Callers, "rtts": r.Rtts}
		return a.Print(result, pins, traffic.IfAny(), rtts.IfAny())
	})
}

type suggestion struct {
	*placementv1.PinSuggestion
	// Command applies the suggestion.
	Command string
}

func newPinSuggest(a app) *cobra.Command {
	c := &cobra.Command{
		Use:   "suggest",
		Short: "Suggest home regions that would reduce latency",
		Long: cli.Example("mortise pin suggest") +
			`Suggests home regions from the last minute's traffic and the measured round-trip
times, largest gain first. Each row shows the current and projected mean acquire
latency, the acquires per second that would become faster and slower, and the
command that applies the suggestion.

Traffic can vary over the day, so compare several runs. This command changes
nothing; the cluster applies suggestions only to pins set with --automatic.
` + cli.ExitCodes(69),
	}
	return a.Listing(c, func(ctx context.Context, _ []string) error {
		r, err := a.pins(ctx)
		if err != nil {
			return err
		}
		var rows []suggestion
		t := cli.NewTable("PREFIX HOME LATENCY PROJECTED FASTER/S SLOWER/S COMMAND")
		for _, s := range r.Suggestions {
			do := "mortise pin set " + cli.Operand(s.Prefix) + " " + cli.Quote(s.ToRegion)
			rows = append(rows, suggestion{s, do})
			t.Add(cli.Quote(s.Prefix), s.FromRegion, cli.Micros(uint64(1000*s.CurrentLatencyMs)),
				cli.Micros(uint64(1000*s.ProjectedLatencyMs)), s.FasterRate, s.SlowerRate, do)
		}
		return a.Print(cli.Object{"suggestions": rows},
			cmp.Or(t.IfAny(), "no suggestions: no other home region would reduce latency for current traffic"))
	})
}
