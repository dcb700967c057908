package disk

import (
	"errors"
	"flag"
	"io"
	"maps"
	"math/rand/v2"
	"runtime"
	"strings"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"github.com/mortise-lock/mortise/node/logstore"
	"github.com/mortise-lock/mortise/node/logstore/mem"
)

var (
	crashClones = flag.Int("crash-clones", 300, "number of crashes in TestCrashClones")
	crashSeed   = flag.Uint64("crash-seed", 1, "random seed of TestCrashClones")
)

// TestCrashClones simulates power loss at random points. The recovered state must equal a prefix of the
// submits that includes every acknowledged append.
func TestCrashClones(t *testing.T) {
	rng := rand.New(rand.NewPCG(*crashSeed, 3))
	fs, h := vfs.NewCrashableMem(), newHistory(rng)
	var before []logstore.ReplicaState
	var gone []logstore.Append // destroy appends that are durable on fs
	// Slow down syncs so that crashes hit writes in flight.
	slow := errorfs.InjectorFunc(func(op errorfs.Op) error {
		if op.Kind == errorfs.OpFileSyncData || op.Kind == errorfs.OpFileSync {
			for range 100 {
				runtime.Gosched()
			}
		}
		return nil
	})
	lost, survived := 0, 0
	for round := range *crashClones {
		if round%50 == 0 {
			fs, before, gone = vfs.NewCrashableMem(), nil, nil
			h.resume(nil)
		}
		a := newAcks()
		s := mustOpen(t, errorfs.Wrap(fs, slow), a)
		got := mustLoad(t, s)
		if err := diffStates(got, before); err != nil {
			t.Fatalf("round %d: %v", round, err)
		}
		var submits [][]logstore.Append
		appends := 0
		for range rng.IntN(60) {
			submits = append(submits, h.submit())
			s.Submit(submits[len(submits)-1])
			appends += len(submits[len(submits)-1])
			if n := a.count(); rng.IntN(8) == 0 && n < appends {
				// Wait for the latest submit that starts with a NeedSync append.
				for i, k := len(submits)-1, appends; i >= 0; i-- {
					k -= len(submits[i])
					if submits[i][0].NeedSync {
						if err := a.wait(k + 1); err != nil {
							t.Fatal(err)
						}
						break
					}
				}
			}
		}
		for range rng.IntN(500) {
			runtime.Gosched()
		}
		acked := a.count()
		crashed := fs.CrashClone(vfs.CrashCloneCfg{UnsyncedDataPercent: rng.IntN(101), RNG: rng})
		mustClose(t, s)

		a2 := newAcks()
		s2, err := Open(testOptions(crashed, a2))
		if err != nil {
			t.Fatalf("round %d: %v", round, err)
		}
		after := mustLoad(t, s2)
		mustClose(t, s2)
		model, n, found := newModel(t, before), 0, -1
		for i := 0; ; i++ {
			if n >= acked && diffStates(mustLoad(t, model), after) == nil {
				found = i
				break
			}
			if i == len(submits) {
				break
			}
			model.Submit(submits[i])
			model.Sync(-1)
			n += len(submits[i])
		}
		if found < 0 {
			t.Fatalf("round %d: recovered state is not a prefix of the %d submits that includes the %d "+
				"acknowledged appends", round, len(submits), acked)
		}
		for _, appends := range submits[:found] {
			for _, a := range appends {
				if a.Destroy {
					gone = append(gone, a)
				}
			}
		}
		for _, a := range gone {
			if !s2.Destroyed(a.Shard, a.Replica) {
				t.Fatalf("round %d: destroyed replica %d of shard %d has no tombstone", round, a.Replica, a.Shard)
			}
		}
		lost += len(submits) - found
		if n > acked {
			survived++
		}
		fs, before = crashed, after
		h.resume(after)
	}
	t.Logf("%d submits lost; unacknowledged appends survived %d crashes", lost, survived)
}

// files lists the store's files with their contents.
func files(t *testing.T, fs vfs.FS) map[string][]byte {
	t.Helper()
	names, err := fs.List("data")
	if err != nil {
		t.Fatal(err)
	}
	out := map[string][]byte{}
	for _, n := range names {
		f, err := fs.Open("data/" + n)
		if err != nil {
			t.Fatal(err)
		}
		b, err := io.ReadAll(f)
		if err != nil {
			t.Fatal(err)
		}
		if err := f.Close(); err != nil {
			t.Fatal(err)
		}
		out[n] = b
	}
	return out
}

// memFSWith returns an in-memory file system with the given files.
func memFSWith(t *testing.T, files map[string][]byte) *vfs.MemFS {
	t.Helper()
	fs := vfs.NewMem()
	if err := fs.MkdirAll("data", 0o700); err != nil {
		t.Fatal(err)
	}
	for n, b := range files {
		f, err := fs.Create("data/"+n, vfs.WriteCategoryUnspecified)
		if err != nil {
			t.Fatal(err)
		}
		if _, err := f.Write(append([]byte(nil), b...)); err != nil { // under -race, MemFS overwrites its input
			t.Fatal(err)
		}
		if err := f.Close(); err != nil {
			t.Fatal(err)
		}
	}
	return fs
}

