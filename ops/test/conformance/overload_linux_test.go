//go:build system

package conformance

import (
	"flag"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/ops/test/history"
	"github.com/mortise-lock/mortise/ops/test/machine"
	"github.com/mortise-lock/mortise/ops/test/netns"
	"github.com/prometheus/procfs"
)

var (
	overloadTime   = flag.Duration("overload", 25*time.Second, "the duration of the overload in TestOverload")
	overloadFactor = flag.Float64("overload-factor", 3, "the offered rate in TestOverload, over the sustainable one")
	quotaFactor    = flag.Float64("quota-factor", 1.5, "a node's CPU quota in TestOverload, over its resting use")
	sustainable    = flag.Float64("sustainable", 0, "the sustainable pairs/s in TestOverload; 0 measures them")
)

const (
	overloadClients = 30
	locksPerClient  = 20
	acquireLimit    = 2 * second
	// unlimitedEvery is the number of offered acquires for each that has no limit.
	unlimitedEvery = 100
	// pairsPerSlowRelease is the least number of completed pairs for each release that outlasts its lease.
	pairsPerSlowRelease = 1000
	// drainTime bounds the wait for a backlog of calls.
	drainTime = 2 * time.Minute
	// maxRestingCores bounds a node's use without acquires, which is 0.04 cores on a slow machine. Without this bound,
	// costlier heartbeats or renewals would only raise the quota.
	maxRestingCores = 0.1
)

// TestOverload checks P11 with each SDK on a cluster of its own. The nodes have a small CPU quota, so that they
// saturate before the clients do. The quota is a multiple of the CPU time that heartbeats and renewals need, because
// that time differs between machines. P11 assumes a factor of 3, but the Python clients cannot overload such nodes, so
// the test is stricter than P11.
//
// The load can also saturate the Python interpreters. Their drivers then call the SDK several seconds late, so the
// checks of the load and of the limit use the time of that call.
func TestOverload(t *testing.T) {
	netns.SkipUnlessRoot(t)
	install(t)
	runUnderLoad(t, testOverload)
}

