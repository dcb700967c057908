package cli

import (
	"fmt"

	"github.com/spf13/cobra"
)

// suggestionRow is the JSON output for a suggested home region.
type suggestionRow struct {
	Prefix string `json:"prefix"`
	From   string `json:"from_region"`
	To     string `json:"to_region"`
	// Mean acquire latency with the current and the suggested home.
	CurrentLatencyMS   float64 `json:"current_latency_ms"`
	ProjectedLatencyMS float64 `json:"projected_latency_ms"`
	// Rates of the acquires that would become faster and slower.
	FasterPerS float64 `json:"faster_per_s"`
	SlowerPerS float64 `json:"slower_per_s"`
	Text       string  `json:"text"`
	// Command applies the suggestion.
	Command string `json:"command"`
}

// suggestionList is the JSON output of pin suggest.
type suggestionList struct {
	Suggestions []suggestionRow `json:"suggestions"`
}

func newPinSuggest(a *app) *cobra.Command {
	c := &cobra.Command{
		Use:   "suggest",
		Short: "Suggest home regions that would reduce latency",
		Long: example("mortise pin suggest") +
			`Suggests home regions from the last minute's traffic and the measured round-trip
times, largest gain first. Each row shows the current and projected mean acquire
latency, the acquires per second that would become faster and slower, and the
command that applies the suggestion.

Traffic can vary over the day, so compare several runs. This command changes
nothing; the cluster applies suggestions only to pins set with --automatic.
` + exitCodesHelp(69),
		Args: exactArgs(0, "no arguments"),
	}
	a.outputFlags(c)
	c.RunE = func(cmd *cobra.Command, _ []string) error {
		r, err := a.pins(cmd.Context(), "pin suggest")
		if err != nil {
			return err
		}
		rows := []suggestionRow{}
		var table [][]string
		for _, s := range r.Suggestions {
			do := "mortise pin set " + shellQuote(s.Prefix) + " " + shellQuote(s.ToRegion)
			rows = append(rows, suggestionRow{
				s.Prefix, s.FromRegion, s.ToRegion, s.CurrentLatencyMs, s.ProjectedLatencyMs, s.FasterRate,
				s.SlowerRate, s.Text, do,
			})
			table = append(table, []string{
				shellQuote(s.Prefix), s.FromRegion, formatMicros(uint64(1000 * s.CurrentLatencyMs)),
				formatMicros(uint64(1000 * s.ProjectedLatencyMs)), formatRate(s.FasterRate), formatRate(s.SlowerRate),
				do,
			})
		}
		if len(rows) == 0 && a.output != "json" {
			_, err := fmt.Fprintln(a.Out,
				"no suggestions: no other home region would reduce latency for current traffic")
			return err
		}
		return a.print(suggestionList{Suggestions: rows}, "PREFIX HOME LATENCY PROJECTED FASTER/S SLOWER/S COMMAND",
			table)
	}
	return a.watchable(c)
}
