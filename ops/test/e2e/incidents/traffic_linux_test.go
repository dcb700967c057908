//go:build system

package incidents

import (
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/internal/observe/diagnosis"
	"github.com/mortise-lock/mortise/ops/test/cluster"
	"github.com/mortise-lock/mortise/ops/test/e2e"
	"github.com/mortise-lock/mortise/ops/test/e2e/fixture"
	"github.com/mortise-lock/mortise/ops/test/wan"
	"github.com/mortise-lock/mortise/proto/reason"
	mortise "github.com/mortise-lock/mortise/sdk"
)

// keepTrying lets each caller try a lock of its own ten times a second, whatever the result, until the test ends.
func keepTrying(t *testing.T, client *mortise.Client, callers int, options ...mortise.AcquireOption) {
	var wg sync.WaitGroup
	t.Cleanup(wg.Wait)
	for i := range callers {
		wg.Go(func() {
			for ctx := t.Context(); ctx.Err() == nil; e2e.Pause(ctx, 100*time.Millisecond) {
				if g, err := client.TryLock(ctx, fmt.Sprint("try/", i), options...); err == nil {
					g.Release(ctx)
				}
			}
		})
	}
}

// TestSlowIncidentClients stages clients that crash, open too many sessions and connections, and exceed a quota.
func TestSlowIncidentClients(t *testing.T) {
	d := startDrill(t, cluster.NodeSpecs(1)...)
	d.monitor()
	var names []string
	for i := range 20 {
		names = append(names, fmt.Sprint("job/", i))
	}
	h, _ := e2e.StartHolder(t, e2e.HolderSpec{
		Endpoints: []string{d.GRPC}, Owner: "doomed", TTL: e2e.ShortTTL, Names: names,
	})
	h.Kill()
	d.expectAlert("MortiseLeasesExpiring", "")

	gateway := d.AddGateway("edge", cluster.FreeAddr(t), "limits: {sessions: 20}\n")
	gateway.Descriptors = 512
	d.Restart(gateway)
	var clients []*mortise.Client
	for i, name := range names[:15] { // fewer than one identity may have
		clients = append(clients, e2e.Open(t, "c", time.Minute, gateway.GRPC))
		e2e.Lock(t, clients[i], name, 20*time.Second)
	}
	d.expectFinding("session-limit", "Gateway edge has 15 sessions")
	for _, client := range clients {
		d.check(client.Close(t.Context()))
	}

	var conns []fixture.RawConn
	for range 300 {
		conns = append(conns, fixture.DialTCP(t, gateway.HTTP))
	}
	d.expectFinding("resource-full", "http_unidentified_connections of edge")
	for _, conn := range conns {
		conn.Close()
	}

	d.do("quota set client eager --rate 2 --yes")
	keepTrying(t, e2e.OpenNamed(d.Cluster, "eager"), 50)
	d.expectFinding("client-throttled", "of client eager, which has a quota")
	d.expectAlert("MortiseRequestsRejected", `cause="quota"`)
	d.do("quota set client eager --rate 1000 --yes")
	d.awaitCleared()
}

func TestSlowIncidentMemoryLow(t *testing.T) {
	const limitMiB = 200
	d := startDrill(t, cluster.NodeSpec{Name: "n1", ExtraConfig: fmt.Sprintf("memory_limit_mib: %d\n", limitMiB)})
	var sessions []*mortise.Client
	for range 12 {
		sessions = append(sessions, e2e.OpenNamed(d.Cluster, "leaker"))
	}
	d.timeout += 2 * time.Minute // an idle process collects its garbage that rarely
	// The locks have no values, because the limit on those of a shard could end the leak before memory is low.
	fill := fixture.Leak{NameBytes: 500}.Start(t, "leak/", limitMiB, sessions)
	fixture.AwaitMemoryFinding(t, d.Cluster, "", "leaker", fill)
	d.expectFinding("memory-low", "Node n1 uses")
	for _, s := range sessions {
		d.check(s.Close(t.Context()))
	}
	d.awaitCleared()
}

