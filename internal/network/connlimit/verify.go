package connlimit

import (
	"context"
	"runtime"
	"slices"
	"sync"
	"time"
)

const (
	// After a failed verification, its account rests for restFactor times as long as the verification took. Forged
	// credentials therefore get at most a quarter of the CPU time.
	restFactor = 3
	// maxRest keeps a pause of the process from being mistaken for the duration of a verification.
	maxRest = 100 * time.Millisecond
)

// Verify runs a function that verifies a signature for ctx's request, and returns its error, or that of ctx if ctx ends
// first. The function must not block.
//
// A verification can take as long as hundreds of calls, so the bytes of its request do not pay for it. An account
// therefore runs at most one verification per processor, and rests after a failure. All unidentified connections of a
// Gate share one account, in which their addresses take turns. A request that did not pass a Limiter does not wait.
func Verify(ctx context.Context, verify func() error) error {
	r, ok := ctx.Value(requestKey{}).(request)
	if !ok {
		return verify()
	}
	c := r.connection()
	turns := &c.limiter.cfg.Gate.verifications
	keys := []turnKey{{"address", c.address}, {"account", strangers}}
	if identity := c.identity.Load(); identity != nil {
		keys = []turnKey{{"account", *identity}}
	}
	endTurn, err := turns.take(ctx, keys...)
	if err != nil {
		return err
	}
	start := time.Now()
	if err := verify(); err != nil {
		time.AfterFunc(min(restFactor*time.Since(start), maxRest), endTurn)
		return err
	}
	endTurn()
	return nil
}

type turnKey struct{ kind, name string }

// turnTable has a FIFO semaphore for each key that is in use, with room for one holder per processor. The zero value
// is ready to use, and is safe for concurrent use.
type turnTable struct {
	mu    sync.Mutex
	byKey map[turnKey]*turn
}

type turn struct {
	taken chan struct{} // has an element for each holder
	users int           // the holders and the waiters; guarded by turnTable.mu
}

// take waits for the turn of each key in order, and returns a function that ends those turns.
func (t *turnTable) take(ctx context.Context, keys ...turnKey) (end func(), err error) {
	var held []*turn
	end = func() {
		for i, turn := range slices.Backward(held) {
			<-turn.taken
			t.addUsers(keys[i], -1)
		}
	}
	for _, key := range keys {
		turn := t.addUsers(key, 1)
		select {
		case turn.taken <- struct{}{}:
			held = append(held, turn)
		case <-ctx.Done():
			t.addUsers(key, -1)
			end()
			return nil, ctx.Err()
		}
	}
	return end, nil
}

func (t *turnTable) addUsers(key turnKey, delta int) *turn {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.byKey == nil {
		t.byKey = map[turnKey]*turn{}
	}
	if t.byKey[key] == nil {
		t.byKey[key] = &turn{taken: make(chan struct{}, runtime.GOMAXPROCS(0))}
	}
	turn := t.byKey[key]
	if turn.users += delta; turn.users == 0 {
		delete(t.byKey, key)
	}
	return turn
}