func testOverload(t *testing.T, l language) {
	w := startTenants(t, 3, overloadClients+1)
	w.SpreadLeaders()
	load, modest := crowds{w.startCrowd(l)}, crowds{w.startCrowd(l)}
	if l.name == "python" {
		// Each call in flight has a thread, and one interpreter cannot run as many as the overload needs.
		load = append(load, w.startCrowd(l), w.startCrowd(l))
	}
	for tenant := range overloadClients {
		load[tenant%len(load)].open(tenant, l.addresses(w.Servers...))
	}
	modest[0].open(overloadClients, l.addresses(w.Servers...))
	held := map[*crowd][]uint64{}
	for _, c := range load {
		held[c] = c.hold(locksPerClient)
	}
	modest.closedLoop(1, time.Second, request{}) // loads the SDK
	resting := w.restingCores()
	if resting <= 0 || resting > maxRestingCores {
		t.Fatalf("a node uses %.3f cores without acquires, want more than 0 and at most %v", resting, maxRestingCores)
	}
	cores := resting * *quotaFactor
	t.Logf("figure: %s: a node uses %.3f cores without acquires, and gets a quota of %.3f", l.name, resting, cores)
	for _, s := range w.Servers {
		s.Proc.LimitCPUPerPeriod(t, cores, 100*time.Millisecond)
	}
	rate := *sustainable
	if rate == 0 {
		rate = load.sustainableRate()
	}
	exclusions := w.exclusions() // a leader can be excluded before it has reported its CPU use under the quota
	for _, c := range load {
		c.overloads = true
	}

	var (
		running      sync.WaitGroup
		tries, locks *tally
	)
	running.Go(func() {
		tries = modest.closedLoop(1, *overloadTime/2, request{Try: true})
		locks = modest.closedLoop(1, *overloadTime/2, request{})
	})
	start, cpu := time.Now(), load.cpuSeconds()
	limited, unlimited := load.offer(rate**overloadFactor, *overloadTime)
	took := time.Since(start)
	running.Wait()

	goodput := float64(limited.inTime()) / overloadTime.Seconds()
	t.Logf("figure: %s: offered %.0f pairs/s for %v; goodput %.0f, or %.0f%% of the sustainable rate; %v", l.name,
		rate**overloadFactor, *overloadTime, goodput, 100*goodput/rate, limited)
	t.Logf("figure: %s: without a limit: %v; the last pair ended %v after the load; the clients used %.2f cores",
		l.name, unlimited, (took - *overloadTime).Round(time.Millisecond), (load.cpuSeconds()-cpu)/took.Seconds())
	t.Logf("figure: %s: a modest client's tries: %v; its locks: %v", l.name, tries, locks)
	if limited.refused == 0 {
		t.Error("every acquire met its limit, so the cluster was not overloaded")
	}
	started := float64(limited.startedBefore(start.Add(*overloadTime))) / overloadTime.Seconds()
	t.Logf("figure: %s: the driver started %.0f acquires/s, and %d grants came after their limit", l.name, started,
		limited.late)
	if started <= rate {
		t.Error("the driver did not exceed the sustainable rate, so the cluster was not overloaded")
	}
	if limited.late > len(limited.latencies)/2 {
		t.Error("most grants came after their limit")
	}
	if timely := float64(len(limited.latencies)-limited.late) / overloadTime.Seconds(); timely < rate/10 {
		t.Errorf("%.0f grants/s met their limit, which is less than a tenth of the sustainable rate", timely)
	}
	if unlimited.refused+locks.refused > 0 {
		t.Errorf("%d acquires without a limit have failed", unlimited.refused+locks.refused)
	}
	if slow := limited.slowReleases + unlimited.slowReleases; slow*pairsPerSlowRelease > len(limited.latencies) {
		t.Errorf("%d releases outlasted their leases, want at most one for every %d pairs", slow, pairsPerSlowRelease)
	}
	for c, grants := range held {
		c.requireHeld(grants)
	}
	w.WaitHolds(t, overloadClients*locksPerClient)
	// Only a series of elections costs locks, so a loss is rare evidence of this fault.
	if n := w.exclusions() - exclusions; n > 0 {
		t.Errorf("followers left a late leader %d times, although its work would overload any successor too", n)
	}
}

// exclusions returns the number of times that a follower has left a late leader.
func (w *world) exclusions() (total int) {
	for _, s := range w.Servers {
		total += int(w.Metric(w.T, s.HTTP, "mortise_node_leaders_excluded_total"))
	}
	return total
}

// restingCores returns the cores that the busiest node uses during one TTL. The caller must not acquire meanwhile.
func (w *world) restingCores() (cores float64) {
	before := make([]float64, len(w.Servers))
	for i, s := range w.Servers {
		before[i] = cpuSeconds(w.T, s.Proc.PID)
	}
	time.Sleep(linkTTL)
	for i, s := range w.Servers {
		cores = max(cores, (cpuSeconds(w.T, s.Proc.PID)-before[i])/linkTTL.Seconds())
	}
	return cores
}

// cpuSeconds returns the CPU time that a process has used.
func cpuSeconds(t *testing.T, pid int) float64 {
	t.Helper()
	p, err := procfs.NewProc(pid)
	if err != nil {
		t.Fatalf("process %d has exited: %v", pid, err)
	}
	stat, err := p.Stat()
	if err != nil {
		t.Fatal(err)
	}
	return stat.CPUTime()
}

// A crowd is a process with several clients.
type crowd struct {
	*contractDriver
	t       *testing.T
	w       *world
	clients []uint64
	// overloads is set while the crowd offers more than the sustainable rate. A release may then outlast its lease.
	overloads bool
}

func (w *world) startCrowd(l language) *crowd {
	return &crowd{contractDriver: startContractDriver(w.T, l, contractDrivers[l.name]), t: w.T, w: w}
}

// open adds a client with the default TTL.
func (c *crowd) open(tenant int, addresses []string) (client uint64) {
	c.t.Helper()
	endpoints := slices.Clone(addresses)
	if !c.sdk.grpc {
		for i, addr := range addresses {
			endpoints[i] = c.w.URL(addr, "")
		}
	}
	r := request{Op: opOpen, Endpoint: strings.Join(endpoints, ","), TTL: millis(linkTTL.Milliseconds())}
	if c.w.CA != nil {
		r.CAFile, r.Token = c.w.CAFile(), tenantToken(tenant)
	}
	client = c.mustSucceed(c.send(r))
	c.clients = append(c.clients, client)
	return client
}

