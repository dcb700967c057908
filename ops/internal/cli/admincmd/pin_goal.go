package admincmd

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/ops/internal/cli"
	"github.com/mortise-lock/mortise/placement"
	"github.com/mortise-lock/mortise/placement/locality"
)

// goalNames completes the values of --survive.
func goalNames(context.Context, string) ([]string, error) {
	return []string{placement.GoalName(false), placement.GoalName(true)}, nil
}

// parseGoal reports whether a value of --survive is the goal region.
func parseGoal(name string) (survivesRegion bool, _ error) {
	name = strings.ToLower(strings.TrimSpace(name))
	survivesRegion = name == placement.GoalName(true)
	if name != placement.GoalName(survivesRegion) {
		return false, cli.Usagef("mortise pin set --help", "--survive must be zone or region, got %q", name)
	}
	return survivesRegion, nil
}

// describeGoalChange returns the lines that the plan of a pin change has about the survival goal, each after a line
// break. m is the map before the change.
func describeGoalChange(m *placementv1.Map, after *placementv1.Pin) string {
	before := placement.PinOf(m, after.Prefix)
	switch {
	case before.GetSurvivesRegion() && after.SurvivesRegion:
		return "\nthe survival goal remains region"
	case before.GetSurvivesRegion():
		return fmt.Sprintf("\nWARNING: the survival goal changes from region to zone, so these locks will be lost "+
			"with region %s", after.Region)
	case !after.SurvivesRegion:
		return ""
	}
	text := "\nthe survival goal changes from zone to region, so each acquire will wait for another region"
	if before.GetPrefix() == after.Prefix && (before.GetAutomatic() || len(before.GetFallbacks()) > 0) {
		text += "\nthe pin loses its --automatic and --fallback, which do not apply to that goal"
	}
	for _, p := range m.Pins {
		if p != before && strings.HasPrefix(p.Prefix, after.Prefix) && !p.SurvivesRegion {
			text += "\n" + describePrefix(p.Prefix) + " have their own pin, and keep the goal zone"
		}
	}
	return text
}

// expectedLatency is the time that an uncontended acquire will spend between regions.
type expectedLatency struct {
	ClientRegion string
	// AcquireUs is nil until the round trips have been measured.
	AcquireUs *uint64
}

// expectedLatencies estimates the latency of a pin's locks from each region of the map.
func expectedLatencies(
	m *placementv1.Map, pin *placementv1.Pin, measured []*placementv1.RegionPairRTT,
) (rows []expectedLatency) {
	rtts := locality.RTTs{}
	for _, d := range measured {
		rtts.Add(d.FromRegion, d.ToRegion, time.Duration(d.RttUs)*time.Microsecond)
	}
	regions, replicas := regionsOf(m), []string{pin.Region}
	if pin.SurvivesRegion {
		replicas = regions
	}
	for _, region := range slices.Sorted(slices.Values(regions)) {
		row := expectedLatency{ClientRegion: region}
		if d, ok := rtts.Acquire(region, pin.Region, replicas); ok {
			row.AcquireUs = new(uint64(d.Microseconds()))
		}
		rows = append(rows, row)
	}
	return rows
}

func latencyTable(rows []expectedLatency) *cli.Table {
	t := cli.NewTable("CLIENT-REGION EXPECTED-ACQUIRE")
	for _, r := range rows {
		switch {
		case r.AcquireUs == nil:
			t.Add(r.ClientRegion, "not measured")
		case *r.AcquireUs == 0:
			t.Add(r.ClientRegion, "local")
		default:
			t.Add(r.ClientRegion, cli.Micros(*r.AcquireUs))
		}
	}
	return t
}
