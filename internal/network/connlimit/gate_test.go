package connlimit

import (
	"runtime"
	"sync"
	"sync/atomic"
	"testing"
)

// gateTest runs connections that always have work, on one processor. It counts their turns, so that no result depends
// on the speed of the machine.
type gateTest struct {
	limiter *Limiter
	running sync.WaitGroup
	total   atomic.Int64
}

const gateTestTurns = 20_000

func newGateTest(t *testing.T) *gateTest {
	previous := runtime.GOMAXPROCS(1)
	t.Cleanup(func() { runtime.GOMAXPROCS(previous) })
	return &gateTest{limiter: New(Config{})}
}

// start runs some readers, each of which gets its next connection from next, and returns the sum of their turns.
func (g *gateTest) start(readers int, next func(previous *conn) *conn) (turns *atomic.Int64) {
	turns = new(atomic.Int64)
	for range readers {
		g.running.Go(func() {
			for c := next(nil); g.total.Add(1) < gateTestTurns; c = next(c) {
				c.awaitTurn(turnWork + int(c.credit.Load()))
				turns.Add(1)
			}
		})
	}
	return turns
}

// lasting keeps one connection for each reader. It has no identity if the argument is empty.
func (g *gateTest) lasting(identity, address string) func(*conn) *conn {
	return func(c *conn) *conn {
		if c == nil {
			c = &conn{limiter: g.limiter, address: address}
			if identity != "" {
				c.identity.Store(&identity)
			}
		}
		return c
	}
}

func wantShare(t *testing.T, what string, turns *atomic.Int64, low, high int64) {
	t.Helper()
	if percent := 100 * turns.Load() / gateTestTurns; percent < low || percent > high {
		t.Errorf("%s got %d%% of the turns, want %d%% to %d%%", what, percent, low, high)
	}
}

// The goroutines that read from no client, such as a Raft worker, run once for every few turns of any connections.
func TestGateKeepsRunQueueShort(t *testing.T) {
	g := newGateTest(t)
	g.start(1000, g.lasting("flooder", ""))
	passes := 0
	for ; g.total.Load() < gateTestTurns; passes++ {
		runtime.Gosched()
	}
	g.running.Wait()
	if turnsPerPass := gateTestTurns / passes; turnsPerPass > 10 {
		t.Errorf("the worker ran once in %d turns", turnsPerPass)
	}
}

func TestGateDividesTurnsByAccount(t *testing.T) {
	g := newGateTest(t)
	many, few := g.start(300, g.lasting("many", "")), g.start(10, g.lasting("few", ""))
	for _, address := range []string{"a", "b", "c"} { // together one more account
		g.start(30, g.lasting("", address))
	}
	g.running.Wait()
	wantShare(t, "an account with 300 connections", many, 25, 40)
	wantShare(t, "an account with 10 connections", few, 25, 40)
}

// Neither new nor established connections starve the others, however many there are.
func TestGateKeepsShareForNewConnections(t *testing.T) {
	g := newGateTest(t)
	for i := range 300 {
		g.start(1, g.lasting(string(rune('a'+i)), ""))
	}
	turns := g.start(300, func(*conn) *conn { return &conn{limiter: g.limiter, address: "a"} })
	g.running.Wait()
	wantShare(t, "new connections", turns, 20, 40)
}
