package cli

import (
	"context"
	"errors"
	"fmt"
	"time"

	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
	"github.com/spf13/cobra"
)

// pinRow is the documented JSON of a pin.
type pinRow struct {
	Prefix string `json:"prefix"`
	// The home, and where the names may go on if that is lost for good, the best first.
	Region    string   `json:"region"`
	Fallbacks []string `json:"fallbacks"`
	Automatic bool     `json:"automatic"`
	// Who set it and why; empty on those that are as old as the cluster.
	By     string `json:"by"`
	Reason string `json:"reason"`
	// Shards of other regions that still have names of it.
	Elsewhere []uint32 `json:"elsewhere"`
}

// callersRow is the documented JSON of who asks for names of a prefix, over the last
// minute.
type callersRow struct {
	Prefix string `json:"prefix"`
	// Where the names are now.
	Region string      `json:"region"`
	From   []callerRow `json:"from"`
}

type callerRow struct {
	Region string `json:"region"`
	// The true rate is at most error lower, and never higher.
	AcquiresPerS float64 `json:"acquires_per_s"`
	ErrorPerS    float64 `json:"error_per_s"`
	// What an acquire takes that is granted at once; 0: not known.
	P50US uint64 `json:"p50_us"`
	P99US uint64 `json:"p99_us"`
}

// distanceRow is the documented JSON of the way between two regions.
type distanceRow struct {
	From        string `json:"from_region"`
	To          string `json:"to_region"`
	RoundTripUS uint64 `json:"round_trip_us"`
}

// pins asks where names live and who calls.
func (a *app) pins(ctx context.Context, doing string) (*placementv1.ListPinsResponse, error) {
	return placing(ctx, a, doing, &placementv1.ListPinsRequest{}, placementv1.PlacementServiceClient.ListPins)
}

// lastPins are those of the newest map that a gateway has, without callers. They are what
// an operator needs when most of the meta shard is lost or cut off.
func (a *app) lastPins(ctx context.Context) (*placementv1.ListPinsResponse, error) {
	m, err := a.placementMap(ctx, "pin ls")
	r := new(placementv1.ListPinsResponse)
	for _, p := range m.GetPins() {
		r.Pins = append(r.Pins, &placementv1.PinStatus{Pin: p, MisplacedShards: astray(m, p.Prefix)})
	}
	return r, err
}

// took shows microseconds with as many digits as matter; 0 is unknown.
func took(us uint64) string {
	d := time.Duration(us) * time.Microsecond
	switch {
	case us == 0:
		return "-"
	case d >= 10*time.Millisecond:
		return d.Round(time.Millisecond).String()
	case d >= time.Millisecond:
		return d.Round(100 * time.Microsecond).String()
	}
	return d.String()
}

