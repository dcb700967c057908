package e2e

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
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	mortise "github.com/mortise-lock/mortise/sdk"
)

// queue is a held lock with waiters.
type queue struct {
	held *mortise.Grant
	won  []chan *mortise.Grant // receives each waiter's grant, in queue order
}

// TestMigrationsKeepHoldsAndQueues splits a shard, isolates a lock and merges shards through the CLI, and kills
// the source's leader during a second split. Holds, fencing tokens and queue order must be preserved, later
// grants must have higher tokens, and a background load must see no error.
func TestMigrationsKeepHoldsAndQueues(t *testing.T) {
	parallelUnlessLong(t)
	c := cluster.Start(t, 3)
	o := admin{t, c.Endpoints()}
	const (
		ttl      = 10 * time.Second
		shard, n = 1, 24
	)
	holder := open(t, "holder", ttl, c.Endpoints()...)
	waiters := []*mortise.Client{
		open(t, "first-waiter", ttl, c.Endpoints()...), open(t, "second-waiter", ttl, c.Endpoints()...),
	}
	ctx, cancel := context.WithTimeout(context.Background(), 5*time.Minute)
	defer cancel()
	ownerOf := func(name string) uint64 {
		t.Helper()
		d, err := locks(t, c.GRPC).Describe(ctx, &lockv1.DescribeRequest{Name: name})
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
		q := &queue{held: lock(t, holder, name, ttl)}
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
			awaitWaiters(t, c.HTTP, name, k+1)
		}
	}
	l := startLoad(t, loadSpec{clients: 30, ttl: ttl, think: 50 * time.Millisecond, names: 8, contested: 10,
		timeout: 30 * time.Second}, c.Endpoints()...)

	// move runs a migration command and returns the destination shard.
	move := func(line string) uint64 {
		t.Helper()
		var done struct {
			To    uint64 `json:"to_shard"`
			Moved bool
		}
		if err := json.Unmarshal([]byte(o.do(line+" --yes --wait 1m -o json", "to_shard")), &done); err != nil ||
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
	o.do("shard map", "spare")

	leader := c.Leaders()[shard]
	o.do(fmt.Sprintf("shard split %d --yes", shard), "operator")
	c.Kill(leader)
	c.Restart(leader)
	cluster.Eventually(t, time.Minute, "the migration to finish", func() error {
		out, err := o.try("operator ls")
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
		if got := describe(t, c.HTTP, name); got.number(t, "token") != uint64(last.Token()) ||
			got.number(t, "waiters") != uint64(len(q.won)) {
			t.Errorf("%s: token %d became %v", name, last.Token(), got)
		}
		for k, won := range q.won {
			release(t, last)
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
		release(t, last)
	}
	l.stop()
}