// startLock starts an acquire without a limit.
func (c *crowd) startLock(client uint64, name string) *call {
	return c.send(request{Op: opLock, On: client, Name: name})
}

// awaitReply waits for the end of a call, which may have to outlast the overload.
func (c *crowd) awaitReply(sent *call) reply {
	select {
	case <-sent.done:
		return sent.result
	case <-c.Done:
		return reply{Message: "the driver has exited"}
	case <-time.After(*overloadTime + drainTime):
		return reply{Message: "the call did not return"}
	}
}

// mustSucceed waits for the end of a call, and returns the ID of its client or grant.
func (c *crowd) mustSucceed(sent *call) uint64 {
	c.t.Helper()
	if r := c.awaitReply(sent); r.Outcome != succeeded {
		c.t.Fatalf("%s: %s", sent.Op, r.Message)
	}
	return sent.ID
}

// hold makes each client acquire n locks.
func (c *crowd) hold(n int) (grants []uint64) {
	for i := range n {
		var calls []*call
		for _, client := range c.clients {
			calls = append(calls, c.startLock(client, fmt.Sprint("held/", client, "/", i)))
		}
		for _, sent := range calls {
			grants = append(grants, c.mustSucceed(sent))
		}
	}
	return grants
}

func (c *crowd) requireHeld(grants []uint64) {
	c.t.Helper()
	var losses []string
	for _, grant := range grants {
		if r := c.awaitReply(c.send(request{Op: opCheck, On: grant})); r.Outcome == errLost {
			losses = append(losses, r.Message)
		} else if r.Outcome != succeeded {
			c.t.Fatalf("the check of a long-lived lock ended with %q: %s", r.Outcome, r.Message)
		}
	}
	if len(losses) > 0 {
		machine.LostLeasef(c.t, "%d of %d long-lived locks were lost; the first: %s",
			len(losses), len(grants), losses[0])
	}
}

// pair acquires a fresh name with the options of r, and releases it.
func (c *crowd) pair(client uint64, r request, results *tally) {
	r.Op, r.On, r.Name, r.Bulk = opLock, client, fmt.Sprint("short/", lastID.Add(1)), true
	lock := c.send(r)
	last := c.awaitReply(lock)
	started := lock.sent
	if last.Started != 0 {
		started = time.UnixMilli(last.Started)
	}
	late := time.Since(started) > acquireLimit.duration()
	refused := last.Outcome == errUnavailable || last.Outcome == errQuota
	if last.Outcome == succeeded {
		last = c.awaitReply(c.send(request{Op: opRelease, On: lock.ID, Bulk: true}))
	}
	slowRelease := last.Outcome == errUnknown && c.overloads && c.w.becomesFree(r.Name, linkTTL)
	results.mu.Lock()
	defer results.mu.Unlock()
	results.starts = append(results.starts, started)
	switch {
	case refused:
		results.refused++
	case last.Outcome == succeeded:
		results.latencies = append(results.latencies, lock.took)
		if late {
			results.late++
		}
	case slowRelease:
		results.slowReleases++
	case last.Outcome == errLost:
		results.lost++
		if results.lost == 1 {
			machine.LostLeaseBetweenf(c.t, lock.sent, time.Now(), "%s was lost: %s", r.Name, last.Message)
		}
	default:
		results.failed++
		if results.failed == 1 {
			c.t.Errorf("the pair of %s ended with %q: %s", r.Name, last.Outcome, last.Message)
		}
	}
}

// becomesFree reports whether a lock is seen without a holder within some time.
func (w *world) becomesFree(name string, within time.Duration) bool {
	for end := time.Now().Add(within); time.Now().Before(end); time.Sleep(100 * time.Millisecond) {
		if d := w.describe(&history.Log{}, name); d != nil && len(d.Holders) == 0 {
			return true
		}
	}
	return false
}

// crowds are processes of one SDK, with the same number of clients each.
type crowds []*crowd

