//go:build system

package failures

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/node/logstore/disk"
	"github.com/mortise-lock/mortise/ops/test/cluster"
	"github.com/mortise-lock/mortise/ops/test/e2e"
	"github.com/mortise-lock/mortise/ops/test/sample"
	mortise "github.com/mortise-lock/mortise/sdk"
)

// queued is a lock with a holder and two waiters in a known order.
type queued struct {
	name    string
	grant   *mortise.Grant
	waiters [2]chan *mortise.Grant
}

var _ = sample.Add(TestEverythingKilledAndRestarted)

// TestEverythingKilledAndRestarted kills and restarts all nodes under load. Every acknowledged hold, fencing
// token and queue position must survive, and no lock may be granted twice.
func TestEverythingKilledAndRestarted(t *testing.T) {
	c := cluster.Start(t, 3)
	const ttl = 30 * time.Second
	l := e2e.StartLoad(t, e2e.LoadSpec{Clients: 50, TTL: ttl, Think: 100 * time.Millisecond, Names: 8, Contested: 10,
		Timeout: time.Minute}, c.Endpoints()...)
	holder := e2e.Open(t, "holder", ttl, c.Endpoints()...)
	waiters := [2]*mortise.Client{e2e.Open(t, "first", ttl, c.Endpoints()...),
		e2e.Open(t, "second", ttl, c.Endpoints()...)}
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Minute)
	defer cancel()
	var qs []*queued
	for _, name := range c.NamePerShard("probe/") {
		q := &queued{name: name, grant: e2e.Lock(t, holder, name, 10*time.Second)}
		for i, w := range waiters {
			q.waiters[i] = make(chan *mortise.Grant, 1)
			go func() {
				g, err := w.Lock(ctx, name)
				if err != nil {
					if ctx.Err() == nil {
						l.Report("waiter %d for %s: %v", i, name, err)
					}
					return
				}
				q.waiters[i] <- g
			}()
			q.waitQueue(t, c, i+1)
		}
		qs = append(qs, q)
	}
	var outages []time.Duration
	rounds := e2e.Pick(2, 20)
	for range rounds {
		killed := time.Now()
		c.Kill(c.Servers...)
		c.Restart(c.Servers...)
		for _, q := range qs {
			q.waitQueue(t, c, 2)
			if err := q.grant.Err(); err != nil {
				t.Fatalf("%s: the holder lost it: %v", q.name, err)
			}
			o := e2e.Describe(t, c.HTTP, q.name)
			if o.Text(t, "holder") != "holder" || o.Number(t, "token") != uint64(q.grant.Token()) {
				t.Fatalf("%s was held with token %d before the restart; now: %v", q.name, q.grant.Token(), o)
			}
		}
		outages = append(outages, time.Since(killed))
		// Let the load run between rounds.
		time.Sleep(e2e.Pick(time.Second, 3*time.Second))
	}
	for _, q := range qs {
		token := q.grant.Token()
		e2e.Release(t, q.grant)
		for i, w := range q.waiters {
			select {
			case g := <-w:
				if g.Token() <= token {
					t.Errorf("%s: waiter %d got token %d after %d", q.name, i, g.Token(), token)
				}
				token = g.Token()
				if i == 0 {
					select {
					case <-q.waiters[1]:
						t.Errorf("%s: the second waiter was granted while the first held it", q.name)
					default:
					}
				}
				e2e.Release(t, g)
			case <-time.After(10 * time.Second):
				t.Fatalf("%s: waiter %d was not granted after a release", q.name, i)
			}
		}
	}
	l.Stop()
	e2e.Figure(t,
		"all three nodes killed and restarted, %d rounds: time until all shards served reads p50 %v, worst %v",
		rounds, e2e.Quantile(outages, 0.5).Round(time.Millisecond), e2e.Quantile(outages, 1).Round(time.Millisecond))
}

// waitQueue waits until the lock has n waiters. Unlike AwaitWaiters it retries errors, which are expected
// during the elections after a restart.
func (q *queued) waitQueue(t *testing.T, c *cluster.Cluster, n int) {
	t.Helper()
	cluster.Eventually(t, 30*time.Second, fmt.Sprintf("%d waiters for %s", n, q.name), func() error {
		code, o, err := e2e.TryCall(c.HTTP, "Describe?name="+q.name, nil)
		if err != nil {
			return err
		}
		if code != 200 || o.Number(t, "waiters") != uint64(n) {
			return fmt.Errorf("%d %v", code, o)
		}
		return nil
	})
}

// TestGrowthIsBounded writes many times the amount that triggers a snapshot. The nodes must keep only a short log and
// their latest snapshots. The size of a data directory would not show that, because Pebble reclaims space only after
// hundreds of megabytes; TestTruncationBoundsGrowth in node/logstore/disk checks that it does.
func TestGrowthIsBounded(t *testing.T) {
	const (
		shards        = 2 // one lock shard and the meta shard
		snapshotBytes = 32 << 10
		// The factor allows for the threshold's jitter, and for the entry that compaction keeps.
		maxLogBytes = shards * 2 * snapshotBytes
	)
	e2e.ParallelUnlessLong(t)
	c := cluster.New(t)
	limits := fmt.Sprintf(`MORTISE_TEST_LIMITS={"Snapshots": {"Bytes": %d, "KeepEntries": 1}}`, snapshotBytes)
	for _, s := range c.AddNodes(cluster.NodeSpecs(3)...) {
		s.Env = append(s.Env, limits)
	}
	c.Launch(c.Servers...)
	c.Init("--shards", "1")
	c.WaitReady(c.Servers...)

	client, value := e2e.Open(t, "writer", time.Minute, c.Endpoints()...), strings.Repeat("v", 1024)
	for i := range e2e.Pick(4, 400) * maxLogBytes / len(value) {
		e2e.Release(t, e2e.Must(client.Lock(e2e.Within(t, time.Minute), fmt.Sprint("job/", i),
			mortise.WithValue(value)))(t))
	}

	for _, s := range c.Servers {
		cluster.Eventually(t, 30*time.Second, s.Name+" to be within its bounds", func() error {
			if n := c.Metric(t, s.HTTP, "mortise_node_log_bytes"); n > maxLogBytes {
				return fmt.Errorf("the logs have %.0f bytes, want at most %d", n, maxLogBytes)
			}
			if n := len(e2e.Must(os.ReadDir(filepath.Join(s.DataDir, "snapshots")))(t)); n > shards {
				return fmt.Errorf("got %d snapshot files, want at most %d", n, shards)
			}
			return nil
		})
	}

	// The metric covers only memory, so the entries on disk are counted in the store of a stopped node.
	stopped := c.Servers[0]
	c.Kill(stopped)
	store := e2e.Must(disk.Open(disk.Options{Dir: filepath.Join(stopped.DataDir, "log")}))(t)
	defer store.Close()
	stored := 0
	for _, replica := range e2e.Must(store.Load())(t) {
		for _, e := range replica.Entries {
			stored += len(e.GetData())
		}
	}
	if stored == 0 || stored > maxLogBytes {
		t.Errorf("the stored logs have %d bytes, want 1 to %d", stored, maxLogBytes)
	}
}
