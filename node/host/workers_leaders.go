package host

import (
	"sync"

	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	"github.com/mortise-lock/mortise/node/exchange"
	"github.com/mortise-lock/mortise/node/worker"
	"github.com/mortise-lock/mortise/shard"
)

// leaderTable makes exchange.Leaders safe for concurrent use.
type leaderTable struct {
	mu    sync.Mutex
	known exchange.Leaders
}

func (t *leaderTable) reset(replicas []worker.Replica) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.known = exchange.NewLeaders(replicas)
}

func (t *leaderTable) update(changes []worker.LeaderChange) []*nodev1.LeaderHint {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.known.Update(changes)
}

func (t *leaderTable) get(id shard.ID) worker.LeaderChange {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.known[id]
}

func (t *leaderTable) metaTerm() uint64 {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.known.MetaTerm()
}

func (t *leaderTable) hints() []*nodev1.LeaderHint {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.known.Hints()
}

func (t *leaderTable) counts() (hosted, withLeader, readyLeaders int) {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.known.Counts()
}