// TestBitFlips corrupts the files of a cleanly closed store. It must either fail to load or lose nothing.
func TestBitFlips(t *testing.T) {
	fs, h := vfs.NewMem(), newHistory(rand.New(rand.NewPCG(5, 5)))
	h.maxData = 100
	for range 3 {
		s := mustOpen(t, fs, newAcks())
		mustLoad(t, s)
		for range 150 {
			s.Submit(h.submit())
		}
		mustClose(t, s)
	}
	s := mustOpen(t, fs, newAcks())
	want := mustLoad(t, s)
	mustClose(t, s)
	flipBits(t, files(t, fs), 10, func(_ string, _ int, got []logstore.ReplicaState) error {
		return diffStates(got, want)
	})
}

// TestBitFlipsAfterKill corrupts the files of a killed store and checks that any loss is detected. After
// power loss, damage to the last three WAL batches may pass as a torn write.
func TestBitFlipsAfterKill(t *testing.T) {
	const block = 32 << 10
	fs, h, a := vfs.NewCrashableMem(), newHistory(rand.New(rand.NewPCG(8, 5))), newAcks()
	h.maxData = 100
	s := mustOpen(t, fs, a)
	model := mem.New(nil)
	states := [][]logstore.ReplicaState{mustLoad(t, s)}
	n := 0
	for range 400 {
		appends := h.submit()
		appends[0].NeedSync = true
		s.Submit(appends)
		n += len(appends)
		if err := a.wait(n); err != nil {
			t.Fatal(err)
		}
		model.Submit(appends)
		model.Sync(-1)
		states = append(states, mustLoad(t, model))
	}
	killed := fs.CrashClone(vfs.CrashCloneCfg{UnsyncedDataPercent: 100, RNG: rand.New(rand.NewPCG(1, 1))})
	all := files(t, fs.CrashClone(vfs.CrashCloneCfg{}))
	mustClose(t, s)
	want := states[len(states)-1]
	flipBits(t, files(t, killed), 12, func(_ string, _ int, got []logstore.ReplicaState) error {
		return diffStates(got, want)
	})
	flipBits(t, all, 12, func(name string, at int, got []logstore.ReplicaState) error {
		err := diffStates(got, want)
		if last := (len(all[name]) - 1) / block * block; err == nil || !strings.HasSuffix(name, ".log") || at < last {
			return err
		}
		for _, earlier := range states[len(states)-4:] {
			if diffStates(got, earlier) == nil {
				return nil
			}
		}
		return err
	})
}

// flipBits flips n bits in each file, one at a time. If the store still loads, verify must accept its state.
func flipBits(
	t *testing.T, all map[string][]byte, n int, verify func(name string, at int, got []logstore.ReplicaState) error,
) {
	t.Helper()
	rng := rand.New(rand.NewPCG(9, 5))
	rejected, harmless := 0, 0
	for name, content := range all {
		for i := range n {
			if len(content) == 0 {
				break
			}
			b := append([]byte(nil), content...)
			at := rng.IntN(len(b))
			if i%3 == 0 {
				// Favour the end of the file, where damage resembles a torn write.
				at = len(b) - 1 - rng.IntN(min(len(b), 200))
			}
			b[at] ^= 1 << rng.IntN(8)
			damaged := maps.Clone(all)
			damaged[name] = b
			s, err := Open(testOptions(memFSWith(t, damaged), newAcks()))
			if err != nil {
				rejected++
				continue
			}
			got, err := s.Load()
			if err == nil {
				err = s.Failed()
			}
			switch {
			case err != nil:
				rejected++
				if !errors.Is(err, logstore.ErrCorrupt) {
					t.Errorf("%s, byte %d of %d: %v, want ErrCorrupt", name, at, len(b), err)
				}
			case verify(name, at, got) != nil:
				t.Errorf("%s, byte %d of %d: silently wrong: %v", name, at, len(b), verify(name, at, got))
			default:
				harmless++
			}
			_ = s.Close()
		}
	}
	t.Logf("%d bit flips were detected, %d were harmless", rejected, harmless)
	if rejected == 0 {
		t.Error("nothing was rejected")
	}
}

// TestLostFiles removes one file at a time.
func TestLostFiles(t *testing.T) {
	rng := rand.New(rand.NewPCG(6, 5))
	fs, h := vfs.NewMem(), newHistory(rng)
	s := mustOpen(t, fs, newAcks())
	mustLoad(t, s)
	for range 100 {
		s.Submit(h.submit())
	}
	mustClose(t, s)
	s = mustOpen(t, fs, newAcks())
	want := mustLoad(t, s)
	mustClose(t, s)
	all := files(t, fs)
	for name := range all {
		if name == watermarkFile {
			continue // redundant; used only to detect loss
		}
		rest := map[string][]byte{}
		for n, b := range all {
			if n != name {
				rest[n] = b
			}
		}
		s, err := Open(testOptions(memFSWith(t, rest), newAcks()))
		if err != nil {
			continue
		}
		got, err := s.Load()
		if err == nil {
			if err := diffStates(got, want); err != nil {
				t.Errorf("without %s: silently wrong: %v", name, err)
			}
		}
		_ = s.Close()
	}
}
