package peerwatch

import (
	"testing"
	"time"

	"github.com/mortise-lock/mortise/node/internal/directory"
	"github.com/mortise-lock/mortise/node/internal/process"
	"github.com/mortise-lock/mortise/node/internal/storage"
	"github.com/mortise-lock/mortise/node/logstore"
	"github.com/mortise-lock/mortise/node/logstore/disk"
)

// The latency of a sync includes the pauses of the process, so it says nothing about the disk of a node that pauses.
func TestPausesResetSyncLatencies(t *testing.T) {
	now := time.Second
	proc := process.New(process.Config{DataDir: t.TempDir(), Now: func() time.Duration { return now }},
		func(err error) { panic(err) })
	w := New(Config{
		Proc: proc, Storage: &storage.Dir{Proc: proc}, Maps: new(storage.Maps),
		Peers: &directory.Directory{Conns: directory.NewPool(proc)},
	})
	synced := make(chan struct{})
	if err := w.Storage.OpenLog(disk.Options{OnSynced: func([]logstore.Append) { close(synced) }}); err != nil {
		t.Fatal(err)
	}
	defer w.Storage.Log.Close()
	if _, err := w.Storage.Log.Load(); err != nil {
		t.Fatal(err)
	}
	w.Storage.Log.Submit([]logstore.Append{
		{Replica: 1, Base: &logstore.Base{}, HardState: &logstore.HardState{Term: 1}, NeedSync: true},
	})
	<-synced
	s := &delaySampler{Watch: w}
	medianAfter := func(late time.Duration) time.Duration {
		for range 10 {
			now += time.Second + late
			s.sample(late)
		}
		return w.Storage.Log.Stats().P50
	}
	if medianAfter(time.Millisecond) == 0 {
		t.Error("no latency is reported without pauses")
	}
	if got := medianAfter(time.Minute); got != 0 {
		t.Errorf("a median of %v is reported after the pauses", got)
	}
}
