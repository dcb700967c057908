//go:build unix

package sqltest

import (
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
)

// RoundTrips is a proxy that counts the round trips of all its connections to PostgreSQL. A round trip is data from
// a client that the server answers. The count does not depend on timing, provided that a driver sends the messages of
// one round trip in one small write.
type RoundTrips struct {
	// URL is like [Postgres.URL], but leads through the proxy.
	URL string
	// CountURL is an HTTP address that returns Count as a decimal number, for the tests in other languages.
	CountURL string

	count atomic.Int64
}

// CountRoundTrips starts a proxy, which accepts connections until the test ends.
func (p *Postgres) CountRoundTrips(t testing.TB) *RoundTrips {
	direct := p.URL(t)
	server := "127.0.0.1:" + p.port
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { listener.Close() })
	r := &RoundTrips{URL: strings.Replace(direct, server, listener.Addr().String(), 1)}
	web := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		fmt.Fprint(w, r.Count())
	}))
	t.Cleanup(web.Close)
	r.CountURL = web.URL
	go func() {
		for {
			client, err := listener.Accept()
			if err != nil {
				return
			}
			go r.forward(client, server)
		}
	}()
	return r
}

// Count returns the number of round trips so far. It includes every round trip whose answer a client has received.
func (r *RoundTrips) Count() int { return int(r.count.Load()) }

func (r *RoundTrips) forward(client net.Conn, address string) {
	defer client.Close()
	server, err := net.Dial("tcp", address)
	if err != nil {
		return
	}
	// A round trip is counted at its answer, so that the last message of a closing client does not count.
	var asked atomic.Bool
	go func() {
		defer server.Close()
		_, _ = io.Copy(observed{server, func() { asked.Store(true) }}, client) // the client sees any failure
	}()
	_, _ = io.Copy(observed{client, func() {
		if asked.Swap(false) {
			r.count.Add(1)
		}
	}}, server)
}

// observed calls before ahead of each write.
type observed struct {
	to     io.Writer
	before func()
}

func (o observed) Write(data []byte) (int, error) {
	o.before()
	return o.to.Write(data)
}
