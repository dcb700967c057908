package route

import (
	"testing"

	"github.com/mortise-lock/mortise/gateway/core/internal/timer"
	"github.com/mortise-lock/mortise/shard"
)

// If the cached leader is unreachable, a search must query the other voters, or a session could never be closed.
func TestLocateQueriesVotersWhenLeaderIsDown(t *testing.T) {
	d := New(&timer.Queue{}, nil, "")
	s := &Shard{ID: 1, d: d, Voters: []uint64{1, 2, 3}, LeaderID: 1}
	d.shards[s.ID] = s
	l := &Locate{d: d, pending: []shard.ID{s.ID}}
	for _, up := range []bool{true, false} {
		d.nodes[s.LeaderID] = &Node{up: up}
		for _, id := range s.Voters {
			if got, want := l.shouldQuery(id), id == s.LeaderID || !up; got != want {
				t.Errorf("leader up=%t: shouldQuery(%d) = %t, want %t", up, id, got, want)
			}
		}
	}
}
