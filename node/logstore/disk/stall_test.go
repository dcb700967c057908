package disk

import (
	"bytes"
	"errors"
	"log/slog"
	"math/rand/v2"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"github.com/mortise-lock/mortise/node/logstore"
)

// hangingFS blocks selected operations until end is called.
type hangingFS struct {
	vfs.FS
	armed   atomic.Bool
	blocked atomic.Bool // an operation has been blocked
	once    sync.Once
	release chan struct{}
}

func hang(fs vfs.FS, which func(errorfs.Op) bool) *hangingFS {
	h := &hangingFS{release: make(chan struct{})}
	h.FS = errorfs.Wrap(fs, errorfs.InjectorFunc(func(op errorfs.Op) error {
		if h.armed.Load() && which(op) {
			h.blocked.Store(true)
			<-h.release
		}
		return nil
	}))
	return h
}

func (h *hangingFS) end() { h.once.Do(func() { close(h.release) }) }

// stalls records the starts and ends of stalls reported to OnStall.
type stalls struct {
	started, ended chan Stall
}

func newStalls() *stalls {
	return &stalls{make(chan Stall, 1), make(chan Stall, 1)}
}

func (x *stalls) record(s Stall) {
	to := x.started
	if s.Duration == 0 {
		to = x.ended
	}
	select {
	case to <- s:
	default:
	}
}

// eventually polls ok for up to a minute.
func eventually(t *testing.T, condition string, ok func() bool) {
	t.Helper()
	for end := time.Now().Add(time.Minute); !ok(); <-time.After(time.Millisecond) {
		if time.Now().After(end) {
			t.Fatalf("timed out waiting until %s", condition)
		}
	}
}

func kind(k ...errorfs.OpKind) func(errorfs.Op) bool {
	return func(op errorfs.Op) bool {
		for _, x := range k {
			if op.Kind == x {
				return true
			}
		}
		return false
	}
}

// TestSlowDisk checks that a temporary stall and its end are reported, and that the blocked append completes.
func TestSlowDisk(t *testing.T) {
	h, x, a := hang(vfs.NewMem(), isSync), newStalls(), newAcks()
	o := testOptions(h, a)
	o.SlowThreshold, o.StallThreshold, o.OnStall = time.Millisecond, 8*time.Millisecond, x.record
	s, err := Open(o)
	if err != nil {
		t.Fatal(err)
	}
	mustLoad(t, s)
	// On a busy machine, any operation can exceed the threshold and be reported too.
	healthy := func() bool { return s.stalls.current.Load() == nil }
	eventually(t, "the idle store is not stalled", healthy)
	h.armed.Store(true)
	step := newHistory(rand.New(rand.NewPCG(4, 4))).nextAppend(1)
	step.NeedSync = true
	s.Submit([]logstore.Append{step})
	eventually(t, "the sync of the WAL is reported", func() bool {
		if len(x.started) == 0 {
			return false
		}
		st := <-x.started
		if st.Duration < o.StallThreshold {
			t.Errorf("unexpected stall %v", st)
		}
		return st.Op == "syncing" && strings.HasSuffix(st.Path, ".log")
	})
	eventually(t, "the store is stalled", func() bool { return !healthy() })
	h.end()
	if err := a.wait(1); err != nil {
		t.Fatal(err)
	}
	<-x.ended
	eventually(t, "the store is no longer stalled", healthy)
	if st := s.Stats(); st.SlowOps == 0 {
		t.Errorf("stats %+v", st)
	}
	mustClose(t, s)
}

// TestPermanentStall hangs each kind of operation. The store must report the stall, fail once at the timeout,
// unblock its callers, and acknowledge nothing even if the disk recovers.
func TestPermanentStall(t *testing.T) {
	for name, which := range map[string]func(errorfs.Op) bool{
		"sync of the WAL":     isSync,
		"any sync":            kind(errorfs.OpFileSync, errorfs.OpFileSyncData, errorfs.OpFileSyncTo),
		"write":               kind(errorfs.OpFileWrite),
		"creation":            kind(errorfs.OpCreate),
		"rename":              kind(errorfs.OpRename),
		"opening a directory": kind(errorfs.OpOpenDir),
		"free space":          kind(errorfs.OpGetDiskUsage),
		"everything":          func(op errorfs.Op) bool { return true },
	} {
		t.Run(name, func(t *testing.T) {
			h, x, a := hang(vfs.NewMem(), which), newStalls(), newAcks()
			defer h.end()
			var log safeBuffer
			o := testOptions(h, a)
			o.Logger = slog.New(slog.NewTextHandler(&log, nil))
			// On a busy machine, a healthy operation could reach a short timeout. The test advances the clock instead.
			o.StallThreshold, o.StallTimeout = 20*time.Millisecond, time.Hour
			var last atomic.Pointer[Stall]
			o.OnStall = func(st Stall) {
				last.Store(&st)
				x.record(st)
			}
			s, err := Open(o)
			if err != nil {
				t.Fatal(err)
			}
			mustLoad(t, s)
			h.armed.Store(true)
			hist := newHistory(rand.New(rand.NewPCG(4, 4)))
			fed := make(chan struct{})
			go func() { // write until an operation hangs and the store fails
				defer close(fed)
				go s.refreshUsage()
				for n := 0; s.Failed() == nil; {
					appends := hist.submit()
					appends[len(appends)-1].NeedSync = true
					s.Submit(appends)
					s.marks.request()
					n += len(appends)
					_ = a.wait(n)
				}
			}()
			st := <-x.started
			if st.Duration < o.StallThreshold || st.Op == "" || st.Path == "" {
				t.Errorf("unexpected stall %v", st)
			}
			s.Stats() // does not hang
			s.LowOnSpace()
			eventually(t, "an operation hangs", h.blocked.Load)
			eventually(t, "the store fails", func() bool {
				s.stalls.clock.Add(int64(o.StallTimeout))
				return s.Failed() != nil
			})
			<-s.failure.done
			st, err = *last.Load(), s.Failed()
			if !errors.Is(err, ErrStalled) || !strings.Contains(err.Error(), st.Path) ||
				!strings.Contains(err.Error(), o.Dir) {
				t.Errorf("failed with %v, want ErrStalled, %s and the directory", err, st.Path)
			}
			if err := s.Close(); !errors.Is(err, ErrStalled) {
				t.Errorf("Close: %v", err)
			}
			<-fed
			// Unless the writer hangs, it may still be acknowledging a batch that it synced before the failure.
			select {
			case <-s.writerDone:
			case <-time.After(200 * time.Millisecond):
			}
			a.mu.Lock()
			before := len(a.appends)
			a.mu.Unlock()
			h.end()
			<-s.writerDone
			a.mu.Lock()
			defer a.mu.Unlock()
			if len(a.fatal) != 1 || len(a.appends) != before {
				t.Errorf("OnFatal %d times; %d appends acknowledged after it", len(a.fatal), len(a.appends)-before)
			}
			if !strings.Contains(log.String(), "disk stall detected") {
				t.Errorf("logged:\n%s", log.String())
			}
		})
	}
}