func newPinLs(a *app) *cobra.Command {
	c := &cobra.Command{
		Use:   "ls",
		Short: "List pins, what is not at home yet, and where callers are",
		Long: example("mortise pin ls") + `Lists the pins with the home of their names, and the shards elsewhere that still have
some: these are on their way (mortise operator ls). AUTO tells whether the cluster may
choose another home by itself.

Below are the callers over the last minute, by the region of the gateway that they use:
for prefixes with a pin, and for all names up to their first slash. IN is the region that
answered most of them. P50 and P99 are what an acquire takes that has to wait for nobody.
Rates may be too high by as much as the JSON output says, never too low. Who asks from
afar might be better off with another home: mortise pin suggest.
` + exits(69),
		Aliases: []string{"list"},
		Args:    exactArgs(0, "no argument"),
	}
	a.reading(c)
	c.RunE = func(cmd *cobra.Command, _ []string) error {
		quick := *a
		quick.timeout = min(a.timeout, 2*time.Second)
		r, err := quick.pins(cmd.Context(), "pin ls")
		if own := (*Error)(nil); errors.As(err, &own) && own.Kind == Unreachable {
			if last, unknown := a.lastPins(cmd.Context()); unknown == nil {
				fmt.Fprintln(a.Err, "the meta shard does not answer: these are the pins as a gateway knows them, and who calls is not known")
				r, err = last, nil
			}
		}
		if err != nil {
			return err
		}
		pins, callers, distances := []pinRow{}, []callersRow{}, []distanceRow{}
		var table, calls, ways [][]string
		for _, s := range r.Pins {
			p := pinRow{s.Pin.Prefix, s.Pin.Region, append([]string{}, s.Pin.Fallbacks...), s.Pin.Automatic, s.Pin.Actor, s.Pin.Reason, append([]uint32{}, s.MisplacedShards...)}
			pins = append(pins, p)
			auto, left := "no", "-"
			if p.Automatic {
				auto = "yes"
			}
			if len(p.Elsewhere) > 0 {
				left = shards(p.Elsewhere)
			}
			table = append(table, []string{typed(p.Prefix), p.Region, list(p.Fallbacks), auto, left, orDash(p.By), orDash(p.Reason)})
		}
		for _, c := range r.Callers {
			of := callersRow{c.Prefix, c.Region, []callerRow{}}
			for i, f := range c.From {
				of.From = append(of.From, callerRow{f.Region, f.Acquires, f.ErrorBound, f.P50Us, f.P99Us})
				cells := []string{typed(c.Prefix), c.Region}
				if i > 0 {
					cells = []string{"", ""}
				}
				calls = append(calls, append(cells, f.Region, rate(f.Acquires), took(f.P50Us), took(f.P99Us)))
			}
			callers = append(callers, of)
		}
		for _, d := range r.Rtts {
			distances = append(distances, distanceRow{d.FromRegion, d.ToRegion, d.RttUs})
			if d.FromRegion < d.ToRegion { // the way back is as long
				ways = append(ways, []string{d.FromRegion, d.ToRegion, took(d.RttUs)})
			}
		}
		if a.output == "json" {
			return a.printJSON(map[string]any{"pins": pins, "callers": callers, "distances": distances}, "  ")
		}
		err = a.print(nil, "PREFIX HOME FALLBACKS AUTO ELSEWHERE BY WHY", table)
		for _, more := range []struct {
			header string
			rows   [][]string
		}{{"PREFIX IN CALLERS ACQUIRES/S P50 P99", calls}, {"BETWEEN AND ROUND-TRIP", ways}} {
			if err == nil && len(more.rows) > 0 {
				fmt.Fprintln(a.Out)
				err = a.print(nil, more.header, more.rows)
			}
		}
		return err
	}
	return a.watchable(c)
}

// suggestionRow is the documented JSON of a home that would be better.
type suggestionRow struct {
	Prefix string `json:"prefix"`
	From   string `json:"from_region"`
	To     string `json:"to_region"`
	// What an acquire takes on average, now and there.
	NowMS  float64 `json:"now_ms"`
	ThenMS float64 `json:"then_ms"`
	// Acquires that would become faster, and slower.
	FasterPerS float64 `json:"faster_per_s"`
	SlowerPerS float64 `json:"slower_per_s"`
	Text       string  `json:"text"`
	// What does it.
	Command string `json:"command"`
}

func newPinSuggest(a *app) *cobra.Command {
	c := &cobra.Command{
		Use:   "suggest",
		Short: "Say which names would be closer to their callers in another region",
		Long: example("mortise pin suggest") + `Looks at who asked for what over the last minute and at the measured distances between
regions, and lists the homes that would be better on the whole, the largest gain first:
what an acquire takes on average now and would take there, how many a second would become
faster and how many slower, and the command that does it. Look at it at different hours
before you follow it. It changes nothing; the cluster does the same by itself only for pins
that were set with --automatic.
` + exits(69),
		Args: exactArgs(0, "no argument"),
	}
	a.reading(c)
	c.RunE = func(cmd *cobra.Command, _ []string) error {
		r, err := a.pins(cmd.Context(), "pin suggest")
		if err != nil {
			return err
		}
		rows := []suggestionRow{}
		var table [][]string
		for _, s := range r.Suggestions {
			do := "mortise pin set " + typed(s.Prefix) + " " + typed(s.ToRegion)
			rows = append(rows, suggestionRow{s.Prefix, s.FromRegion, s.ToRegion, s.CurrentLatencyMs, s.ProjectedLatencyMs, s.FasterRate, s.SlowerRate, s.Text, do})
			table = append(table, []string{typed(s.Prefix), s.FromRegion, took(uint64(1000 * s.CurrentLatencyMs)), took(uint64(1000 * s.ProjectedLatencyMs)), rate(s.FasterRate), rate(s.SlowerRate), do})
		}
		if len(rows) == 0 && a.output != "json" {
			_, err := fmt.Fprintln(a.Out, "no name that is asked for would be closer to its callers elsewhere")
			return err
		}
		return a.print(map[string]any{"suggestions": rows}, "PREFIX HOME NOW THEN FASTER/S SLOWER/S DO", table)
	}
	return a.watchable(c)
}
