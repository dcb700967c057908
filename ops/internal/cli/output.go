package cli

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"text/tabwriter"
	"time"

	"github.com/mortise-lock/mortise/placement/diagnosis"
)

// print writes v as JSON, or the rows as a table.
func (a *app) print(v any, header string, rows [][]string) error {
	if a.output == "json" {
		return a.printJSON(v, "  ")
	}
	w := tabwriter.NewWriter(a.Out, 0, 0, 2, ' ', 0)
	fmt.Fprintln(w, strings.ReplaceAll(header, " ", "\t"))
	for _, r := range rows {
		fmt.Fprintln(w, strings.Join(r, "\t"))
	}
	return w.Flush()
}

// printResult writes v as JSON, or text as a line.
func (a *app) printResult(v any, text string) error {
	if a.output == "json" {
		return a.printJSON(v, "  ")
	}
	_, err := fmt.Fprintln(a.Out, text)
	return err
}

// enumName returns the name of a protobuf enum value in lower case, without prefix.
func enumName(value fmt.Stringer, prefix string) string {
	return strings.ToLower(strings.TrimPrefix(value.String(), prefix))
}

// printJSON writes one JSON document, on a single line if indent is empty.
func (a *app) printJSON(v any, indent string) error {
	e := json.NewEncoder(a.Out)
	e.SetEscapeHTML(false)
	e.SetIndent("", indent)
	return e.Encode(v)
}

// formatMillis formats milliseconds as a duration, such as "1.84s".
func formatMillis(n uint64) string {
	return (time.Duration(n) * time.Millisecond).Round(time.Millisecond).String()
}

func orDash(s string) string {
	if s == "" {
		return "-"
	}
	return s
}

func plural(n int, one string) string {
	if n == 1 {
		return "1 " + one
	}
	return fmt.Sprintf("%d %ss", n, one)
}

func formatList(names []string) string { return orDash(strings.Join(names, ",")) }

// parenthesize formats an optional reason as a parenthesized suffix.
func parenthesize(reason string) string {
	if reason == "" {
		return ""
	}
	return " (" + reason + ")"
}

// formatTime formats Unix milliseconds as RFC 3339 in UTC.
func formatTime(unixMS uint64) string {
	return time.UnixMilli(int64(unixMS)).UTC().Format(time.RFC3339Nano)
}

// shellQuote quotes s for a POSIX shell, if necessary.
func shellQuote(s string) string { return diagnosis.ShellQuote(s) }

// formatShards formats sorted shard IDs as "shard 3" or "shards 1-3, 7".
func formatShards(ids []uint32) string {
	if len(ids) == 1 {
		return fmt.Sprintf("shard %d", ids[0])
	}
	return "shards " + formatRanges(ids)
}

// formatRanges formats sorted IDs as "0-3, 7".
func formatRanges(ids []uint32) string {
	var parts []string
	for i := 0; i < len(ids); {
		j := i
		for j+1 < len(ids) && ids[j+1] == ids[j]+1 {
			j++
		}
		if part := fmt.Sprint(ids[i]); j > i {
			parts = append(parts, fmt.Sprintf("%s-%d", part, ids[j]))
		} else {
			parts = append(parts, part)
		}
		i = j + 1
	}
	return strings.Join(parts, ", ")
}

// formatMicros formats microseconds as a rounded duration, and 0 (unknown) as "-".
func formatMicros(us uint64) string {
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

// formatRate formats a rate, with one decimal place if it is below 10.
func formatRate(r float64) string {
	if r < 10 {
		return fmt.Sprintf("%.1f", r)
	}
	return fmt.Sprintf("%.0f", r)
}

const partialListHelp = `
If only some shards respond, their rows are shown and the exit code is 0. The
other shards are named on standard error, and in unreachable_shards of -o json.
`

// warnUnreachable reports the shards missing from a listing. It returns them sorted, distinct and non-nil, for JSON.
func (a *app) warnUnreachable(shards []uint32) []uint32 {
	if len(shards) == 0 {
		return []uint32{}
	}
	slices.Sort(shards)
	shards = slices.Compact(shards)
	a.logf("the list is incomplete; unreachable shards: %s (see mortise cluster status)",
		strings.Trim(fmt.Sprint(shards), "[]"))
	return shards
}
