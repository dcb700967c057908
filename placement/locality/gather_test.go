package locality

import (
	"fmt"
	"testing"
	"time"

	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	"pgregory.net/rapid"
)

// TestGather checks that summed rates stay within their error bounds, even when the nodes' sketches overflow
// (LC2).
func TestGather(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		exact := make(map[string]float64)
		var sources []Source
		for n := range rapid.IntRange(1, 4).Draw(t, "nodes") {
			w := NewWindow(time.Minute, 0)
			for i := range rapid.IntRange(0, 500).Draw(t, "pairs") {
				var k Histogram
				k.Observe(time.Millisecond, uint64(1+3000/(1+(i*(n+1))%251)))
				w.Add(0, fmt.Sprint(i/2, "/"), fmt.Sprint("r", i%2), &k)
				exact[fmt.Sprint(i/2, "/r", i%2)] += float64(k.Total()) / 10
			}
			r := new(nodev1.LoadResponse)
			r.Callers, r.CallersWindowMs = w.Report(10 * time.Second)
			sources = append(sources, Source{fmt.Sprint("home", n%2), r})
		}
		got := Gather(sources)
		if len(got) > MaxPairs {
			t.Fatalf("%d prefixes", len(got))
		}
		for i, x := range got {
			if i > 0 && x.minRate() > got[i-1].minRate() {
				t.Fatal("not in order")
			}
			for _, c := range x.From {
				if rate := exact[x.Prefix+c.Region]; rate > c.Rate+1e-6 || rate < c.Rate-c.Error-1e-6 {
					t.Fatalf("%s from %s has %.1f/s, reported as %.1f with an error of %.1f",
						x.Prefix, c.Region, rate, c.Rate, c.Error)
				}
			}
		}
	})
}

// TestRegionOfNames checks that Traffic.Region is the serving region, not the calling one.
func TestRegionOfNames(t *testing.T) {
	report := func(prefix, region string, n uint64) *nodev1.LoadResponse {
		return &nodev1.LoadResponse{
			CallersWindowMs: 1000, Callers: []*nodev1.CallerCount{{Prefix: prefix, Region: region, Acquires: n}},
		}
	}
	got := Gather([]Source{{"eu", report("a/", "us", 5)}, {"us", report("a/", "us", 4)}, {"eu", report("a/", "eu", 1)}})
	if len(got) != 1 || got[0].Region != "eu" || len(got[0].From) != 2 || got[0].From[1].Rate != 9 {
		t.Errorf("got %+v", got)
	}
}

func TestRTTs(t *testing.T) {
	d := make(RTTs)
	d.Add("us", "eu", 90*time.Millisecond)
	d.Add("eu", "us", 80*time.Millisecond)
	d.Add("eu", "ap", 200*time.Millisecond)
	d.Add("ap", "us", 0)
	d.Add("eu", "eu", time.Millisecond)
	for _, c := range []struct {
		a, b string
		want time.Duration
		ok   bool
	}{{"eu", "us", 80 * time.Millisecond, true}, {"us", "eu", 80 * time.Millisecond, true}, {
		"ap", "eu", 200 * time.Millisecond, true,
	},
		{"eu", "eu", 0, true}, {"ap", "us", 0, false}} {
		if got, ok := d.Between(c.a, c.b); got != c.want || ok != c.ok {
			t.Errorf("%s to %s: %v, %v", c.a, c.b, got, ok)
		}
	}
	if len(d) != 2 {
		t.Errorf("got %v, want two pairs", d)
	}
}
