package shard

import (
	"bytes"
	"fmt"
	"io"
	"math/rand"
	"runtime"
	"slices"
	"sync"
	"testing"
	"time"
)

func heapInUse() uint64 {
	runtime.GC()
	runtime.GC()
	var s runtime.MemStats
	runtime.ReadMemStats(&s)
	return s.HeapAlloc
}

// BenchmarkBytesPerHeldLock reports the total heap per lock for two million exclusive holds with 60-byte
// names.
func BenchmarkBytesPerHeldLock(b *testing.B) {
	const n, regs = 2_000_000, 20
	for range b.N {
		before := heapInUse()
		r := newRig(b)
		for k := range regs {
			r.acquireMany(r.register(k), k*(n/regs), n/regs, 0)
		}
		r.buf, r.out = nil, ApplyResult{}
		after := heapInUse()
		s := r.m.Stats()
		if s.Holds != n {
			b.Fatal(s)
		}
		b.ReportMetric(float64(after-before)/n, "B/lock")
		b.ReportMetric(float64(s.Bytes)/n, "stated-B/lock")
		gc := time.Now()
		runtime.GC()
		b.ReportMetric(float64(time.Since(gc).Microseconds())/1000, "gc-ms")
		snap := time.Now()
		x := r.m.Snapshot()
		b.ReportMetric(float64(time.Since(snap).Microseconds()), "snapshot-us")
		write := time.Now()
		size, _ := x.WriteTo(io.Discard)
		x.Close()
		b.ReportMetric(float64(time.Since(write).Milliseconds()), "write-ms")
		b.ReportMetric(float64(size)/n, "snapshot-B/lock")
		hash := time.Now()
		r.m.Hash()
		b.ReportMetric(float64(time.Since(hash).Milliseconds()), "hash-ms")
		list := time.Now()
		r.m.List("", "", 1000)
		b.ReportMetric(float64(time.Since(list).Milliseconds()), "list-ms")
		runtime.KeepAlive(r)
	}
}

// BenchmarkAcquireRelease is one acquire and one release of a free name.
func BenchmarkAcquireRelease(b *testing.B) {
	r := newRig(b)
	reg := r.register(1)
	b.ReportAllocs()
	for i := range b.N {
		seq := AcquireID{Seq: uint64(i + 1)}
		r.apply(Command{
			Kind: KindAcquire, Registration: reg, Acquire: seq, FirstIncompleteSeq: uint64(i), Name: "a/name",
			Mode: Exclusive,
		})
		r.apply(Command{Kind: KindRelease, Registration: reg, Acquire: seq, Name: "a/name"})
	}
}

// BenchmarkExpireLargeRegistration times the expiry of 200,000 holds, with none or the maximum of them
// contended.
func BenchmarkExpireLargeRegistration(b *testing.B) {
	for _, contended := range []int{0, 8_192} {
		b.Run(fmt.Sprintf("contended=%d", contended), func(b *testing.B) {
			// Report the minimum over runs to reduce noise.
			best, worstLater := time.Hour, time.Duration(0)
			for range b.N {
				b.StopTimer()
				r := newRig(b)
				reg := r.register(1)
				r.acquireMany(reg, 0, 200_000, 0)
				for k := 0; k < contended; k += 8_192 {
					r.acquireMany(r.register(2+k), k, 8_192, 1e12)
				}
				b.StartTimer()
				t := time.Now()
				res := r.apply(Command{Kind: KindExpire, Registration: reg, Epoch: 1, Term: 1})
				best = min(best, time.Since(t))
				if res[0].NumEnded != 200_000 || len(r.out.Events) != 1+contended {
					b.Fatal(res[0], len(r.out.Events))
				}
				for r.m.gcQueue != nil {
					t = time.Now()
					r.apply(Command{Kind: KindEndLockDelay, Name: "none"})
					worstLater = max(worstLater, time.Since(t))
				}
			}
			b.ReportMetric(float64(best.Microseconds()), "best-us")
			b.ReportMetric(float64(worstLater.Microseconds()), "worst-later-us")
		})
	}
}

