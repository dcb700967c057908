package e2e

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/ops/test/cluster"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	mortise "github.com/mortise-lock/mortise/sdk"
)

// leak describes the acquires of a client that never releases.
type leak struct {
	nameBytes, valueBytes int
	// waits makes them queue behind the client's own locks.
	waits bool
}

// start returns a function that leaks through the sessions until the cluster rejects them, and returns the total count
// and a rejection. Each call continues the leak.
func (l leak) start(t *testing.T, prefix string, limitMiB int, sessions []*mortise.Client) func() (int64, error) {
	var next, leaked atomic.Int64
	var rejection atomic.Pointer[error]
	name := func(i int64) string { return fmt.Sprintf("%s%0*d", prefix, l.nameBytes-len(prefix), i) }
	value := mortise.WithValue(strings.Repeat("v", l.valueBytes))
	acquire := func(c *mortise.Client) error {
		_, err := c.TryLock(t.Context(), name(next.Add(1)), value)
		return err
	}
	if l.waits {
		const locks = 1000
		holder := sessions[0]
		for i := range int64(locks) {
			lock(t, holder, name(i), time.Minute)
		}
		acquire = func(c *mortise.Client) error {
			ctx, cancel := context.WithCancel(t.Context())
			giveUp, result := time.AfterFunc(mortise.TryLimit, cancel), make(chan error, 1)
			queued := sync.OnceFunc(func() { giveUp.Stop(); result <- nil })
			go func() {
				_, err := c.Lock(ctx, name(next.Add(1)%locks), value,
					mortise.WithOnQueued(func(mortise.Queued) { queued() }))
				result <- err
			}()
			return <-result
		}
		sessions = sessions[1:]
	}
	return func() (int64, error) {
		var wg sync.WaitGroup
		for i := range 240 {
			wg.Go(func() {
				for !t.Failed() {
					switch err := acquire(sessions[i%len(sessions)]); {
					case err == nil && leaked.Add(1) > int64(limitMiB)<<20/int64(l.nameBytes+l.valueBytes):
						t.Error("the acquires exceed the memory limit, and none was rejected")
					case err == nil, mortise.Reason(err) == reason.Overloaded:
					case errors.Is(err, mortise.ErrQuota):
						rejection.Store(&err)
						return
					default:
						t.Errorf("after %d acquires: %v", leaked.Load(), err)
					}
				}
			})
		}
		wg.Wait()
		if t.Failed() {
			t.FailNow()
		}
		return leaked.Load(), *rejection.Load()
	}
}

// leakLocks is the attack on the memory of a node with a limit of 128 MiB.
func (c *isolationCluster) leakLocks(t *testing.T) {
	sessions := []*mortise.Client{c.sdk(t, "hostile", nil, time.Minute)}
	fill := leak{nameBytes: 500}.start(t, "hostile/", 128, sessions)
	if _, err := fill(); mortise.Reason(err) != reason.MemoryLow {
		t.Errorf("got %v, want %s", err, reason.MemoryLow)
	}
	awaitMemoryFinding(t, c.Cluster, cluster.Admin, "hostile", fill)
}

// leakCachedResults cancels acquires that it has never sent. The shards remember each cancel for minutes.
func (c *isolationCluster) leakCachedResults(t *testing.T) {
	const most = 1 << 20 // their results alone would exceed the limit
	var s rawStream
	for seq := uint64(0); seq < most; {
		if seq%(1<<16) == 0 { // before the registration evicts results
			s = c.stream(t)
		}
		var cancels []*lockv1.Call
		for range 1024 {
			seq++
			cancels = append(cancels, cancelCall(seq, "hostile/1"))
		}
		for _, r := range must(s.exchange(cancels...))(t) {
			if reason.Of(r.GetFailure()) == reason.MemoryLow {
				figure(t, "rejected after %d cancels", seq)
				return
			}
		}
	}
	t.Error("no cancel was rejected")
}

