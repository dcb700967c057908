package console

import (
	"cmp"
	"encoding/json"
	"fmt"
	"html/template"
	"math"
	"net/url"
	"path"
	"reflect"
	"strconv"
	"strings"
	"time"

	"github.com/mortise-lock/mortise/internal/observe/diagnosis"
	"github.com/mortise-lock/mortise/internal/tenancy/quota"
	"github.com/mortise-lock/mortise/placement"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
)

// functions are available in all templates.
var functions = template.FuncMap{
	"self":          self,
	"runbook":       func(f diagnosis.Finding) string { return strings.TrimPrefix(f.Runbook(), Prefix) },
	"details":       detailsLink,
	"describeLimit": diagnosis.DescribeLimit,
	"usageCaveat":   func() string { return quota.UsageCaveat },
	"minHold":       diagnosis.MinHoldAtAcquire,
	"link":          link,
	"setParam":      setParam,
	"number":        func(n any) string { return formatNumber(toFloat(n)) },
	"percent":       func(share float64) string { return fmt.Sprintf("%.0f%%", 100*share) },
	"bytes":         formatBytes,
	"millis":        func(n any) string { return formatDuration(time.Duration(toFloat(n) * 1e6)) },
	"micros":        func(n any) string { return formatDuration(time.Duration(toFloat(n) * 1e3)) },
	"ago":           func(unixMS any) string { return formatAge(time.Since(timeOf(unixMS))) },
	"utc":           func(unixMS any) string { return timeOf(unixMS).UTC().Format(time.RFC3339) },
	"enum":          formatEnum,
	"nodeName":      placement.NodeName,
	"first":         first,
	"isTurn":        lockv1.IsTurn,
	"omitted":       func(n int, list any) int { return max(reflect.ValueOf(list).Len()-n, 0) },
	"inc":           func(n int) int { return n + 1 },
	"sum":           sum,
	"gauge":         newGauge,
	"json":          func(v any) (string, error) { b, err := json.Marshal(v); return string(b), err },
}

// link returns the relative URL of a page (U6), with query parameters given as pairs of a name and a value.
func link(page string, pairs ...any) string {
	query := url.Values{}
	for i := 0; i+1 < len(pairs); i += 2 {
		if value := fmt.Sprint(pairs[i+1]); value != "" {
			query.Set(pairs[i].(string), value)
		}
	}
	return (&url.URL{Path: cmp.Or(page, "./"), RawQuery: query.Encode()}).String()
}

// self returns the relative URL of the page that a request's URL names.
func self(u *url.URL) string {
	_, page := path.Split(u.Path)
	return (&url.URL{Path: cmp.Or(page, "./"), RawQuery: u.RawQuery}).String()
}

// setParam returns self(u) with one query parameter replaced, or removed if the value is empty.
func setParam(u *url.URL, name string, value any) string {
	query := u.Query()
	query.Set(name, fmt.Sprint(value))
	if value == "" {
		query.Del(name)
	}
	return self(&url.URL{Path: u.Path, RawQuery: query.Encode()})
}

// first returns at most n leading elements of a slice.
func first(n int, list any) any {
	v := reflect.ValueOf(list)
	return v.Slice(0, min(n, v.Len())).Interface()
}

func sum(numbers ...any) (total int) {
	for _, n := range numbers {
		total += int(toFloat(n))
	}
	return total
}

// toFloat converts a number of any type. It panics for other types, which fails the template.
func toFloat(n any) float64 { return reflect.ValueOf(n).Convert(reflect.TypeFor[float64]()).Float() }

func timeOf(unixMS any) time.Time { return time.UnixMilli(int64(toFloat(unixMS))) }

// formatNumber formats a non-negative number with thousands separators, and with one decimal if it is a small fraction.
func formatNumber(n float64) string {
	if n < 9.95 && n != math.Trunc(n) {
		return strconv.FormatFloat(n, 'f', 1, 64)
	}
	digits := strconv.FormatFloat(n, 'f', 0, 64)
	for i := len(digits) - 3; i > 0; i -= 3 {
		digits = digits[:i] + "," + digits[i:]
	}
	return digits
}

func formatBytes(n uint64) string {
	value, units := float64(n), []string{"B", "KiB", "MiB", "GiB", "TiB"}
	for ; value >= 1024 && len(units) > 1; units = units[1:] {
		value /= 1024
	}
	return formatNumber(value) + " " + units[0]
}

func formatDuration(d time.Duration) string {
	const day = 24 * time.Hour
	switch {
	case d < time.Second:
		return formatNumber(d.Seconds()*1e3) + " ms"
	case d < time.Minute:
		return formatNumber(d.Seconds()) + " s"
	case d < time.Hour:
		return fmt.Sprintf("%d min %d s", d/time.Minute, d%time.Minute/time.Second)
	case d < day:
		return fmt.Sprintf("%d h %d min", d/time.Hour, d%time.Hour/time.Minute)
	}
	return fmt.Sprintf("%d d %d h", d/day, d%day/time.Hour)
}

// formatAge tolerates a negative age, which clock skew between servers can cause.
func formatAge(d time.Duration) string {
	return formatDuration(max(d, time.Second).Round(time.Second)) + " ago"
}

// formatEnum turns a value such as SHARD_STATE_NO_LEADER into "no leader". Each word of the type's name has a word in
// the prefix of the value's name.
func formatEnum(value fmt.Stringer) string {
	words := strings.Split(strings.ToLower(value.String()), "_")
	for _, r := range reflect.TypeOf(value).Name() {
		if r >= 'A' && r <= 'Z' && len(words) > 1 {
			words = words[1:]
		}
	}
	return strings.Join(words, " ")
}

// gauge is the usage of a limit.
type gauge struct {
	Used, Limit float64
	// Level is "ok", "warning" from 80% of the limit, or "critical" at the limit.
	Level string
}

func newGauge(used, limit any) gauge {
	g := gauge{Used: toFloat(used), Limit: toFloat(limit), Level: "ok"}
	if g.Used >= g.Limit {
		g.Level = "critical"
	} else if g.Used >= 0.8*g.Limit {
		g.Level = "warning"
	}
	return g
}
