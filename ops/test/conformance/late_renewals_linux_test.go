//go:build system

package conformance

import (
	"context"
	"flag"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/ops/test/cluster"
	"github.com/mortise-lock/mortise/ops/test/history"
	"github.com/mortise-lock/mortise/ops/test/machine"
	"github.com/mortise-lock/mortise/ops/test/netns"
	"github.com/mortise-lock/mortise/ops/test/wan"
	mortise "github.com/mortise-lock/mortise/sdk"
)

// The default leaves a reserve for a slow host. The handshakes of 1,000 can use up the gateway's CPU for a whole lease.
var newcomers = flag.Int("newcomers", 200, "the number of waiting clients in TestLateRenewals/waiting-newcomers")

// TestLateRenewals checks H5 with all SDKs and default settings. In each case the clients' gateway stops renewing some
// or all of their locks, and another gateway works.
//
// It is not parallel to the other tests, because starting its processes could exhaust their short leases.
func TestLateRenewals(t *testing.T) {
	install(t)
	for name, run := range map[string]func(*testing.T){
		"stalled-node-stream": stalledNodeStream,
		"large-packets":       largePackets,
		"waiting-newcomers":   waitingNewcomers,
		"silent-endpoints":    silentEndpoints,
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			machine.Watch(t)
			run(t)
		})
	}
}

// startOnLoopback starts the nodes without an emulated network.
func startOnLoopback(c *cluster.Cluster, specs ...cluster.NodeSpec) *world {
	w := &world{Cluster: c, log: &history.Log{}}
	w.start(specs)
	return w
}

// holdAtFirst starts one client per SDK, with an endpoint for each of the gateways. Each acquires locks in all shards
// through the first gateway.
func (w *world) holdAtFirst(gateways ...*cluster.Server) *holders {
	h, _ := w.holdBehind(startProxy, "", gateways...)
	return h
}

// holdBehind is like holdAtFirst for any kind of proxy, and with a suffix for the clients' names. The proxies are in
// the order of the languages.
func (w *world) holdBehind(
	start func(*testing.T, []string) *proxy, suffix string, gateways ...*cluster.Server,
) (h *holders, proxies []*proxy) {
	h = &holders{w: w, log: w.log}
	for _, l := range languages {
		p := start(w.T, l.addresses(gateways...))
		p.set(condition{down: true}, l.addresses(gateways...)...)
		p.set(condition{}, l.addresses(gateways[0])...)
		proxies = append(proxies, p)
		h.clients = append(h.clients, startProcess(w.T, l, l.name+suffix, linkTTL, h.log, p.endpoints))
	}
	h.hold("held/", 20)
	for i, l := range languages {
		proxies[i].set(condition{}, l.addresses(gateways...)...)
	}
	return h, proxies
}

// survive starts a fault, and requires that the clients keep their locks and complete their calls. They make no call
// for the first TTL, because a late one could take their renewals to another gateway.
func (h *holders) survive(startFault func()) {
	called := h.w.names("called/", 1)
	startFault()
	time.Sleep(linkTTL)
	h.call(called)
	h.release()
}

// stalledNodeStream stalls the connection that carries the stream from the gateway of n1 to n2, as a sidecar of n2 can.
// Probes use another connection, so nothing is relayed.
func stalledNodeStream(t *testing.T) {
	c, specs, sidecarAddr := cluster.New(t), cluster.NodeSpecs(3), cluster.FreeAddr(t)
	specs[1].ExtraConfig = "advertise: " + sidecarAddr + "\n"
	n2 := c.AddNodes(specs...)[1]
	sidecar := newProxy(t, []string{n2.Listen})
	sidecar.listen(t, sidecarAddr)
	w := startOnLoopback(c)
	w.SpreadLeaders()
	h := w.holdAtFirst(w.Servers...)
	h.survive(func() {
		// Only that stream carries the name of a read at n1.
		marked := w.names("marked/", 1)[w.ledBy(1)][0]
		sidecar.set(condition{stallAt: marked}, n2.Listen)
		cluster.Eventually(t, stepTimeout, "the sidecar to stall", func() error {
			w.describe(w.log, marked)
			if !sidecar.hasStalled() {
				return fmt.Errorf("the read of %s did not pass it", marked)
			}
			return nil
		})
	})
}

