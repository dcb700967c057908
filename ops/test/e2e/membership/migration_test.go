//go:build system

package membership

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/ops/test/cluster"
	"github.com/mortise-lock/mortise/ops/test/e2e"
	"github.com/mortise-lock/mortise/ops/test/sample"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	mortise "github.com/mortise-lock/mortise/sdk"
)

// queue is a held lock with waiters.
type queue struct {
	held *mortise.Grant
	won  []chan *mortise.Grant // receives each waiter's grant, in queue order
}

var _ = sample.Add(TestMigrationsKeepHoldsAndQueues)

// TestMigrationsKeepHoldsAndQueues splits a shard, isolates a lock and merges shards through the CLI, and kills
// the source's leader during a second split. Holds, fencing tokens and queue order must be preserved, later
// grants must have higher tokens, and a background load must see no error.
func TestMigrationsKeepHoldsAndQueues(t *testing.T) {
	e2e.ParallelUnlessLong(t)
	c := cluster.Start(t, 3)
	o := e2e.Admin{T: t, Endpoints: c.Endpoints()}
	const (
		ttl      = 10 * time.Second
		shard, n = 1, 24
	)
	holder := e2e.Open(t, "holder", ttl, c.Endpoints()...)
	waiters := []*mortise.Client{
		e2e.Open(t, "first-waiter", ttl, c.Endpoints()...), e2e.Open(t, "second-waiter", ttl, c.Endpoints()...),
	}
	ctx, cancel := context.WithTimeout(context.Background(), 5*time.Minute)
	defer cancel()
	ownerOf := func(name string) uint64 {
		t.Helper()
		d, err := e2e.Locks(t, c.GRPC).Describe(ctx, &lockv1.DescribeRequest{Name: name})
		if err != nil {
			t.Fatal(err)
		}
		return uint64(d.Shard)
	}
	queues := map[string]*queue{}
	for i := 0; len(queues) < n; i++ {
		name := fmt.Sprintf("moving/%d", i)
		if ownerOf(name) != shard {
			continue
		}
		q := &queue{held: e2e.Lock(t, holder, name, ttl)}
		queues[name] = q
		for k, w := range waiters {
			won := make(chan *mortise.Grant, 1)
			q.won = append(q.won, won)
			go func() {
				g, err := w.Lock(ctx, name)
				if err != nil && ctx.Err() == nil {
					t.Errorf("waiter %d of %s: %v", k, name, err)
				}
				won <- g
			}()
			e2e.AwaitWaiters(t, c.HTTP, name, k+1)
		}
	}
	l := e2e.StartLoad(t, e2e.LoadSpec{Clients: 30, TTL: ttl, Think: 50 * time.Millisecond, Names: 8, Contested: 10,
		Timeout: 30 * time.Second}, c.Endpoints()...)

	// move runs a migration command and returns the destination shard.
	move := func(line string) uint64 {
		t.Helper()
		var done struct {
			To    uint64 `json:"to_shard"`
			Moved bool
		}
		if err := json.Unmarshal([]byte(o.Do(line+" --yes --wait 1m -o json", "to_shard")), &done); err != nil ||
			!done.Moved {
			t.Fatalf("mortise %s: %+v, %v", line, done, err)
		}
		return done.To
	}
	at := func() (by map[uint64]int) {
		by = map[uint64]int{}
		for name := range queues {
			by[ownerOf(name)]++
		}
		return by
	}
	half := move(fmt.Sprintf("shard split %d --reason test", shard))
	if by := at(); by[shard] == 0 || by[half] == 0 || by[shard]+by[half] != n {
		t.Errorf("after splitting shard %d into %d: locks per shard are %v", shard, half, by)
	}
	var alone string
	for name := range queues {
		alone = cmp.Or(alone, name)
	}
	own := move("shard isolate " + alone)
	if by := at(); by[own] != 1 || ownerOf(alone) != own {
		t.Errorf("want %s alone in shard %d; locks per shard are %v", alone, own, by)
	}
	move(fmt.Sprintf("shard merge %d %d", half, shard))
	if by := at(); by[half] != 0 || by[shard]+by[own] != n {
		t.Errorf("after the merge: locks per shard are %v", by)
	}
	o.Do("shard map", "spare")

	leader := c.Leaders()[shard]
	o.Do(fmt.Sprintf("shard split %d --yes", shard), "operator")
	c.Kill(leader)
	c.Restart(leader)
	cluster.Eventually(t, time.Minute, "the migration to finish", func() error {
		out, err := o.Try("operator ls")
		if err == nil && strings.Count(out, "\n") > 1 {
			err = errors.New(out)
		}
		return err
	})
	if by := at(); by[shard] == 0 || by[half] == 0 {
		t.Errorf("after a split with a leader kill: locks per shard are %v", by)
	}

	for name, q := range queues {
		last := q.held
		if err := last.Err(); err != nil {
			t.Errorf("the holder lost %s: %v", name, err)
		}
		if got := e2e.Describe(t, c.HTTP, name); got.Number(t, "token") != uint64(last.Token()) ||
			got.Number(t, "waiters") != uint64(len(q.won)) {
			t.Errorf("%s: token %d became %v", name, last.Token(), got)
		}
		for k, won := range q.won {
			e2e.Release(t, last)
			select {
			case g := <-won:
				if g == nil {
					t.Fatalf("waiter %d of %s failed", k, name)
				}
				if g.Token() <= last.Token() {
					t.Errorf("%s: token %d after %d", name, g.Token(), last.Token())
				}
				last = g
			case <-time.After(ttl):
				t.Fatalf("waiter %d of %s was not next", k, name)
			}
		}
		e2e.Release(t, last)
	}
	l.Stop()
}
