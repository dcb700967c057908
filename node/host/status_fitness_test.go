package host

import (
	"sync/atomic"
	"testing"
	"time"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/node/internal/directory"
	"github.com/mortise-lock/mortise/node/internal/process"
	"github.com/mortise-lock/mortise/node/internal/storage"
	"github.com/mortise-lock/mortise/node/logstore"
	"github.com/mortise-lock/mortise/node/logstore/disk"
)

func TestMemoryPressureMovesLeaders(t *testing.T) {
	const shards = 2
	var short [3]atomic.Bool
	c := newTestClusterOf(t, 3, func(i int, cfg *Config) {
		cfg.Memory = func() *placementv1.MemoryStatus {
			s := &placementv1.MemoryStatus{LimitBytes: 1 << 30}
			if short[i].Load() {
				s.Pressure = placementv1.MemoryPressure_MEMORY_PRESSURE_HIGH
			}
			return s
		}
	})
	check := c.holdLocks(c.init(shards))
	leads := func(i int) (n int) {
		for id := range uint32(shards + 1) {
			if c.nodes[i].leaders.Get(shardID(id)).Ready {
				n++
			}
		}
		return n
	}
	spared := 0
	for i := range c.nodes {
		if leads(i) < leads(spared) {
			spared = i
		}
	}
	for i := range short {
		short[i].Store(i != spared)
	}
	c.eventually("all leaders on the node with enough memory", func() bool { return leads(spared) == shards+1 })
	check()
}

// The latency of a sync includes the pauses of the process, so it says nothing about the disk of a node that pauses.
func TestPausesResetSyncLatencies(t *testing.T) {
	now := time.Second
	proc := process.New(Config{DataDir: t.TempDir(), Now: func() time.Duration { return now }},
		func(err error) { panic(err) })
	n := &Node{proc: proc, maps: new(storage.Maps), peers: &directory.Directory{Conns: directory.NewPool(proc)}}
	n.storage.Proc = proc
	synced := make(chan struct{})
	if err := n.storage.OpenLog(disk.Options{OnSynced: func([]logstore.Append) { close(synced) }}); err != nil {
		t.Fatal(err)
	}
	defer n.storage.Log.Close()
	if _, err := n.storage.Log.Load(); err != nil {
		t.Fatal(err)
	}
	n.storage.Log.Submit([]logstore.Append{
		{Replica: 1, Base: &logstore.Base{}, HardState: &logstore.HardState{Term: 1}, NeedSync: true},
	})
	<-synced
	s := &delaySampler{n: n}
	medianAfter := func(late time.Duration) time.Duration {
		for range 10 {
			now += time.Second + late
			s.sample(late)
		}
		return n.storage.Log.Stats().P50
	}
	if medianAfter(time.Millisecond) == 0 {
		t.Error("no latency is reported without pauses")
	}
	if got := medianAfter(time.Minute); got != 0 {
		t.Errorf("a median of %v is reported after the pauses", got)
	}
}
