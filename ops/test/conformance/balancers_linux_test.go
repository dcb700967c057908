package conformance

import (
	"context"
	"flag"
	"fmt"
	"io"
	"log"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/ops/internal/loadgen"
	"github.com/mortise-lock/mortise/ops/test/cluster"
)

var balancedClients = flag.Int("balanced-clients", 0, "run TestBalancers with this many clients behind each balancer")

// TestBalancers measures the holds that are lost while one of three gateways is silent, and a round-robin balancer
// keeps using it. All clients share the balancer, so each of them reaches the gateways in a random order.
func TestBalancers(t *testing.T) {
	if *balancedClients == 0 {
		t.Skip("set -balanced-clients to enable")
	}
	c := cluster.Start(t, 1)
	silent := c.StartGateway("silent", cluster.FreeAddr(t))
	gateways := []string{silent.HTTP, c.HTTP, c.StartGateway("working", cluster.FreeAddr(t)).HTTP}
	byRequest := holdOverHTTP(t, startRequestBalancer(t, gateways), *balancedClients)
	byConnection := holdOverHTTP(t, startBalancer(t, gateways).endpoints[0], *balancedClients)
	time.Sleep(linkTTL)
	if lost := countLost(byRequest) + countLost(byConnection); lost > 0 {
		t.Fatalf("%d holds were lost before the fault; use fewer clients", lost)
	}
	c.Signal(syscall.SIGSTOP, silent)
	defer c.Signal(syscall.SIGCONT, silent)
	for elapsed := linkTTL; elapsed <= time.Minute; elapsed += linkTTL {
		time.Sleep(linkTTL)
		t.Logf("figure: after %v, %d of %d holds are lost behind a balancer of requests, and %d behind one of "+
			"connections", elapsed, countLost(byRequest), *balancedClients, countLost(byConnection))
	}
}

// startRequestBalancer returns an endpoint that passes its requests to the gateways in turn, without a timeout.
func startRequestBalancer(t *testing.T, gateways []string) string {
	var turn atomic.Int64
	server := httptest.NewServer(&httputil.ReverseProxy{
		Rewrite: func(r *httputil.ProxyRequest) {
			r.SetURL(&url.URL{Scheme: "http", Host: gateways[int(turn.Add(1))%len(gateways)]})
		},
		Transport: &http.Transport{MaxIdleConnsPerHost: *balancedClients},
		ErrorLog:  log.New(io.Discard, "", 0), // the clients abort their requests to the silent gateway
	})
	t.Cleanup(server.Close)
	return server.Listener.Addr().String()
}

// holdOverHTTP starts n clients in the test process, and returns one hold of each.
func holdOverHTTP(t *testing.T, endpoint string, n int) (held []loadgen.Grant) {
	var closing sync.WaitGroup
	t.Cleanup(closing.Wait)
	for i := range n {
		client, err := loadgen.DialHTTP(t.Context(), loadgen.Config{Endpoints: []string{endpoint}, TTL: linkTTL}, i)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { closing.Go(func() { client.Close(t.Context()) }) })
		ctx, cancel := context.WithTimeout(t.Context(), stepTimeout)
		grant, err := client.Lock(ctx, fmt.Sprint("balanced/", lastID.Add(1)))
		cancel()
		if err != nil {
			t.Fatal(err)
		}
		held = append(held, grant)
	}
	return held
}

func countLost(held []loadgen.Grant) (lost int) {
	for _, grant := range held {
		if grant.Err() != nil {
			lost++
		}
	}
	return lost
}
