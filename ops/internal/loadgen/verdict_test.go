package loadgen

import (
	"errors"
	"strings"
	"testing"
)

func TestSearch(t *testing.T) {
	slow := func(r *Result) { r.Acquire.P99 = 15.1 }
	late := func(r *Result) { r.Fast.Acquire.P99, r.ClientLagP99MS = 9, 5 }
	for _, c := range []struct {
		name string
		// Above capacity, in operations per second, overload changes a result that is exactly at the limits.
		capacity       int
		overload       func(*Result)
		met            bool
		highest, steps int
		limit, text    string
	}{
		{"exactly the target", 18_000, slow, true, 18_000, 7, limitServers, "Target: met"},
		{"just below the target", 17_999, slow, false, 16_872, 6, limitServers, "Target: not met"},
		{"above the target", 40_000, slow, true, 36_000, 8, limitServers, "latencies: 36000 operations/s"},
		{"no rate", 0, slow, false, 0, 5, limitServers, "none of those measured"},
		{"late generator", 9000, late, false, 9000, 6, limitGenerator, "5.0 ms late at 10120"},
		{"late generator above the target", 18_000, late, true, 18_000, 7, limitGenerator, "Target: met"},
		{"slow fast tier", 9000, func(r *Result) { r.Fast.Acquire.P99 = 3.1 }, false, 9000, 6, limitServers, ""},
		{"failed pair", 9000, func(r *Result) { r.Failed = 1 }, false, 9000, 6, limitServers, ""},
		{"dropped fast pair", 9000, func(r *Result) { r.Fast.Dropped = 1 }, false, 9000, 6, limitServers, ""},
		{"a loss ends the search", 9000, func(r *Result) { r.Lost = 1 }, false, 9000, 3, limitServers, ""},
	} {
		v, err := Search(func(load Load) (Result, error) {
			r := Result{Acquire: Latency{P99: 15}, ClientLagP99MS: maxLagMS,
				Fast: &Result{Acquire: Latency{P99: 3}, Counts: Counts{Lost: 1}}}
			if load.Operations() > c.capacity {
				c.overload(&r)
			}
			return r, nil
		})
		if err != nil || v.Met != c.met || v.Highest != c.highest || len(v.Steps) != c.steps || v.Limit != c.limit ||
			!strings.Contains(v.String(), c.text) {
			t.Errorf("%s: error %v, steps %+v, verdict:\n%v", c.name, err, v.Steps, v)
		}
	}
}

func TestLimitIsThatOfTheLowestFailure(t *testing.T) {
	v := judge([]Step{{Operations: 9000, LagP99MS: 50}, {Operations: 5000}, {Operations: 7000, LagP99MS: 50}})
	if v.Limit != limitServers {
		t.Errorf("got %q, want %q", v.Limit, limitServers)
	}
}

func TestSearchStopsAtAnError(t *testing.T) {
	calls, want := 0, errors.New("interrupted")
	_, err := Search(func(Load) (Result, error) { calls++; return Result{}, want })
	if !errors.Is(err, want) || calls != 1 {
		t.Errorf("got %v after %d steps, want %v after 1", err, calls, want)
	}
}