// safeBuffer is a bytes.Buffer that is safe for concurrent use.
type safeBuffer struct {
	mu sync.Mutex
	b  bytes.Buffer
}

func (s *safeBuffer) Write(p []byte) (int, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.b.Write(p)
}

func (s *safeBuffer) String() string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.b.String()
}

// TestStallWhileIdle checks that the periodic watermark detects a stall without any appends.
func TestStallWhileIdle(t *testing.T) {
	h, x := hang(vfs.NewMem(), isWrite), newStalls()
	defer h.end()
	o := testOptions(h, newAcks())
	o.StallThreshold, o.WatermarkInterval, o.OnStall = 8*time.Millisecond, time.Millisecond, x.record
	s, err := Open(o)
	if err != nil {
		t.Fatal(err)
	}
	mustLoad(t, s)
	h.armed.Store(true)
	<-x.started
	h.end()
	<-x.ended
	mustClose(t, s)
}

// TestOpenOnStalledDisk checks that Open returns ErrStalled instead of hanging.
func TestOpenOnStalledDisk(t *testing.T) {
	for name, which := range map[string]func(errorfs.Op) bool{
		"everything": func(errorfs.Op) bool { return true },
		"reading":    kind(errorfs.OpFileRead, errorfs.OpFileReadAt),
		"syncing":    kind(errorfs.OpFileSync, errorfs.OpFileSyncData),
	} {
		t.Run(name, func(t *testing.T) {
			mem := vfs.NewMem()
			s := mustOpen(t, mem, newAcks())
			mustLoad(t, s)
			s.Submit(newHistory(rand.New(rand.NewPCG(1, 1))).submit())
			mustClose(t, s)
			h, a := hang(mem, which), newAcks()
			h.armed.Store(true)
			defer h.end()
			o := testOptions(h, a)
			o.StallThreshold, o.StallTimeout = 10*time.Millisecond, 40*time.Millisecond
			if _, err := Open(o); !errors.Is(err, ErrStalled) {
				t.Errorf("%v, want ErrStalled", err)
			}
			if len(a.fatal) > 0 {
				t.Errorf("OnFatal from within Open: %v", a.fatal)
			}
		})
	}
}

// TestStallDetector checks the thresholds and the log rate limit with a manual clock.
func TestStallDetector(t *testing.T) {
	var log safeBuffer
	x, failed := newStalls(), error(nil)
	p := newStallDetector(&Options{SlowThreshold: time.Second, StallThreshold: 2 * time.Second,
		StallTimeout: time.Minute, OnStall: x.record,
		Logger: slog.New(slog.NewTextHandler(&log, nil))}, func(err error) { failed = err })
	short := func(n int) { // n ticks, each with an operation that completes
		for range n {
			o := p.begin("reading", "other")
			p.tick(stallCheckInterval)
			p.end(o)
		}
	}
	short(100)
	if len(x.started) != 0 {
		t.Fatal("consecutive short operations were reported as a stall")
	}
	o := p.begin("syncing", "f")
	short(19)
	if len(x.started) != 0 || log.String() != "" {
		t.Fatal("stall reported before the threshold")
	}
	short(1)
	if s := <-x.started; s != (Stall{"syncing", "f", 2 * time.Second}) {
		t.Fatalf("unexpected stall %v", s)
	}
	short(570)
	if n := strings.Count(log.String(), "disk stall detected"); n != 6 {
		t.Errorf("logged %d times in 59 s:\n%s", n, log.String())
	}
	if failed != nil {
		t.Fatal(failed)
	}
	p.end(o)
	short(1)
	<-x.ended
	if p.current.Load() != nil || p.slowOps.Load() != 1 {
		t.Errorf("after the end: %v, %d slow", p.current.Load(), p.slowOps.Load())
	}
	p.begin("syncing", "g")
	short(599)
	if failed != nil {
		t.Fatalf("failed before the timeout: %v", failed)
	}
	if p.tick(stallCheckInterval) || !errors.Is(failed, ErrStalled) {
		t.Errorf("after a minute: %v", failed)
	}
}