// largePackets drops the full-sized packets between n1 and both peers, while a client of n1 acquires locks with large
// values.
func largePackets(t *testing.T) {
	netns.SkipUnlessRoot(t)
	const maxPacket = 1400
	w := startNodes(cluster.New(t), 3)
	w.SpreadLeaders()
	h := w.holdAtFirst(w.Servers...)
	// With such a name, a single acquire exceeds maxPacket.
	names := w.names(strings.Repeat("n", maxPacket-mortise.MaxValueBytes), 1)
	client, value := w.openClient(w.Servers[0]), mortise.WithValue(strings.Repeat("v", mortise.MaxValueBytes))
	var load sync.WaitGroup
	t.Cleanup(load.Wait)
	h.survive(func() {
		// The peers may have nothing large to send, so only the links from n1 are certain to drop packets.
		state := wan.Link{MaxPacket: maxPacket}
		for _, peer := range w.net.Regions[1:] {
			w.net.Set(peer, w.net.Regions[0], state)
		}
		w.degrade([]link{{0, 1}, {0, 2}}, state)
		for _, inShard := range names {
			load.Go(func() {
				for !isClosed(t.Context().Done(), 100*time.Millisecond) {
					ctx, cancel := context.WithTimeout(t.Context(), time.Second)
					if grant, err := client.Lock(ctx, inShard[0], value); err == nil {
						grant.Release(ctx)
					}
					cancel()
				}
			})
		}
	})
}

// waitingNewcomers kills the clients' gateway while the other one is short of CPU, and keeps rejecting newcomers. The
// clients' new connections compete with theirs.
func waitingNewcomers(t *testing.T) {
	const (
		cores, limit = 0.08, 400
		// The sessions have one identity, whose share of the limit is two thirds. The established ones almost fill it.
		established = 260
	)
	w := startOnLoopback(cluster.New(t), cluster.NodeSpecs(1)...)
	killed := w.StartGateway("killed", cluster.FreeAddr(t))
	full := w.StartGateway("full", cluster.FreeAddr(t), fmt.Sprintf("limits: {sessions: %d}\n", limit))
	h := w.holdAtFirst(killed, full)

	var (
		clients  sync.WaitGroup
		admitted atomic.Int64
	)
	t.Cleanup(clients.Wait)
	arrive := func(n int) {
		for range n {
			clients.Go(func() {
				client, err := mortise.Open(t.Context(), mortise.Config{Endpoints: []string{full.GRPC}})
				if err == nil {
					defer client.Close(t.Context())
					_, err = client.Lock(t.Context(), fmt.Sprint("other/", lastID.Add(1)))
				}
				if err == nil {
					admitted.Add(1)
				} else if t.Context().Err() == nil {
					t.Errorf("a newcomer stopped waiting: %v", err)
				}
				<-t.Context().Done()
			})
		}
	}
	arrive(established)
	cluster.Eventually(t, 2*stepTimeout, "the gateway to fill", func() error {
		if got := admitted.Load(); got < established {
			return fmt.Errorf("%d clients have a lock", got)
		}
		return nil
	})
	full.Proc.LimitCPU(t, cores)
	arrive(*newcomers)
	time.Sleep(linkTTL) // for their first attempts; the later ones are spread over time
	h.survive(func() { w.Kill(killed) })
	if got := admitted.Load(); got > limit {
		t.Errorf("a gateway with a limit of %d sessions admitted %d", limit, got)
	}
}

// silentEndpoints freezes the gateway of two groups of clients. For one group it is the first four of twelve endpoints,
// as after the loss of a zone. For the other it is one of three gateways behind a round-robin balancer of connections.
func silentEndpoints(t *testing.T) {
	w := startOnLoopback(cluster.New(t), cluster.NodeSpecs(1)...)
	silent := w.StartGateway("silent", cluster.FreeAddr(t))
	working := []*cluster.Server{w.Servers[0], w.StartGateway("working", cluster.FreeAddr(t))}
	twelve := slices.Concat(slices.Repeat([]*cluster.Server{silent}, 4), slices.Repeat(working, 4))
	h, proxies := w.holdBehind(startProxy, "-twelve", twelve...)
	balanced, balancers := w.holdBehind(startBalancer, "-balanced", silent, working[0], working[1])
	h.clients, h.held = append(h.clients, balanced.clients...), append(h.held, balanced.held...)
	h.survive(func() {
		for _, p := range slices.Concat(proxies, balancers) {
			p.set(condition{frozen: true}, silent.GRPC, silent.HTTP)
		}
	})
}