// TestSlowIncidentLimitsApproach lets one client approach the limits on a server's memory and on a shard's holds.
// Each must be reported before any acquire is rejected.
func TestSlowIncidentLimitsApproach(t *testing.T) {
	t.Run("holds", func(t *testing.T) {
		t.Parallel()
		d := newDrill(cluster.New(t))
		d.AddNodes(cluster.NodeSpecs(1)...)[0].Env = []string{`MORTISE_TEST_LIMITS={"Shard": {"Holds": 100}}`}
		d.Launch(d.Servers...)
		d.Init("--shards", "1")
		d.WaitReady(d.Servers...)
		client := e2e.OpenNamed(d.Cluster, "grower")
		for i := range 75 {
			e2e.Lock(t, client, fmt.Sprint("job/", i), time.Minute)
		}
		d.expectFinding("resource-filling", "holds of n1 has 75 of its 100 units")
		d.check(client.Close(t.Context()))
		d.awaitCleared()
	})
	t.Run("memory", func(t *testing.T) {
		d := startDrill(t, cluster.NodeSpec{Name: "n1", ExtraConfig: "memory_limit_mib: 200\n"})
		d.timeout += 2 * time.Minute // an idle process collects its garbage that rarely
		client := e2e.Open(t, "grower", time.Minute, d.GRPC)
		in := &fixture.Incident{Cluster: d.Cluster, Kind: diagnosis.ResourceFull}
		for round, found := 0, []fixture.Finding(nil); len(found) == 0; round++ {
			var wg sync.WaitGroup
			for i := range 2000 {
				wg.Go(func() {
					_, err := client.TryLock(t.Context(), fmt.Sprintf("%d/%0480d", round, i))
					if mortise.Reason(err) == reason.MemoryLow {
						t.Error("an acquire was rejected before any finding:", err)
					}
				})
			}
			wg.Wait()
			if t.Failed() {
				return
			}
			found, _ = in.Diagnose()
		}
		d.expectFinding("memory-low", "near the limit its shards will reject")
		d.check(client.Close(t.Context()))
		d.awaitCleared()
	})
	t.Run("memory of a gateway", func(t *testing.T) {
		d := startDrill(t, cluster.NodeSpecs(1)...)
		d.timeout += 2 * time.Minute
		gateway := d.StartGateway("edge", cluster.FreeAddr(t), "memory_limit_mib: 128\nlimits: {calls: 1000000}\n")
		client := e2e.Open(t, "grower", 10*time.Minute, gateway.GRPC)
		e2e.Lock(t, client, "busy", time.Minute)
		in := &fixture.Incident{Cluster: d.Cluster, Kind: diagnosis.ResourceFull}
		value := mortise.WithValue(strings.Repeat("v", 1000))
		var waits sync.WaitGroup
		for found := []fixture.Finding(nil); len(found) == 0; found, _ = in.Diagnose() {
			for range 1000 {
				waits.Go(func() { _, _ = client.Lock(t.Context(), "busy", value) })
			}
			time.Sleep(time.Second)
		}
		d.expectFinding("memory-low", "Gateway edge uses .* will reject new locks")
		d.check(client.Close(t.Context()))
		waits.Wait()
		d.awaitCleared()
	})
}

// TestSlowIncidentBlockedPin pins more holds to a region than its shard has room for.
func TestSlowIncidentBlockedPin(t *testing.T) {
	t.Parallel()
	d := newDrill(cluster.New(t))
	d.AddNodes(cluster.NodeSpec{Name: "n1", Region: "eu"}, cluster.NodeSpec{Name: "n2", Region: "us"},
		cluster.NodeSpec{Name: "n3", Region: "za"})
	for _, s := range d.Servers {
		s.Env = []string{`MORTISE_TEST_LIMITS={"Shard": {"Holds": 100}}`}
	}
	d.Launch(d.Servers...)
	d.Init("--shards", "1")
	d.WaitReady(d.Servers...)
	d.do("pin set old/ us --yes --wait 1m")
	old, arriving := e2e.OpenNamed(d.Cluster, "old"), e2e.OpenNamed(d.Cluster, "new")
	for i := range 60 {
		e2e.Lock(t, old, fmt.Sprint("old/", i), time.Minute)
		e2e.Lock(t, arriving, fmt.Sprint("new/", i), time.Minute)
	}
	d.do("pin set new/ us --yes")
	d.expectFinding("operator-stuck", "a migration .* limit holds")
	d.timeout += 2 * time.Minute
	d.expectFinding("pin-blocked", `"new/" could not move to us: destination full`)
	d.check(old.Close(t.Context()))
	d.do("pin set new/ us --yes --wait 2m")
	d.awaitCleared()
}

