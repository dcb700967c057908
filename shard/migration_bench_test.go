package shard

import (
	"fmt"
	"runtime"
	"testing"
	"time"
)

// BenchmarkMigration reports the time of each step in migrating a span of 20,000 held locks. It takes the
// minimum over runs to reduce noise.
func BenchmarkMigration(b *testing.B) {
	for _, c := range []struct{ held, sessions int }{{100_000, 20}, {100_000, 5_000}, {2_000_000, 20}} {
		b.Run(fmt.Sprintf("held=%d/sessions=%d", c.held, c.sessions), func(b *testing.B) {
			src := newRig(b)
			each := c.held / c.sessions
			for k := range c.sessions {
				src.acquireMany(src.register(k), k*each, each, 0)
			}
			x := NewSplitter(everything()[0])
			src.m.ScanSplitter(x, 1<<30)
			cuts := x.Spans(20_000)
			best := map[string]time.Duration{}
			clock := func(label string, f func()) {
				runtime.GC()
				t := time.Now()
				f()
				if d := time.Since(t); best[label] == 0 || d < best[label] {
					best[label] = d
				}
			}
			do := func(r *rig, k Kind, h Migration) {
				h.Generation = r.m.Generation()
				if res := r.apply(Command{Kind: k, Migration: &h}); res[0].Status != StatusOK {
					b.Fatal(k, res[0].Status, res[0].LimitName)
				}
			}
			b.ResetTimer()
			for i := range b.N {
				id := uint64(i + 1)
				dst := &rig{t: b, m: New(Config{ID: 2})}
				do(dst, KindBeginMigration, Migration{ID: id, Peer: 1, CompletedBelow: id})
				h := Migration{ID: id, Span: 1, Peer: 2, Selector: cuts[0], CompletedBelow: id}
				clock("freeze-us", func() { do(src, KindFreeze, h) })
				var chunks []*Command
				clock("export-us", func() {
					x := src.m.Export(id, 1)
					defer x.Close()
					for done := false; !done; {
						var c *Command
						if c, done = x.Next(1 << 30); c != nil {
							chunks = append(chunks, c)
						}
					}
				})
				clock("import-us", func() {
					for _, c := range chunks[:len(chunks)-1] {
						do(dst, KindImport, *c.Migration)
					}
				})
				clock("import-last-us", func() { do(dst, KindImport, *chunks[len(chunks)-1].Migration) })
				if got := dst.m.Stats().Holds; got < 19_900 || got > 20_000 {
					b.Fatal(got)
				}
				clock("activate-us", func() { do(dst, KindActivate, Migration{ID: id, Span: 1, Peer: 1}) })
				clock("unfreeze-us", func() { do(src, KindUnfreeze, h) })
				// Measure the purge at the destination, so that the source can be reused.
				h.ID, h.CompletedBelow, h.Peer = id+1, 0, 3
				do(dst, KindFreeze, h)
				clock("purge-us", func() { do(dst, KindPurge, h) })
				b.ReportMetric(float64(len(chunks)), "chunks")
			}
			for label, d := range best {
				b.ReportMetric(float64(d.Microseconds()), label)
			}
		})
	}
}
