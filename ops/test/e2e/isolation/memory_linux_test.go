//go:build system

package isolation

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"sync"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/ops/test/cluster"
	"github.com/mortise-lock/mortise/ops/test/e2e"
	"github.com/mortise-lock/mortise/ops/test/e2e/fixture"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	mortise "github.com/mortise-lock/mortise/sdk"
)

// leakLocks is the attack on the memory of a node with a limit of 128 MiB.
func (c *isolationCluster) leakLocks(t *testing.T) {
	sessions := []*mortise.Client{c.SDK(t, "hostile", nil, time.Minute)}
	fill := fixture.Leak{NameBytes: 500}.Start(t, "hostile/", 128, sessions)
	if _, err := fill(); mortise.Reason(err) != reason.MemoryLow {
		t.Errorf("got %v, want %s", err, reason.MemoryLow)
	}
	fixture.AwaitMemoryFinding(t, c.Cluster, cluster.Admin, "hostile", fill)
}

// leakCachedResults cancels acquires that it has never sent. The shards remember each cancel for minutes.
func (c *isolationCluster) leakCachedResults(t *testing.T) {
	const most = 1 << 20 // their results alone would exceed the limit
	var s *e2e.RawStream
	for seq := uint64(0); seq < most; {
		if seq%(1<<16) == 0 { // before the registration evicts results
			s = c.stream(t)
		}
		var cancels []*lockv1.Call
		for range 1024 {
			seq++
			cancels = append(cancels, e2e.CancelCall(seq, "hostile/1"))
		}
		for _, r := range e2e.Must(s.Exchange(cancels...))(t) {
			if reason.Of(r.GetFailure()) == reason.MemoryLow {
				e2e.Figure(t, "rejected after %d cancels", seq)
				return
			}
		}
	}
	t.Error("no cancel was rejected")
}

// memoryCgroup creates a child of the test's cgroup with a memory limit. It returns "" unless the test may use a memory
// controller of version 1; in version 2 a cgroup with processes cannot have such children.
func memoryCgroup(t *testing.T, limitMiB int) string {
	own := regexp.MustCompile(`:memory:(.*)`).FindSubmatch(e2e.Must(os.ReadFile("/proc/self/cgroup"))(t))
	if own == nil {
		return ""
	}
	dir, err := os.MkdirTemp(filepath.Join("/sys/fs/cgroup/memory", string(own[1])), "mortise-test-")
	if err != nil {
		return ""
	}
	t.Cleanup(func() { _ = os.Remove(dir) })
	if err := os.WriteFile(dir+"/memory.limit_in_bytes", fmt.Append(nil, limitMiB<<20), 0); err != nil {
		t.Fatal(err)
	}
	return dir
}

// TestMemoryLimit lets one client leak into three nodes with a memory limit. With -long the limit is that of a cgroup
// if possible. Otherwise it is a setting, which the test compares with the peak resident size.
func TestMemoryLimit(t *testing.T) {
	for _, tc := range []struct {
		name     string
		limitMiB int
		leak     fixture.Leak
	}{
		{"follower", 256, fixture.Leak{NameBytes: 500}},
		{"short_names", 200, fixture.Leak{NameBytes: 60}},
		{"long_names", 512, fixture.Leak{NameBytes: 500}},
		{"values", 512, fixture.Leak{NameBytes: 60, ValueBytes: 1024}},
		{"waiters", 512, fixture.Leak{NameBytes: 500, ValueBytes: 1024, Waits: true}},
	} {
		if onlyFollower := tc.name == "follower"; onlyFollower || *e2e.Long {
			t.Run(tc.name, func(t *testing.T) { testMemoryLimit(t, tc.limitMiB, tc.leak, onlyFollower) })
		}
	}
}

// keepAcquiring takes and releases one free lock after another until stop is called, and requires that each succeeds.
func keepAcquiring(t *testing.T, client *mortise.Client) (stop func()) {
	ctx, cancel := context.WithCancel(t.Context())
	var wg sync.WaitGroup
	wg.Go(func() {
		var slowest time.Duration
		for i := 0; ctx.Err() == nil; i++ {
			started := time.Now()
			grant, err := client.TryLock(t.Context(), fmt.Sprint("meanwhile/", i))
			slowest = max(slowest, time.Since(started))
			if err == nil {
				err = grant.Release(t.Context())
			}
			if err != nil {
				t.Errorf("another client during the leak: %v", err)
				return
			}
			time.Sleep(100 * time.Millisecond)
		}
		e2e.Figure(t, "the slowest acquire of another client took %v", slowest.Round(time.Millisecond))
	})
	return func() {
		cancel()
		wg.Wait()
	}
}

