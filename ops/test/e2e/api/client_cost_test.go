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

// minus returns f less n times g.
func (f footprint) minus(n float64, g footprint) footprint {
	return footprint{
		f.goroutines - n*g.goroutines, f.liveBytes - n*g.liveBytes,
		f.allocations - n*g.allocations, f.allocatedBytes - n*g.allocatedBytes,
	}
}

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
	// measure runs f n times, and returns the growth of both processes.
	measure := func(n int, f func(int)) (ofGateway, ofSDK footprint) {
		// A scrape allocates as much as hundreds of calls, so both scrapes are outside the measurement.
		goroutines := cluster.Metric(t, gateway.HTTP, "go_goroutines")
		gatewayBefore, sdkBefore := serverMemory(t, gateway), ownFootprint()
		for i := range n {
			f(i)
		}
		sdkAfter, gatewayAfter := ownFootprint(), serverMemory(t, gateway)
		gatewayBefore.goroutines, gatewayAfter.goroutines = goroutines, cluster.Metric(t, gateway.HTTP, "go_goroutines")
		return gatewayAfter.minus(1, gatewayBefore), sdkAfter.minus(1, sdkBefore)
	}
	for i := range 20 { // the first connections also initialize shared state
		connect(i)
	}
	// Renewals, probes and reports grow with the time that the calls take, which depends on the machine. Their rate is
	// measured once, so that a repetition cannot pass through a burst in an idle period.
	const idleSeconds = 5
	idleGateway, idleSDK := measure(idleSeconds, func(int) { time.Sleep(time.Second) })
	idleErr := errors.Join(
		checkGrowth(t, "gateway, per idle second", idleSeconds, idleGateway, footprint{allocations: 1500}),
		checkGrowth(t, "SDK, per idle second", idleSeconds, idleSDK, footprint{allocations: 400}))
	cluster.Eventually(t, time.Minute, "calls within the limits", func() error {
		start := time.Now()
		ofGateway, ofSDK := measure(pairs, pair)
		periods := time.Since(start).Seconds() / idleSeconds
		return errors.Join(
			checkGrowth(t, "gateway, per call", 2*pairs, ofGateway.minus(periods, idleGateway),
				footprint{allocations: 53, allocatedBytes: 4450}),
			checkGrowth(t, "SDK, per call", 2*pairs, ofSDK.minus(periods, idleSDK),
				footprint{allocations: 29, allocatedBytes: 2250}))
	})
	ofGateway, ofSDK := measure(connections, connect)
	err := errors.Join(idleErr,
		checkGrowth(t, "gateway, per connection", connections, ofGateway,
			footprint{goroutines: 5.5, liveBytes: 57_000, allocations: 400}),
		checkGrowth(t, "SDK, per connection", connections, ofSDK,
			footprint{goroutines: 7.5, liveBytes: 74_000, allocations: 730}))
	if err != nil {
		t.Error(err)
	}
}

// checkGrowth checks the growth per unit. A limit of 0 is not checked.
func checkGrowth(t *testing.T, subject string, units int, growth, limit footprint) (err error) {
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
	check("goroutines", growth.goroutines, limit.goroutines)
	check("live bytes", growth.liveBytes, limit.liveBytes)
	check("allocations", growth.allocations, limit.allocations)
	check("allocated bytes", growth.allocatedBytes, limit.allocatedBytes)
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
