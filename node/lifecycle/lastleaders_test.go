package lifecycle

import (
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
	}
	run(2, 0, time.Hour+2*time.Second)
	run(10, 1, 3*time.Second)
	now += time.Minute // a pause, after which the replica believes in its leader until the election timeout
	run(2, 1, time.Minute+3*time.Second)
	run(5, 0, time.Minute+8*time.Second)
	if all := l.All(); len(all) != 2 || all[0] != now-5*time.Second || all[1] != -time.Hour {
		t.Errorf("got %v at %v", all, now)
	}
	if _, ok := NewLastLeaders(nil).MetaLeaderless(now); ok {
		t.Error("a new node has known a leader")
	}
}