// awaitMemoryFinding continues the leak between its attempts: the requests in flight count as used memory, so the
// pressure can end when the client pauses.
func awaitMemoryFinding(t *testing.T, c *cluster.Cluster, admin, client string, fill func() (int64, error)) {
	cluster.Eventually(t, time.Minute, "a finding that names the client", func() error {
		out, _, _ := cluster.CLI(t, c.ClientEnv(admin), "cluster", "diagnose")
		if !strings.Contains(out, "MiB of memory") || !strings.Contains(out, client) {
			_, rejection := fill()
			return fmt.Errorf("%s; the client gets: %w", out, rejection)
		}
		return nil
	})
}

// memoryCgroup creates a child of the test's cgroup with a memory limit. It returns "" unless the test may use a memory
// controller of version 1; in version 2 a cgroup with processes cannot have such children.
func memoryCgroup(t *testing.T, limitMiB int) string {
	own := regexp.MustCompile(`:memory:(.*)`).FindSubmatch(must(os.ReadFile("/proc/self/cgroup"))(t))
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
		leak     leak
	}{
		{"follower", 256, leak{nameBytes: 500}},
		{"short_names", 200, leak{nameBytes: 60}},
		{"long_names", 512, leak{nameBytes: 500}},
		{"values", 512, leak{nameBytes: 60, valueBytes: 1024}},
		{"waiters", 512, leak{nameBytes: 500, valueBytes: 1024, waits: true}},
	} {
		if onlyFollower := tc.name == "follower"; onlyFollower || *long {
			t.Run(tc.name, func(t *testing.T) { testMemoryLimit(t, tc.limitMiB, tc.leak, onlyFollower) })
		}
	}
}

// testMemoryLimit limits all nodes, or only one that leads no shard.
func testMemoryLimit(t *testing.T, limitMiB int, l leak, onlyFollower bool) {
	specs, cgroups, first := cluster.NodeSpecs(3), make([]string, 3), 0
	if onlyFollower {
		first = 2
	}
	for i := first; i < 3; i++ {
		if *long {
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
		return openWith(t, mortise.Config{Endpoints: []string{gateways[i%len(gateways)].GRPC}, ClientName: name})
	}
	neighbor := connect("neighbor", 0)
	var held []*mortise.Grant
	for i := range 100 {
		held = append(held, lock(t, neighbor, fmt.Sprint("neighbor/", i), time.Minute))
	}
	var sessions []*mortise.Client
	for i := range 12 {
		sessions = append(sessions, connect("leaker", i))
	}
	own, started := lock(t, sessions[0], "own", time.Minute), time.Now()
	fill := l.start(t, "leak/", limitMiB, sessions)
	count, rejection := fill()
	figure(t, "rejected after %d acquires and %v: %v", count, time.Since(started).Round(time.Second), rejection)
	if mortise.Reason(rejection) == reason.MemoryLow {
		awaitMemoryFinding(t, c, "", "leaker", fill)
	}
	for i, client := range []*mortise.Client{neighbor, connect("newcomer", 1)} {
		for k := range 100 {
			release(t, must(client.TryLock(t.Context(), fmt.Sprint("new/", i, "/", k)))(t))
		}
	}
	release(t, own)

	started = time.Now()
	for _, s := range sessions {
		if err := s.Close(within(t, time.Minute)); err != nil {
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
	release(t, lock(t, connect("leaker", 0), "again", time.Minute))
	figure(t, "recovered %v after the client began to close", time.Since(started).Round(time.Second))
	for _, g := range held {
		release(t, g)
	}
	for _, s := range c.Servers[first:] {
		if got := cluster.Metric(t, s.HTTP, "mortise_memory_limit_bytes"); got != float64(limitMiB<<20) {
			t.Errorf("%s has a limit of %.0f bytes", s.Name, got)
		}
		peak := residentMiB(t, s, "VmHWM")
		figure(t, "%s peaked at %d of %d MiB (cgroup: %v)", s.Name, peak, limitMiB, s.Cgroup != "")
		if peak > limitMiB {
			t.Errorf("%s exceeded its limit", s.Name)
		}
	}
}