// testMemoryLimit limits all nodes, or only one that leads no shard.
func testMemoryLimit(t *testing.T, limitMiB int, l fixture.Leak, onlyFollower bool) {
	specs, cgroups, first := cluster.NodeSpecs(3), make([]string, 3), 0
	if onlyFollower {
		first = 2
	}
	for i := first; i < 3; i++ {
		if *e2e.Long {
			cgroups[i] = memoryCgroup(t, limitMiB)
		}
		if cgroups[i] == "" {
			specs[i].ExtraConfig = fmt.Sprintf("memory_limit_mib: %d\n", limitMiB)
		}
	}
	c := cluster.New(t)
	for i, s := range c.AddNodes(specs...) {
		s.Cgroup = cgroups[i]
	}
	c.Launch(c.Servers...)
	c.Init()
	c.WaitReady(c.Servers...)
	gateways := c.Servers
	if onlyFollower {
		gateways = gateways[:2]
		if out, errs, status := cluster.CLI(t, c.ClientEnv(""), "node", "drain", "n3", "--wait", "--yes"); status != 0 {
			t.Fatal(out, errs)
		}
	}
	connect := func(name string, i int) *mortise.Client {
		return e2e.OpenWith(t, mortise.Config{Endpoints: []string{gateways[i%len(gateways)].GRPC}, ClientName: name})
	}
	neighbor := connect("neighbor", 0)
	var held []*mortise.Grant
	for i := range 100 {
		held = append(held, e2e.Lock(t, neighbor, fmt.Sprint("neighbor/", i), time.Minute))
	}
	var sessions []*mortise.Client
	for i := range 12 {
		sessions = append(sessions, connect("leaker", i))
	}
	own, started := e2e.Lock(t, sessions[0], "own", time.Minute), time.Now()
	fill := l.Start(t, "leak/", limitMiB, sessions)
	stopNeighbor := keepAcquiring(t, neighbor)
	defer stopNeighbor()
	count, rejection := fill()
	stopNeighbor()
	e2e.Figure(t, "rejected after %d acquires and %v: %v", count, time.Since(started).Round(time.Second), rejection)
	if mortise.Reason(rejection) == reason.MemoryLow {
		fixture.AwaitMemoryFinding(t, c, "", "leaker", fill)
	}
	for i, client := range []*mortise.Client{neighbor, connect("newcomer", 1)} {
		for k := range 100 {
			e2e.Release(t, e2e.Must(client.TryLock(t.Context(), fmt.Sprint("new/", i, "/", k)))(t))
		}
	}
	e2e.Release(t, own)

	started = time.Now()
	for _, s := range sessions {
		if err := s.Close(e2e.Within(t, time.Minute)); err != nil {
			t.Fatal(err)
		}
	}
	for _, s := range c.Servers {
		cluster.Eventually(t, time.Minute, "the end of the pressure", func() error {
			if cluster.Metric(t, s.HTTP, "mortise_memory_pressure") != 0 {
				return fmt.Errorf("%s uses %.0f bytes", s.Name, cluster.Metric(t, s.HTTP, "mortise_memory_used_bytes"))
			}
			return nil
		})
	}
	e2e.Release(t, e2e.Lock(t, connect("leaker", 0), "again", time.Minute))
	e2e.Figure(t, "recovered %v after the client began to close", time.Since(started).Round(time.Second))
	for _, g := range held {
		e2e.Release(t, g)
	}
	for _, s := range c.Servers[first:] {
		if got := cluster.Metric(t, s.HTTP, "mortise_memory_limit_bytes"); got != float64(limitMiB<<20) {
			t.Errorf("%s has a limit of %.0f bytes", s.Name, got)
		}
		peak := residentMiB(t, s, "VmHWM")
		e2e.Figure(t, "%s peaked at %d of %d MiB (cgroup: %v)", s.Name, peak, limitMiB, s.Cgroup != "")
		if peak > limitMiB {
			t.Errorf("%s exceeded its limit", s.Name)
		}
	}
}