func TestSlowIncidentRedisDown(t *testing.T) {
	redis := cluster.StartRedis(t)
	d := startDrill(t, cluster.NodeSpec{Name: "n1", ExtraConfig: fmt.Sprintf("redis: {primaries: [%q]}\n", redis.Addr)})
	d.monitor()
	redis.Proc.Kill()
	keepTrying(t, e2e.OpenNamed(d.Cluster, "cache"), 8, mortise.WithTier(mortise.Fast))
	d.expectFinding("requests-failing", "FAST_BACKEND")
	d.expectAlert("MortiseAcquiresFailing", `tier="fast"`)
	redis.Restart(t)
	d.awaitCleared()
}

// TestSlowIncidentSlowDisk delays every write of a node that has no peer to take over.
func TestSlowIncidentSlowDisk(t *testing.T) {
	d := startDrill(t, cluster.NodeSpecs(1)...)
	n1 := d.Server("n1")
	d.Kill(n1)
	freeze, thaw := fixture.Freezable(t, n1)
	d.Restart(n1)
	d.monitor()
	client := e2e.OpenNamed(d.Cluster, "writer")
	acquire := func(locks int, delay time.Duration) {
		for i := range locks {
			freeze()
			time.AfterFunc(delay, thaw)
			e2e.Lock(t, client, fmt.Sprint(delay, "/", i), time.Minute)
		}
	}
	acquire(40, 130*time.Millisecond)
	d.expectFinding("disk-slow", "The disk of node n1 is slow")
	acquire(20, 1300*time.Millisecond)
	d.expectFinding("node-slow", "It waits for its disk")
	d.expectAlert("MortiseSlowGrants", `tier="strict"`)
	keepTrying(t, client, 1)
	d.awaitCleared()
}

// TestSlowIncidentDistantRegions has an RTT of 300 ms between three regions, and clients in each. Their locks survive
// the loss of a region, so a remote grant takes two round trips. No alert may fire until the network fails.
func TestSlowIncidentDistantRegions(t *testing.T) {
	t.Parallel()
	specs := cluster.NodeSpecs(5)
	for i, region := range []string{"eu", "eu", "eu", "us", "ap"} {
		specs[i].Region = region
	}
	c, net := startOnNetwork(t, specs[:3], specs[3:4], specs[4:])
	d, distant := newDrill(c), wan.Link{Delay: 150 * time.Millisecond}
	connect := func(a, b int, l wan.Link) {
		net.Set(net.Regions[a], net.Regions[b], l)
		net.Set(net.Regions[b], net.Regions[a], l)
	}
	for i := range 3 {
		connect(i, (i+1)%3, distant)
	}
	d.do("pin set load/ eu --survive region --wait 2m --yes")
	d.do("cluster status --wait 1m")
	l := e2e.StartLoad(t, e2e.LoadSpec{Clients: 5, TTL: 20 * time.Second, Think: 100 * time.Millisecond, Names: 4,
		Timeout: 20 * time.Second}, c.Endpoints()...)
	d.monitor()
	time.Sleep(2 * longestAlertWait)
	if fired := e2e.Must(d.query(`last_over_time(ALERTS{alertstate="firing"}[1m])`))(t); len(fired) > 0 {
		t.Errorf("a healthy cluster fires %v", fired)
	}
	d.awaitSeries("histogram_quantile(0.99, sum by (le) (rate(mortise_gateway_grant_seconds_bucket[1m]))) > 0.6", true)
	l.Stop()

	connect(1, 2, wan.Link{Cut: true})
	d.expectFinding("link-down", "region ap .* and region us .* is down")
	connect(0, 2, wan.Link{Cut: true})
	d.expectFinding("node-down", "No packet arrives from region ap")
	d.expectFinding("goal-unmet", `"load/" do not meet their survival goal`)
	connect(0, 2, distant)
	connect(1, 2, distant)
	d.awaitCleared()
}
