package e2e

import (
	"bufio"
	"context"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/placement"
	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
	mortise "github.com/mortise-lock/mortise/sdk"
)

// What a fight over one name may do to others: how long it may take until the name has
// a shard of its own, and how much it may add to their latency from then on.
const (
	aloneMax        = time.Minute
	besideFightMost = 1.3
)

// fight has clients take and release one name as fast as they can, from the first line of
// the helper's input to the second, and so on.
func fight(s holderSpec) error {
	rivals := make([]*mortise.Client, s.Rivals)
	for i := range rivals {
		var err error
		if rivals[i], err = mortise.Open(context.Background(), mortise.Config{Endpoints: s.Endpoints, Owner: fmt.Sprint(s.Owner, i), SessionTTL: s.TTL}); err != nil {
			return err
		}
	}
	out := json.NewEncoder(os.Stdout)
	if err := out.Encode(holderEvent{Event: "ready"}); err != nil {
		return err
	}
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		ctx, cancel := context.WithCancel(context.Background())
		var grants atomic.Int64
		var wg sync.WaitGroup
		for _, c := range rivals {
			wg.Go(func() {
				for ctx.Err() == nil {
					if g, err := c.Lock(ctx, s.Names[0]); err == nil {
						grants.Add(1)
						_ = g.Release(context.Background()) // its session ends it at the latest
					}
				}
			})
		}
		lines.Scan()
		cancel()
		wg.Wait()
		if err := out.Encode(holderEvent{Event: "rested", Grants: grants.Load()}); err != nil {
			return err
		}
	}
	return nil
}

// holdTo gives a process a part of one processor and no more, with whatever version of
// control groups there is.
func holdTo(t *testing.T, p *process, share float64) {
	t.Helper()
	if os.Getuid() != 0 {
		t.Skip("run as root to enable: the test creates a cgroup")
	}
	const period = 20_000 // µs: short, so that its clients are slow and never silent
	quota := int(share * period)
	dir, limits := "/sys/fs/cgroup", map[string]string{"cpu.max": fmt.Sprint(quota, " ", period)}
	if _, err := os.Stat(filepath.Join(dir, "cpu", "cpu.cfs_quota_us")); err == nil { // version 1
		dir, limits = filepath.Join(dir, "cpu"), map[string]string{"cpu.cfs_period_us": strconv.Itoa(period), "cpu.cfs_quota_us": strconv.Itoa(quota)}
	}
	dir = filepath.Join(dir, fmt.Sprintf("mortise-e2e-%d", p.pid))
	if err := os.Mkdir(dir, 0o755); err != nil {
		t.Skip("needs a writable /sys/fs/cgroup:", err)
	}
	t.Cleanup(func() {
		p.kill() // a group with processes can't be removed
		if err := os.Remove(dir); err != nil {
			t.Error(err)
		}
	})
	limits["cgroup.procs"] = strconv.Itoa(p.pid)
	for file, value := range limits {
		if err := os.WriteFile(filepath.Join(dir, file), []byte(value), 0); err != nil {
			t.Skip("needs the cgroup cpu controller:", err)
		}
	}
}

// TestFight has 300 clients, which together may use 0.3 of a processor, fight over one
// name. Within a minute the cluster gives it a shard of its own. From then on those who
// use other names hardly notice whether there is a fight.
func TestFight(t *testing.T) {
	c := startServers(t, 3)
	var others latencies
	// About 100 pairs/s: far below what the machine can do, which all have to share.
	l := startLoad(t, loadSpec{clients: 50, ttl: 10 * time.Second, think: 500 * time.Millisecond, names: 20, patience: 30 * time.Second,
		took: func(_ string, acquire, _ time.Duration) { others.add(acquire) }}, c.endpoints()...)
	input, told, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	defer input.Close()
	defer told.Close()
	const name = "fight"
	rivals := startHelper(t, holderSpec{Endpoints: c.endpoints(), Owner: "rival-", TTL: 30 * time.Second, Names: []string{name}, Rivals: 300}, input)
	holdTo(t, rivals.process, 0.3)
	rivals.next(t, "ready", time.Minute)
	toggle := func() {
		t.Helper()
		if _, err := told.WriteString("\n"); err != nil {
			t.Fatal(err)
		}
	}
	begun := time.Now()
	toggle()
	eventually(t, 3*aloneMax, "a shard for the name alone", func() error {
		ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
		defer cancel()
		r, err := placementv1.NewPlacementServiceClient(dial(t, c.grpc)).GetMap(ctx, &placementv1.GetMapRequest{})
		if err != nil {
			return err
		}
		router, err := placement.RouterFromMap(r.Map)
		if err != nil {
			return err
		}
		id, _ := router.Route(name)
		if owns := placement.ShardByID(r.Map, uint32(id)).Owns; len(owns) != 1 || owns[0].HashFirst != owns[0].HashLast {
			return fmt.Errorf("shard %d has others, too", id)
		}
		return nil
	})
	alone := time.Since(begun)
	rest := func() int64 {
		t.Helper()
		toggle()
		return rivals.next(t, "rested", time.Minute).Grants
	}
	grants := rest()
	t.Logf("alone after %v, in which it was granted %d times", alone.Round(100*time.Millisecond), grants)

	rounds, phase := pick(1, 5), pick(3*time.Second, time.Minute)
	grants = 0
	ratio := others.alternate(t, rounds, func() {
		toggle()
		pause(t.Context(), phase)
	}, func() {
		grants += rest()
		pause(t.Context(), phase)
	})
	l.stop()
	figure(t, "300 clients with 0.3 of a processor fought over one name: alone in its shard after %v; %.0f grants/s; p99 of other names %.2f times that without, median of %d rounds",
		alone.Round(100*time.Millisecond), float64(grants)/(time.Duration(rounds)*phase).Seconds(), ratio, rounds)
	if *long && (alone > aloneMax || ratio > besideFightMost) {
		t.Errorf("promised are %v and %.1f", aloneMax, besideFightMost)
	}
}
