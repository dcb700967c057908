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

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	mortise "github.com/mortise-lock/mortise/sdk"
)

// queue is a lock that is held and waited for.
type queue struct {
	held *mortise.Grant
	won  []chan *mortise.Grant // of each waiter, in order
}

// TestNamesMove splits a shard, gives a name a shard of its own, and merges what was
// split, by the command line alone. Locks of that shard are held and waited for from
// before the first change to after the last: each holder keeps lock and token, each
// queue its order, and whoever follows has a higher token. That also holds when the
// shard's leader is killed just as names leave it. Others take and release locks all
// along, and notice at most a pause.
func TestNamesMove(t *testing.T) {
	mostlyWaits(t)
	c := startServers(t, 3)
	o := operator{t, c.endpoints()}
	const (
		ttl      = 10 * time.Second
		shard, n = 1, 24
	)
	holder := open(t, "holder", ttl, c.endpoints()...)
	waiters := []*mortise.Client{open(t, "first-waiter", ttl, c.endpoints()...), open(t, "second-waiter", ttl, c.endpoints()...)}
	ctx, cancel := context.WithTimeout(context.Background(), 5*time.Minute)
	defer cancel()
	ownerOf := func(name string) uint64 {
		t.Helper()
		d, err := locks(t, c.grpc).Describe(ctx, &lockv1.DescribeRequest{Name: name})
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
			eventually(t, ttl, "the waiter to queue", func() error {
				if got := describe(t, c.http, name).number(t, "waiters"); got != uint64(k+1) {
					return fmt.Errorf("%d waiters", got)
				}
				return nil
			})
		}
	}
	l := startLoad(t, loadSpec{clients: 30, ttl: ttl, think: 50 * time.Millisecond, names: 8, contested: 10, patience: 30 * time.Second}, c.endpoints()...)

	// move runs a command that moves names, and says where they went.
	move := func(line string) uint64 {
		t.Helper()
		var done struct {
			To    uint64 `json:"to_shard"`
			Moved bool
		}
		if err := json.Unmarshal([]byte(o.do(line+" --yes --wait 1m -o json", "to_shard")), &done); err != nil || !done.Moved {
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
		t.Errorf("after the split of shard %d into %d they have %v names", shard, half, by)
	}
	var alone string
	for name := range queues {
		alone = cmp.Or(alone, name)
	}
	own := move("shard isolate " + alone)
	if by := at(); by[own] != 1 || ownerOf(alone) != own {
		t.Errorf("%s should have shard %d to itself; shards have %v names", alone, own, by)
	}
	move(fmt.Sprintf("shard merge %d %d", half, shard))
	if by := at(); by[half] != 0 || by[shard]+by[own] != n {
		t.Errorf("after the merge shards have %v names", by)
	}
	o.do("shard map", "spare")

	leader := c.leaders()[shard]
	o.do(fmt.Sprintf("shard split %d --yes", shard), "operator")
	c.kill(leader)
	c.restart(leader)
	eventually(t, time.Minute, "the names to be where they are to go", func() error {
		out, err := o.try("operator ls")
		if err == nil && strings.Count(out, "\n") > 1 {
			err = errors.New(out)
		}
		return err
	})
	if by := at(); by[shard] == 0 || by[half] == 0 {
		t.Errorf("after a split whose leader died shards have %v names", by)
	}

	for name, q := range queues {
		last := q.held
		if err := last.Err(); err != nil {
			t.Errorf("the holder lost %s: %v", name, err)
		}
		if got := describe(t, c.http, name); got.number(t, "token") != uint64(last.Token()) || got.number(t, "waiters") != uint64(len(q.won)) {
			t.Errorf("%s: token %d became %v", name, last.Token(), got)
		}
		for k, won := range q.won {
			release(t, last)
			select {
			case g := <-won:
				if g == nil {
					t.Fatalf("waiter %d of %s has ended", k, name)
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
