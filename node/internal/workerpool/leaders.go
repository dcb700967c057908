package workerpool

import (
	"maps"
	"sync"

	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	"github.com/mortise-lock/mortise/node/exchange"
	"github.com/mortise-lock/mortise/node/worker"
	"github.com/mortise-lock/mortise/shard"
)

// Leaders makes exchange.Leaders safe for concurrent use.
type Leaders struct {
	mu    sync.Mutex
	known exchange.Leaders
}

func (t *Leaders) Reset(replicas []worker.Replica) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.known = exchange.NewLeaders(replicas)
}

func (t *Leaders) Update(changes []worker.LeaderChange) []*nodev1.LeaderHint {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.known.Update(changes)
}

func (t *Leaders) Get(id shard.ID) worker.LeaderChange {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.known[id]
}

// All returns a copy of the view.
func (t *Leaders) All() exchange.Leaders {
	t.mu.Lock()
	defer t.mu.Unlock()
	return maps.Clone(t.known)
}

func (t *Leaders) MetaTerm() uint64 {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.known.MetaTerm()
}

func (t *Leaders) Hints() []*nodev1.LeaderHint {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.known.Hints()
}

func (t *Leaders) Counts() (hosted, withLeader, readyLeaders int) {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.known.Counts()
}