func (cs crowds) cpuSeconds() (total float64) {
	for _, c := range cs {
		total += cpuSeconds(c.t, c.PID)
	}
	return total
}

// closedLoop gives each client some workers, which start one pair after another, but at most ten per second.
func (cs crowds) closedLoop(workers int, length time.Duration, r request) *tally {
	var running sync.WaitGroup
	results, end := &tally{}, time.Now().Add(length)
	for _, c := range cs {
		for _, client := range slices.Repeat(c.clients, workers) {
			running.Go(func() {
				for pace := time.Tick(100 * time.Millisecond); time.Now().Before(end); <-pace {
					c.pair(client, r, results)
				}
			})
		}
	}
	running.Wait()
	return results
}

// sustainableRate returns the most pairs/s that meet the limit in a closed loop. The nodes make larger batches for more
// workers, so it doubles those until over 1% of the acquires miss the limit.
func (cs crowds) sustainableRate() (best float64) {
	t, name, clients := cs[0].t, cs[0].Name, len(cs)*len(cs[0].clients)
	for workers := 4; ; workers *= 2 {
		start := time.Now()
		results := cs.closedLoop(workers, 4*time.Second, request{Timeout: acquireLimit})
		rate := float64(results.inTime()) / time.Since(start).Seconds()
		t.Logf("figure: %s: %d workers complete %.0f pairs/s; %v", name, workers*clients, rate, results)
		best = max(best, rate)
		if results.inTime()*100 <= (len(results.latencies)+results.refused)*99 {
			return best
		}
	}
}

// offer starts pairs at a fixed rate, however slowly they complete, and waits for all of them.
func (cs crowds) offer(rate float64, length time.Duration) (limited, unlimited *tally) {
	var running sync.WaitGroup
	defer running.Wait()
	limited, unlimited = &tally{}, &tally{}
	start, pairs := time.Now(), int(rate*length.Seconds())
	for i := range pairs {
		// Batches spare this process and the driver a wake-up for each pair.
		due := (length * time.Duration(i) / time.Duration(pairs)).Truncate(10 * time.Millisecond)
		time.Sleep(due - time.Since(start))
		c := cs[rand.N(len(cs))]
		client := c.clients[rand.N(len(c.clients))]
		if i%unlimitedEvery == 0 {
			running.Go(func() { c.pair(client, request{}, unlimited) })
		} else {
			running.Go(func() { c.pair(client, request{Timeout: acquireLimit}, limited) })
		}
	}
	return limited, unlimited
}

// A tally has the results of pairs.
type tally struct {
	mu        sync.Mutex
	starts    []time.Time     // at which the driver called the SDK for the acquires
	latencies []time.Duration // of the acquires of the completed pairs, including any wait for a busy driver
	late      int             // completed pairs whose acquire lasted longer than acquireLimit from its start
	refused   int             // acquires that were rejected, or missed their limit
	lost      int
	failed    int
	// slowReleases counts the releases that were not acknowledged within their lease, but took effect within a TTL
	// after that.
	slowReleases int
}

// inTime counts the pairs whose acquire met acquireLimit, including any wait for a busy driver.
func (r *tally) inTime() (n int) {
	for _, latency := range r.latencies {
		if latency <= acquireLimit.duration() {
			n++
		}
	}
	return n
}

// startedBefore counts the acquires that the driver passed to the SDK before a time.
func (r *tally) startedBefore(end time.Time) (n int) {
	for _, started := range r.starts {
		if started.Before(end) {
			n++
		}
	}
	return n
}

func (r *tally) String() string {
	text := fmt.Sprintf("%d completed, %d refused, %d lost, %d failed", len(r.latencies), r.refused, r.lost, r.failed)
	if r.slowReleases > 0 {
		text += fmt.Sprintf(", %d released late", r.slowReleases)
	}
	if len(r.latencies) == 0 {
		return text
	}
	sorted := slices.Sorted(slices.Values(r.latencies))
	return fmt.Sprintf("%s, p50 %v, p99 %v", text, sorted[len(sorted)/2].Round(time.Millisecond),
		sorted[len(sorted)*99/100].Round(time.Millisecond))
}
