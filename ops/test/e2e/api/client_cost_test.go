//go:build system

package api

import (
	"errors"
	"fmt"
	"runtime"
	"strings"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/ops/test/cluster"
	"github.com/mortise-lock/mortise/ops/test/e2e"
	"github.com/mortise-lock/mortise/ops/test/sample"
	mortise "github.com/mortise-lock/mortise/sdk"
)

// footprint is what a process uses, or its growth per connection or per call. liveBytes includes the stacks.
type footprint struct{ goroutines, liveBytes, allocations, allocatedBytes float64 }

var _ = sample.Add(TestClientCost)

// TestClientCost bounds what a connection and a call cost a gateway and the Go SDK, through real gRPC. As in a fleet,
// each connection has one call at a time, so that no batch hides the cost. The gateway has its own process, and the
// test is not parallel, so that little else contributes. TestCostPerPair in ops/test/sim covers the nodes.
func TestClientCost(t *testing.T) {
	const connections, pairs = 200, 1000
	c := cluster.Start(t, 1)
	gateway := c.AddGateway("gateway", cluster.FreeAddr(t), "pprof_listen: "+cluster.FreeAddr(t))
	// Each processor caches memory, and printing the samples of a heap profile would allocate.
	gateway.Env = []string{"GOMAXPROCS=2", "GODEBUG=memprofilerate=0"}
	c.Launch(gateway)
	c.WaitReady(gateway)

	var clients []*mortise.Client
	connect := func(int) {
		name := fmt.Sprint("client-", len(clients))
		client := e2e.Open(t, name, time.Minute, gateway.GRPC)
		e2e.Lock(t, client, name, time.Minute)
		clients = append(clients, client)
	}
	pair := func(i int) {
		e2e.Release(t, e2e.Lock(t, clients[i%len(clients)], fmt.Sprintf("%060d", i), time.Minute))
	}
	// measure runs f n times, and checks the growth of both processes per unit. A limit of 0 is not checked.
	measure := func(unit string, units, n int, f func(int), gatewayLimit, sdkLimit footprint) error {
		// A scrape allocates as much as hundreds of calls, so both scrapes are outside the measurement.
		goroutines := cluster.Metric(t, gateway.HTTP, "go_goroutines")
		gatewayBefore, sdkBefore := serverMemory(t, gateway), ownFootprint()
		for i := range n {
			f(i)
		}
		sdkAfter, gatewayAfter := ownFootprint(), serverMemory(t, gateway)
		gatewayBefore.goroutines, gatewayAfter.goroutines = goroutines, cluster.Metric(t, gateway.HTTP, "go_goroutines")
		return errors.Join(
			checkGrowth(t, "gateway, per "+unit, units, gatewayBefore, gatewayAfter, gatewayLimit),
			checkGrowth(t, "SDK, per "+unit, units, sdkBefore, sdkAfter, sdkLimit))
	}
	for i := range 20 { // the first connections also initialize shared state
		connect(i)
	}
	// On a busy machine, more renewals and reports fall into a measurement.
	cluster.Eventually(t, time.Minute, "calls within the limits", func() error {
		return measure("call", 2*pairs, pairs, pair,
			footprint{allocations: 53, allocatedBytes: 4600},
			footprint{allocations: 30, allocatedBytes: 2300})
	})
	err := measure("connection", connections, connections, connect,
		footprint{goroutines: 5.5, liveBytes: 59_000, allocations: 400},
		footprint{goroutines: 8.5, liveBytes: 74_000, allocations: 730})
	if err != nil {
		t.Error(err)
	}
}

func checkGrowth(t *testing.T, subject string, units int, before, after, limit footprint) (err error) {
	check := func(name string, growth, limit float64) {
		if limit == 0 {
			return
		}
		got := growth / float64(units)
		t.Logf("%s: %.1f %s", subject, got, name)
		if got > limit {
			err = errors.Join(err, fmt.Errorf("%s: %.1f %s, want at most %v", subject, got, name, limit))
		}
	}
	check("goroutines", after.goroutines-before.goroutines, limit.goroutines)
	check("live bytes", after.liveBytes-before.liveBytes, limit.liveBytes)
	check("allocations", after.allocations-before.allocations, limit.allocations)
	check("allocated bytes", after.allocatedBytes-before.allocatedBytes, limit.allocatedBytes)
	return err
}

// collections is the number of garbage collections that empty a sync.Pool.
const collections = 2

func ownFootprint() footprint {
	for range collections {
		runtime.GC()
	}
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	return footprint{
		float64(runtime.NumGoroutine()), float64(m.HeapAlloc + m.StackInuse), float64(m.Mallocs), float64(m.TotalAlloc),
	}
}

// serverMemory reads the statistics that the text form of Go's profiles includes. It leaves goroutines 0.
func serverMemory(t *testing.T, s *cluster.Server) footprint {
	get := func(profile string) string {
		_, text, err := cluster.Get(s.PprofListen, "/debug/pprof/"+profile)
		if err != nil {
			t.Fatal(err)
		}
		return text
	}
	number := func(text, label string) (n float64) {
		_, rest, _ := strings.Cut(text, label)
		if _, err := fmt.Sscan(rest, &n); err != nil {
			t.Fatalf("no %q in the profile: %v", label, err)
		}
		return n
	}
	var heap string
	for range collections {
		heap = get("heap?debug=1&gc=1")
	}
	return footprint{
		liveBytes:   number(heap, "# HeapAlloc =") + number(heap, "# Stack ="),
		allocations: number(heap, "# Mallocs ="), allocatedBytes: number(heap, "# TotalAlloc ="),
	}
}
