package cli

import (
	"cmp"
	"fmt"
	"strings"
	"time"

	"github.com/mortise-lock/mortise/internal/observe/diagnosis"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/placement"
)

// Millis formats milliseconds as a duration, such as "1.84s".
func Millis(n uint64) string {
	return (time.Duration(n) * time.Millisecond).Round(time.Millisecond).String()
}

// OrDash returns s, or "-" if it is empty.
func OrDash(s string) string { return cmp.Or(s, "-") }

// Plural formats a count and a regular noun, such as "2 holds".
func Plural[N int | uint32 | uint64](n N, one string) string {
	if n == 1 {
		return "1 " + one
	}
	return fmt.Sprintf("%d %ss", n, one)
}

// List separates names by commas, and returns "-" for none.
func List(names []string) string { return OrDash(strings.Join(names, ",")) }

// Parenthesize formats an optional reason as a parenthesized suffix.
func Parenthesize(reason string) string {
	if reason == "" {
		return ""
	}
	return " (" + reason + ")"
}

// Timestamp formats Unix milliseconds as RFC 3339 in UTC.
func Timestamp(unixMS uint64) string {
	return time.UnixMilli(int64(unixMS)).UTC().Format(time.RFC3339Nano)
}

// Quote quotes s for a POSIX shell, if necessary.
func Quote(s string) string { return diagnosis.ShellQuote(s) }

// Operand quotes a name as the first argument after a command's flags, so that it is not taken for one.
func Operand(name string) string {
	if strings.HasPrefix(name, "-") {
		return "-- " + Quote(name)
	}
	return Quote(name)
}

// Shards formats sorted shard IDs as "shard 3" or "shards 1-3, 7".
func Shards(ids []uint32) string {
	if len(ids) == 1 {
		return fmt.Sprintf("shard %d", ids[0])
	}
	return "shards " + Ranges(ids)
}

// Ranges formats sorted IDs as "0-3, 7".
func Ranges(ids []uint32) string {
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

// Micros formats microseconds as a rounded duration, and 0 (unknown) as "-".
func Micros(us uint64) string {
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

// Rate formats a rate, with one decimal place if it is below 10.
func Rate(r float64) string {
	if r < 10 {
		return fmt.Sprintf("%.1f", r)
	}
	return fmt.Sprintf("%.0f", r)
}

// Percent formats a fraction.
func Percent(f float64) string { return fmt.Sprintf("%.0f%%", 100*f) }

// NodeName returns a node's name, or "" for ID 0. Removed nodes are known only by ID.
func NodeName(m *placementv1.Map, id uint64) string {
	if n := placement.NodeByID(m, id); n != nil || id == 0 {
		return n.GetName()
	}
	return fmt.Sprintf("removed node %d", id)
}