// TestManyNames grows, shrinks and regrows a shard far enough for every index
// segment to split, with snapshots written on another goroutine meanwhile.
func TestManyNames(t *testing.T) {
	r := newRig(t)
	reg, other := r.register(1), r.register(2)
	n := 20_000
	var wg sync.WaitGroup
	defer wg.Wait()
	check := func() {
		t.Helper()
		if err := r.m.Check(); err != nil {
			t.Fatal(err)
		}
		hash, s := r.m.Hash(), r.m.Snapshot()
		wg.Go(func() {
			defer s.Close()
			var buf bytes.Buffer
			if _, err := s.WriteTo(&buf); err != nil {
				t.Error(err)
				return
			}
			m, err := Restore(&buf)
			if err != nil {
				t.Error(err)
				return
			}
			if m.Hash() != hash || s.Hash() != hash {
				t.Error("hash mismatch in a concurrently written snapshot")
			}
			if err := m.Check(); err != nil {
				t.Error(err)
			}
		})
	}
	r.acquireMany(reg, 0, n, 0)
	check()
	for i := range n / 2 {
		if res := r.apply(Command{Kind: KindRelease, Registration: reg, Acquire: AcquireID{Seq: uint64(i + 1)},
			Name: name60(i)}); res[0].Status != StatusOK {
			t.Fatal(res[0])
		}
	}
	check()
	r.acquireMany(other, 0, n/2, 0)
	check()
	r.apply(Command{Kind: KindClose, Registration: reg})
	check()
	if got := r.m.Stats(); got.Holds != uint64(n/2) || got.Registrations != 1 {
		t.Fatal(got)
	}
	var all []string
	for after, more := "", true; more; {
		var page []LockView
		page, more = r.m.List("tenant-", after, 1000)
		for _, l := range page {
			after = l.Name
			all = append(all, l.Name)
		}
	}
	if len(all) != n/2 || !slices.IsSorted(all) {
		t.Fatal(len(all))
	}
	for r.m.gcQueue != nil {
		r.apply(Command{Kind: KindDropIdle})
	}
	r.time += LeaderTime(r.m.limits.Retention.Results)
	for range 200 {
		r.apply(Command{Kind: KindDropIdle})
	}
	check()
	if r.m.acqs.Len() != n/2 || r.m.locks.Len() != n/2 || r.m.regs.Len() != 1 {
		t.Fatal("garbage remains; acquires, locks, registrations:", r.m.acqs.Len(), r.m.locks.Len(), r.m.regs.Len())
	}
}

// TestPosition checks the positions of repeated polls in a long queue, while waits leave it at all places.
func TestPosition(t *testing.T) {
	const waiters = 10_000
	p := newPair(t, Limits{WaitsPerRegistration: waiters, ContendedPerRegistration: waiters})
	r, rng := p.src, rand.New(rand.NewSource(1))
	r.occupy("x")
	var queue []Command
	for i := range waiters {
		queue = append(queue, pollOf(numbered(uint64(i+1)), "x"))
		if res := r.apply(queue[i])[0]; res.Position != i {
			t.Fatalf("new wait %d: got %+v", i, res)
		}
	}
	check := func(desc string) {
		t.Helper()
		for range waiters / 10 {
			i := rng.Intn(len(queue))
			r.apply(bySession(KindCancel, queue[i].Acquire, "x"))
			queue = slices.Delete(queue, i, i+1)
		}
		v, _ := r.m.Lookup(testSession)
		for i, c := range queue {
			c.Registration = v.Registration
			if res, ok := r.m.RepeatedWait(&c); !ok || res.Position != i {
				t.Fatalf("%s: got position %d, %v; want %d", desc, res.Position, ok, i)
			}
		}
	}
	check("at first")
	r.reload(t)
	check("after a restart")
	p.importPrefix("x")
	p.handOver()
	r = p.dst
	check("after a migration")
}

// BenchmarkLargeShard times the work that depends on the order of names, in a shard with a third of two million locks.
func BenchmarkLargeShard(b *testing.B) {
	const locks, perSession = 666_000, 111_000
	fill := func() *rig {
		r := newRig(b)
		for k := range locks / perSession {
			r.acquireMany(r.register(k), k*perSession, perSession, 0)
		}
		return r
	}
	r := fill()
	snapshot := encodeSnapshot(b, r.m)
	b.Run("fill", func(b *testing.B) {
		for b.Loop() {
			fill()
		}
	})
	b.Run("restore", func(b *testing.B) {
		for b.Loop() {
			if _, err := Restore(bytes.NewReader(snapshot)); err != nil {
				b.Fatal(err)
			}
		}
	})
	for _, c := range []struct {
		name string
		x    Listing
	}{{"page", Listing{}}, {"oldest", Listing{Order: ByAge}}, {"reserved", Listing{ReservedBy: 1}}} {
		b.Run(c.name, func(b *testing.B) {
			for b.Loop() {
				x := NewListing("", "", 1000)
				x.Order, x.ReservedBy = c.x.Order, c.x.ReservedBy
				r.m.ScanListing(x, 1<<30)
				r.m.ListingPage(x)
			}
		})
	}
	reg, seq := r.register(100), uint64(0)
	b.Run("pair", func(b *testing.B) {
		for b.Loop() {
			seq++
			c := Command{Kind: KindAcquire, Registration: reg, Acquire: AcquireID{Seq: seq}, FirstIncompleteSeq: seq,
				Name: name60(locks + int(seq)), Mode: Exclusive}
			r.apply(c, Command{Kind: KindRelease, Registration: reg, Acquire: c.Acquire, Name: c.Name})
		}
	})
}
