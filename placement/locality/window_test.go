package locality

import (
	"fmt"
	"math"
	"testing"
	"time"

	"pgregory.net/rapid"
)

// TestHistogram checks bucket boundaries, encoding, and that quantiles are accurate to about 10%.
func TestHistogram(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		d := time.Duration(math.Exp(rapid.Float64Range(0, math.Log(30e9)).Draw(t, "log")))
		i := BucketOf(d)
		if d < bucketStart(i) || i < Buckets-1 && d >= bucketStart(i+1)+time.Microsecond {
			t.Fatalf("%v is in bucket %d, from %v to %v", d, i, bucketStart(i), bucketStart(i+1))
		}
		var k Histogram
		k.Observe(d.Truncate(time.Microsecond), 3)
		if sent := Trim(k.Counts[:]); HistogramOf(sent, uint64(k.Sum/time.Microsecond)) != k || len(sent) != i+1 {
			t.Fatalf("%v was sent as %v", k, sent)
		}
		if p50 := k.Quantile(0.5); i > 0 && i < Buckets-1 && math.Abs(float64(p50-d)) > 0.13*float64(d) {
			t.Fatalf("%v has the median %v", d, p50)
		}
		if k.Mean() != d.Truncate(time.Microsecond) {
			t.Fatalf("%v has the mean %v", d, k.Mean())
		}
	})
	var k Histogram
	if k.Quantile(0.99) != 0 || k.Mean() != 0 || len(Trim(k.Counts[:])) != 0 || BucketOf(-1) != 0 {
		t.Error("want zero statistics for an empty histogram and bucket 0 for a negative latency")
	}
	k.Observe(2*time.Millisecond, 98)
	k.Observe(80*time.Millisecond, 2)
	if p50, p99 := k.Quantile(0.5), k.Quantile(0.99); p50 > 3*time.Millisecond || p99 < 70*time.Millisecond {
		t.Errorf("median %v, 99th percentile %v", p50, p99)
	}
}

// TestWindow compares reports with exact counts when there are more pairs than the sketch holds (LC2).
func TestWindow(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		const length = time.Minute
		type event struct {
			at   time.Duration
			pair string
			n    uint64
		}
		var events []event
		now := time.Duration(0)
		w := NewWindow(length, now)
		for range rapid.IntRange(1, 12).Draw(t, "rounds") {
			now += time.Duration(rapid.IntRange(0, 40).Draw(t, "seconds")) * time.Second
			first := rapid.IntRange(0, 900).Draw(t, "first")
			for i := first; i < first+rapid.IntRange(0, 400).Draw(t, "pairs"); i++ {
				n := uint64(1 + 1000/(1+i%37))
				var k Histogram
				k.Observe(time.Duration(i)*time.Millisecond, n)
				w.Add(now, fmt.Sprint(i/2, "/"), fmt.Sprint(i%2), &k)
				events = append(events, event{now, fmt.Sprint(i/2, "/", i%2), n})
			}
			least, most := make(map[string]uint64), make(map[string]uint64)
			for _, e := range events {
				if now-e.at < length/2 {
					least[e.pair] += e.n
				}
				if now-e.at <= length {
					most[e.pair] += e.n
				}
			}
			counts, windowMS := w.Report(now)
			window := time.Duration(windowMS) * time.Millisecond
			if len(counts) > MaxPairs || len(w.latencies) > 2*MaxPairs || window > length {
				t.Fatalf("%d pairs are reported for %v, %d remembered", len(counts), window, len(w.latencies))
			}
			for _, c := range counts {
				pair, latency := c.Prefix+c.Region, HistogramOf(c.LatencyBuckets, c.LatencySumUs)
				if c.Acquires < least[pair] || c.Acquires-c.ErrorBound > most[pair] || latency.Total() > most[pair] {
					t.Fatalf("%s had %d to %d, it is reported as %d with an error of %d and %d durations",
						pair, least[pair], most[pair], c.Acquires, c.ErrorBound, latency.Total())
				}
				if c.ErrorBound == 0 && latency.Total() < least[pair] {
					t.Fatalf("%s had %d, the durations of %d are known", pair, least[pair], latency.Total())
				}
				delete(least, pair)
			}
			for pair, n := range least {
				if len(counts) < MaxPairs || n > counts[MaxPairs-1].Acquires {
					t.Fatalf("%s is missing with %d", pair, n)
				}
			}
		}
	})
}
