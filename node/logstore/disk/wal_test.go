package disk

import (
	"bytes"
	"errors"
	"log/slog"
	"maps"
	"math/rand/v2"
	"strings"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/mortise-lock/mortise/node/logstore"
)

// crashImages holds a store's files after a number of synced batches.
type crashImages struct {
	killed    map[string][]byte // with all unsynced data, as after kill -9
	powerLoss map[string][]byte // without any unsynced data
	wal       string
	lastBatch int // offset in the WAL
}

func crashAfter(t *testing.T, batches int) crashImages {
	t.Helper()
	fs, h, a := vfs.NewCrashableMem(), newHistory(rand.New(rand.NewPCG(8, 5))), newAcks()
	h.maxData = 100
	o := testOptions(fs, a)
	o.MemTableSize = 4 << 20
	s, err := Open(o)
	if err != nil {
		t.Fatal(err)
	}
	defer mustClose(t, s)
	mustLoad(t, s)
	var previous *vfs.MemFS
	for i := range batches {
		if i == batches-1 {
			previous = fs.CrashClone(vfs.CrashCloneCfg{})
		}
		appends := h.submit()
		appends[0].NeedSync = true
		want := a.count() + len(appends)
		s.Submit(appends)
		if err := a.wait(want); err != nil {
			t.Fatal(err)
		}
	}
	everything := vfs.CrashCloneCfg{UnsyncedDataPercent: 100, RNG: rand.New(rand.NewPCG(1, 1))}
	c := crashImages{
		killed:    files(t, fs.CrashClone(everything)),
		powerLoss: files(t, fs.CrashClone(vfs.CrashCloneCfg{})),
	}
	for name := range c.killed {
		if strings.HasSuffix(name, ".log") {
			c.wal = max(c.wal, name)
		}
	}
	c.lastBatch = len(files(t, previous)[c.wal])
	return c
}

func withFile(image map[string][]byte, name string, content []byte) map[string][]byte {
	image = maps.Clone(image)
	image[name] = content
	return image
}

func withoutWALs(image map[string][]byte) map[string][]byte {
	image = maps.Clone(image)
	maps.DeleteFunc(image, func(name string, _ []byte) bool { return strings.HasSuffix(name, ".log") })
	return image
}

func flipped(b []byte, at int) []byte {
	b = bytes.Clone(b)
	b[at] ^= 0xff
	return b
}

func TestDamagedWALIsRejected(t *testing.T) {
	for _, batches := range []int{35, 300} { // one WAL block, and several
		c := crashAfter(t, batches)
		wal := c.killed[c.wal]
		for name, image := range map[string]map[string][]byte{
			"kill, middle byte":       withFile(c.killed, c.wal, flipped(wal, len(wal)/2)),
			"kill, last byte":         withFile(c.killed, c.wal, flipped(wal, len(wal)-1)),
			"kill, truncated":         withFile(c.killed, c.wal, wal[:len(wal)/2]),
			"kill, emptied":           withFile(c.killed, c.wal, nil),
			"kill, deleted":           withoutWALs(c.killed),
			"power loss, first byte":  withFile(c.powerLoss, c.wal, flipped(wal, 0)),
			"power loss, middle byte": withFile(c.powerLoss, c.wal, flipped(wal, len(wal)/2)),
			"power loss, late byte":   withFile(c.powerLoss, c.wal, flipped(wal, len(wal)-4000)),
			"power loss, penultimate": withFile(c.powerLoss, c.wal, flipped(wal, c.lastBatch-walHeaderSize)),
			"power loss, deleted":     withoutWALs(c.powerLoss),
		} {
			fs := memFSWith(t, image)
			for attempt := range 2 { // a failed Open must leave the damage in place, so the second fails too
				s, err := Open(testOptions(fs, newAcks()))
				if err == nil {
					mustClose(t, s)
				}
				if !errors.Is(err, logstore.ErrCorrupt) {
					t.Errorf("%d batches, %s, attempt %d: %v, want ErrCorrupt", batches, name, attempt, err)
					break
				}
			}
		}
	}
}

func TestTornWriteIsLoggedAndTolerated(t *testing.T) {
	c := crashAfter(t, 35)
	wal := c.powerLoss[c.wal]
	for name, x := range map[string]struct {
		file    string
		content []byte
		warns   bool
	}{
		"intact":         {c.wal, wal, false},
		"preallocated":   {c.wal, append(bytes.Clone(wal), make([]byte, 100<<10)...), false},
		"short write":    {c.wal, wal[:len(wal)-5], true},
		"garbled write":  {c.wal, flipped(wal, len(wal)-5), true},
		"garbled marker": {c.wal, flipped(wal, c.lastBatch), true},
		"torn watermark": {liveWatermarkFile, []byte("torn"), true},
	} {
		var log bytes.Buffer
		o := testOptions(memFSWith(t, withFile(c.powerLoss, x.file, x.content)), newAcks())
		o.Logger = slog.New(slog.NewTextHandler(&log, nil))
		s, err := Open(o)
		if err != nil {
			t.Fatalf("%s: %v", name, err)
		}
		mustLoad(t, s)
		mustClose(t, s)
		if strings.Contains(log.String(), "torn") != x.warns {
			t.Errorf("%s: logged %q", name, &log)
		}
	}
}

func TestSyncMarkerAcrossBlocks(t *testing.T) {
	marker := append(make([]byte, 8), syncMarker...)
	for split := range marker {
		for _, hasStart := range []bool{true, false} {
			var w walScan
			if hasStart {
				w.findMarker(walFirstType, marker[:split])
			}
			w.findMarker(walMaxType, marker[split:])
			if w.gapWasSynced != hasStart {
				t.Errorf("split at %d, first chunk %v: found %v", split, hasStart, w.gapWasSynced)
			}
		}
	}
}
