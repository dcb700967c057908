package lifecycle

import (
	"maps"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/node/worker"
	"github.com/mortise-lock/mortise/shard"
)

func TestLastLeaders(t *testing.T) {
	l, now := NewLastLeaders(map[shard.ID]time.Duration{0: -time.Hour, 1: -time.Hour, 2: -time.Hour}), time.Duration(0)
	run := func(samples int, metaLeader worker.NodeID, want time.Duration) {
		t.Helper()
		for range samples {
			now += LeaderSampleInterval
			l.Observe(now, map[shard.ID]worker.LeaderChange{0: {Leader: metaLeader}, 1: {}})
		}
		if got, ok := l.MetaLeaderless(now); !ok || got != want {
			t.Errorf("at %v: leaderless for %v (%v), want %v", now, got, ok, want)
		}
		// The admin sees these times, and the node's next process starts from them.
		if got, want := l.All(), (map[shard.ID]time.Duration{0: now - want, 1: -time.Hour}); !maps.Equal(got, want) {
			t.Errorf("at %v: got the times %v, want %v", now, got, want)
		}
	}
	run(2, 0, time.Hour+2*time.Second)
	run(10, 1, 3*time.Second)
	now += time.Minute // a pause, after which the replica believes in its leader until the election timeout
	run(2, 1, time.Minute+3*time.Second)
	run(5, 0, time.Minute+8*time.Second)
	if _, ok := NewLastLeaders(nil).MetaLeaderless(now); ok {
		t.Error("a new node has known a leader")
	}
}
