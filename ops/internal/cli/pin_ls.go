package cli

import (
	"context"
	"errors"
	"fmt"
	"time"

	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
	"github.com/spf13/cobra"
)

// pinRow is the JSON output for a pin.
type pinRow struct {
	Prefix string `json:"prefix"`
	// Region is the home region. Fallbacks are the candidates for promotion, in order of preference.
	Region    string   `json:"region"`
	Fallbacks []string `json:"fallbacks"`
	Automatic bool     `json:"automatic"`
	// Actor and Reason describe the last change. Actor is empty for the initial pin and after an automatic
	// change.
	Actor  string `json:"actor"`
	Reason string `json:"reason"`
	// MisplacedShards still own some of the pin's names outside the home region.
	MisplacedShards []uint32 `json:"misplaced_shards"`
	// BlockedReason is set if those names do not fit in the home region.
	BlockedReason string `json:"blocked_reason,omitempty"`
}

// callersRow is the JSON output for a prefix's acquires over the last minute, by client region.
type callersRow struct {
	Prefix string `json:"prefix"`
	// Region currently serves the prefix.
	Region string      `json:"region"`
	From   []callerRow `json:"from"`
}

type callerRow struct {
	Region string `json:"region"`
	// AcquiresPerS exceeds the true rate by 0 to ErrorBoundPerS.
	AcquiresPerS   float64 `json:"acquires_per_s"`
	ErrorBoundPerS float64 `json:"error_bound_per_s"`
	// Latency of uncontended acquires; 0 if unknown.
	P50US uint64 `json:"p50_us"`
	P99US uint64 `json:"p99_us"`
}

// rttRow is the JSON output for the RTT between two regions.
type rttRow struct {
	From  string `json:"from_region"`
	To    string `json:"to_region"`
	RTTUS uint64 `json:"rtt_us"`
}

// pins fetches the pins and their traffic statistics from the meta shard's leader.
func (a *app) pins(ctx context.Context, op string) (*placementv1.ListPinsResponse, error) {
	return callPlacement(ctx, a, op, &placementv1.ListPinsRequest{}, placementv1.PlacementServiceClient.ListPins)
}

// cachedPins returns the pins in a gateway's cached map, without traffic statistics. It works while the meta
// shard has no quorum.
func (a *app) cachedPins(ctx context.Context) (*placementv1.ListPinsResponse, error) {
	m, err := a.visibleMap(ctx, "pin ls")
	r := new(placementv1.ListPinsResponse)
	for _, p := range m.GetPins() {
		r.Pins = append(r.Pins, &placementv1.PinStatus{Pin: p, MisplacedShards: misplacedShards(m, p.Prefix)})
	}
	return r, err
}

// pinList is the JSON output of pin ls.
type pinList struct {
	Pins    []pinRow     `json:"pins"`
	Callers []callersRow `json:"callers"`
	RTTs    []rttRow     `json:"rtts"`
}

func newPinLs(a *app) *cobra.Command {
	c := &cobra.Command{
		Use:   "ls",
		Short: "List pins and traffic by region",
		Long: example("mortise pin ls") + `Lists the pins and their home regions.

  AUTO       whether the cluster may change the home region automatically
  MISPLACED  shards in other regions that still have to migrate locks to the home

A second table shows the last minute's traffic for each pinned prefix, and for other
names grouped up to their first slash. Rates are upper estimates; the JSON output
includes error bounds.

  SERVED-IN      the region that served most of the acquires
  CLIENT-REGION  the region of the clients' gateway
  P50, P99       latency of uncontended acquires

A third table shows round-trip times between regions. See also 'mortise pin
suggest'.
` + exitCodesHelp(69),
		Aliases: []string{"list"},
		Args:    exactArgs(0, "no arguments"),
	}
	a.outputFlags(c)
	c.RunE = func(cmd *cobra.Command, _ []string) error {
		quick := *a
		quick.timeout = min(a.timeout, 2*time.Second)
		r, err := quick.pins(cmd.Context(), "pin ls")
		if cliErr := (*Error)(nil); errors.As(err, &cliErr) && cliErr.Kind == Unreachable {
			if last, unknown := a.cachedPins(cmd.Context()); unknown == nil {
				a.logf("the meta shard is unavailable; showing a gateway's cached pins without traffic statistics")
				r, err = last, nil
			}
		}
		if err != nil {
			return err
		}
		pins, callers, rtts := []pinRow{}, []callersRow{}, []rttRow{}
		var table, calls, rttTable [][]string
		for _, s := range r.Pins {
			p := pinRow{
				s.Pin.Prefix, s.Pin.Region, append([]string{}, s.Pin.Fallbacks...), s.Pin.Automatic, s.Pin.Actor,
				s.Pin.Reason, append([]uint32{}, s.MisplacedShards...), s.Pin.BlockedReason,
			}
			pins = append(pins, p)
			auto, left := "no", "-"
			if p.Automatic {
				auto = "yes"
			}
			if len(p.MisplacedShards) > 0 {
				left = formatShards(p.MisplacedShards)
			}
			if p.BlockedReason != "" {
				a.logf("%v", blockedError(s.Pin))
			}
			table = append(table, []string{
				shellQuote(p.Prefix), p.Region, formatList(p.Fallbacks), auto, left, orDash(p.Actor), orDash(p.Reason),
			})
		}
		for _, c := range r.Callers {
			of := callersRow{c.Prefix, c.Region, []callerRow{}}
			for i, f := range c.From {
				of.From = append(of.From, callerRow{f.Region, f.Acquires, f.ErrorBound, f.P50Us, f.P99Us})
				cells := []string{shellQuote(c.Prefix), c.Region}
				if i > 0 {
					cells = []string{"", ""}
				}
				calls = append(calls, append(cells, f.Region, formatRate(f.Acquires), formatMicros(f.P50Us),
					formatMicros(f.P99Us)))
			}
			callers = append(callers, of)
		}
		for _, d := range r.Rtts {
			rtts = append(rtts, rttRow{d.FromRegion, d.ToRegion, d.RttUs})
			if d.FromRegion < d.ToRegion { // show each pair once
				rttTable = append(rttTable, []string{d.FromRegion, d.ToRegion, formatMicros(d.RttUs)})
			}
		}
		if a.output == "json" {
			return a.printJSON(pinList{Pins: pins, Callers: callers, RTTs: rtts}, "  ")
		}
		err = a.print(nil, "PREFIX HOME FALLBACKS AUTO MISPLACED ACTOR REASON", table)
		for _, more := range []struct {
			header string
			rows   [][]string
		}{{"PREFIX SERVED-IN CLIENT-REGION ACQUIRES/S P50 P99", calls}, {"FROM TO RTT", rttTable}} {
			if err == nil && len(more.rows) > 0 {
				fmt.Fprintln(a.Out)
				err = a.print(nil, more.header, more.rows)
			}
		}
		return err
	}
	return a.watchable(c)
}
