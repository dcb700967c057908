package sketch

import (
	"fmt"
	"testing"
	"time"

	"pgregory.net/rapid"
)

// check compares a sketch with exact counts (SK1, SK2).
func check(t *rapid.T, s *Sketch, exact map[string]uint64) {
	t.Helper()
	listed, total := make(map[string]bool), uint64(0)
	for i, it := range s.Top(s.size) {
		if n := exact[it.Name]; n > it.Count || n < it.Count-it.Error || it.Error > it.Count {
			t.Fatalf("got %+v, true count %d", it, n)
		}
		if i > 0 && it.Count > s.Top(i)[i-1].Count {
			t.Fatal("not in order")
		}
		listed[it.Name] = true
	}
	for name, n := range exact {
		total += n
		if !listed[name] && n > s.Missing() {
			t.Fatalf("unlisted name %s has count %d, want at most %d", name, n, s.Missing())
		}
	}
	if total != s.Total() || len(s.heap) > s.size || len(s.index) != len(s.heap) {
		t.Fatalf("total %d, want %d; %d names in %d places", s.Total(), total, len(s.index), len(s.heap))
	}
}

// stream adds random counts for a few names with skewed frequencies.
func stream(t *rapid.T, add func(string, uint64)) {
	for range rapid.IntRange(0, 300).Draw(t, "additions") {
		i := rapid.IntRange(0, 30).Draw(t, "name")
		add(fmt.Sprint(i*rapid.IntRange(0, 1).Draw(t, "common")), rapid.Uint64Range(0, 20).Draw(t, "n"))
	}
}

func TestAgainstExactCounts(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		merged, exact := New(rapid.IntRange(1, 12).Draw(t, "size")), make(map[string]uint64)
		for range rapid.IntRange(1, 4).Draw(t, "sketches") {
			s, own := New(rapid.IntRange(1, 12).Draw(t, "size")), make(map[string]uint64)
			stream(t, func(name string, n uint64) {
				s.Add(name, n)
				own[name] += n
				exact[name] += n
			})
			check(t, s, own)
			if s.Missing() > s.Total()/uint64(s.size) {
				t.Fatalf("SK3: missing %d of %d with %d places", s.Missing(), s.Total(), s.size)
			}
			merged.Merge(s)
			check(t, merged, exact)
		}
		// A merged sketch must support further additions.
		stream(t, func(name string, n uint64) {
			merged.Add(name, n)
			exact[name] += n
		})
		check(t, merged, exact)
	})
}

// TestWindow checks that counts younger than half the window are included and those older than the window are
// not.
func TestWindow(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		const length = time.Minute
		type event struct {
			at   time.Duration
			name string
		}
		var events []event
		now := time.Duration(0)
		w := NewWindow(length, 50, now)
		for range rapid.IntRange(1, 60).Draw(t, "events") {
			now += time.Duration(rapid.IntRange(0, 40).Draw(t, "seconds")) * time.Second
			e := event{now, fmt.Sprint(rapid.IntRange(0, 3).Draw(t, "name"))}
			w.Add(now, e.name, 1)
			events = append(events, e)
			least, most := make(map[string]uint64), make(map[string]uint64)
			for _, e := range events {
				if now-e.at < length/2 {
					least[e.name]++
				}
				if now-e.at <= length {
					most[e.name]++
				}
			}
			got := make(map[string]uint64)
			for _, it := range w.Recent(now).Top(50) {
				got[it.Name] = it.Count
			}
			for name := range most {
				if got[name] < least[name] || got[name] > most[name] {
					t.Fatalf("at %v %s has %d, want %d to %d", now, name, got[name], least[name], most[name])
				}
			}
		}
	})
}

// BenchmarkAdd measures the cost of counting one acquire.
func BenchmarkAdd(b *testing.B) {
	names := make([]string, 4096)
	for i := range names {
		names[i] = fmt.Sprintf("tenant-%d/order/%08d", i%16, i*i%len(names))
	}
	s := New(128)
	for i := 0; b.Loop(); i++ {
		s.Add(names[i*2654435761%len(names)], 1)
	}
}
