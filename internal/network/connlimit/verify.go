package connlimit

import (
	"context"
	"errors"
	"runtime"
	"slices"
	"sync"
	"time"
)

const (
	// After a failed verification, its account waits for restFactor times as long as the verification took. One
	// account's forged credentials therefore get about a quarter of the CPU time.
	restFactor = 3
	// maxRest keeps a pause of the process from being mistaken for the duration of a verification.
	maxRest = 100 * time.Millisecond
	// maxWait lets a client try another gateway, or a new connection, while its lease lasts.
	maxWait = time.Second
)

// ErrBusy means that a verification did not get its turn in time. The request may be retried.
var ErrBusy = errors.New("too many credentials are waiting to be verified; retry later")

// SkipTurns returns a context for which Verify does not wait. It is for verifying a credential again: forgeries that
// arrive on an account's connections, for example through a shared proxy, must not delay the streams that the account
// already has.
func SkipTurns(ctx context.Context) context.Context { return context.WithValue(ctx, requestKey{}, nil) }

// WithStreamTurns returns a context for verifying a credential that has arrived within an authenticated stream of the
// account. Such verifications have turns of their own, because only the account itself can cause them.
func WithStreamTurns(ctx context.Context, account string) context.Context {
	return context.WithValue(ctx, streamAccountKey{}, account)
}

type streamAccountKey struct{}

// Verify runs a function that verifies a signature for ctx's request, and returns the function's error. If the function
// did not run, the error is ErrBusy or ctx's error. The function must not block.
//
// A verification can take as long as hundreds of calls, so the Gate's charge for the request's bytes is far too small.
// An account therefore runs at most one verification per processor at a time, and waits after a failure. As with reads,
// new connections have a share of their own, in which their addresses take turns. That share covers a connection's
// first signature, and further signatures of unidentified connections are charged to one shared account (see
// strangers). A request that did not pass a Limiter does not wait.
func Verify(ctx context.Context, verify func() error) error {
	r, ok := ctx.Value(requestKey{}).(request)
	if !ok {
		return verify()
	}
	c := r.connection()
	turns := &c.limiter.cfg.Gate.verifications
	var keys []turnKey
	streamAccount, inStream := ctx.Value(streamAccountKey{}).(string)
	switch identity := c.identity.Load(); {
	case inStream:
		keys = []turnKey{{"stream", streamAccount}}
	case identity != nil:
		keys = []turnKey{{"account", *identity}}
	case !c.triedSignature.Swap(true):
		keys = []turnKey{{"address", c.address}, {kind: "newcomers"}}
	default:
		keys = []turnKey{{"account", strangers}}
	}
	ctx, cancel := context.WithTimeoutCause(ctx, maxWait, ErrBusy)
	defer cancel()
	endTurn, err := turns.take(ctx, keys...)
	if errors.Is(context.Cause(ctx), ErrBusy) && err != nil {
		return ErrBusy
	}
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
	turn.users += delta
	if turn.users == 0 {
		delete(t.byKey, key)
	}
	return turn
}
