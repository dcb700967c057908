//go:build system

package conformance

import (
	"bufio"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"sync/atomic"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
)

// socketOnly marks a scenario that concerns the WebSocket. contractPage states what gRPC does instead.
func socketOnly(run func(*trial)) func(*trial) {
	return func(t *trial) {
		t.appliesIf(!t.driver.sdk.grpc)
		run(t)
	}
}

// A responseForm is one way in which a proxy may pass on the gateway's response to a handshake.
type responseForm struct {
	name, template string
	closes         bool // the proxy then closes the connection
}

const (
	upgradeHead = "HTTP/1.1 {status} Switching Protocols\nUpgrade: websocket\nConnection: Upgrade\n" +
		"Sec-WebSocket-Accept: {accept}\nMortise-Cluster-Id: {cluster}\n"
	refusalHead = "HTTP/1.1 {status} Refused\nContent-Type: application/json\n"
	refusalBody = "Content-Length: {length}\n\n{body}"

	interimResponses = "HTTP/1.1 100 Continue\n\nHTTP/1.1 103 Early Hints\nLink: </a>\n\n"
	repeatedHeaders  = "Via: 1.1 a\nVia: 1.1 b\nSet-Cookie: a=1\nSet-Cookie: b=2\n"
	pingFrame        = "\x89\x00"
)

var largeHeaders = strings.Repeat("X-Trace: "+strings.Repeat("a", 8000)+"\n", 4)

var upgradeForms = []responseForm{
	{"lower-case headers", "HTTP/1.1 {status} \nupgrade:WebSocket\nconnection:upgrade\n" +
		"sec-websocket-accept:{accept}\nmortise-cluster-id:{cluster}\n\n", false},
	{"1xx", interimResponses + upgradeHead + "\n", false},
	{"repeated headers", upgradeHead + repeatedHeaders + "\n", false},
	{"large headers", upgradeHead + largeHeaders + "\n", false},
	{"empty body", upgradeHead + "Content-Length: 0\n\n", false},
	{"ping in the same packet", upgradeHead + "\n" + pingFrame, false},
}

var refusalForms = []responseForm{
	{"lower-case headers", "HTTP/1.1 {status} \ncontent-type:application/json\ncontent-length:{length}\n\n{body}",
		false},
	{"charset", strings.Replace(refusalHead, "json", "json; charset=utf-8", 1) + refusalBody, false},
	{"chunked", refusalHead + "Transfer-Encoding: Chunked\n\n1;a=b\n \n{hex length}\n{body}\n0\nX-Trailer: a\n\n",
		false},
	{"1xx", interimResponses + refusalHead + refusalBody, false},
	{"repeated headers", refusalHead + repeatedHeaders + refusalBody, false},
	{"large headers", refusalHead + largeHeaders + refusalBody, false},
	{"close-delimited", refusalHead + "\n{body}", true},
	{"HTTP/1.0", strings.Replace(refusalHead, "1.1", "1.0", 1) + refusalBody, true},
	{"Connection: close", refusalHead + "Connection: close\n" + refusalBody, true},
}

func (form responseForm) render(r *http.Response) string {
	body, _ := io.ReadAll(r.Body)
	return strings.NewReplacer("\n", "\r\n", "{status}", fmt.Sprint(r.StatusCode), "{body}", string(body),
		"{length}", fmt.Sprint(len(body)), "{hex length}", fmt.Sprintf("%X", len(body)),
		"{accept}", r.Header.Get("Sec-WebSocket-Accept"), "{cluster}", r.Header.Get(lockv1.ClusterIDHeader),
	).Replace(form.template)
}

// relay passes a handshake to a gateway, and then tunnels the connection. It takes the connection over, because package
// http would normalize the response.
func (form responseForm) relay(w http.ResponseWriter, r *http.Request, addr string) {
	client, fromClient, err := http.NewResponseController(w).Hijack()
	if err != nil {
		return
	}
	defer client.Close()
	gateway, err := net.Dial("tcp", addr)
	if err != nil {
		return
	}
	defer gateway.Close()
	r.Write(gateway)
	fromGateway := bufio.NewReader(gateway)
	response, err := http.ReadResponse(fromGateway, r)
	if err != nil {
		return
	}
	defer response.Body.Close()
	io.WriteString(client, form.render(response))
	if !form.closes {
		go io.Copy(client, fromGateway)
		io.Copy(gateway, fromClient)
	}
}

// startFront starts a proxy with the form. To get a refusal, it presents its clients to the gateway as web pages.
func (form responseForm) startFront(t *trial, refused bool) *front {
	t.test.Logf("form: %s (refused: %t)", form.name, refused)
	return t.startFront(anyPort, func(http.Handler) http.Handler {
		return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if refused {
				r.Header.Set("Origin", "http://"+r.Host)
			}
			form.relay(w, r, t.gateway())
		})
	})
}

func acceptsResponseForms(t *trial) {
	for _, form := range upgradeForms {
		f := form.startFront(t, false)
		t.open(request{Endpoint: f.URL}).do(opLock).succeeds().atOnce().do(opRelease).succeeds().atOnce()
		// A proxy could otherwise compress a refusal, or the messages.
		t.requireEqual("Accept-Encoding", f.latest.Load().Header.Get("Accept-Encoding"), "identity")
		t.requireEqual("Sec-WebSocket-Extensions", f.latest.Load().Header.Get("Sec-WebSocket-Extensions"), "")
	}
	for _, form := range refusalForms {
		f := form.startFront(t, true)
		t.open(request{Endpoint: f.URL}).do(opLock).returns(errDenied).atOnce().saying("Origin")
	}
}

// droppedUpgrade has a proxy that removes hop-by-hop headers, as nginx does by default, until it is reconfigured.
func droppedUpgrade(t *trial) {
	var fixed atomic.Bool
	f := t.startFront(anyPort, func(gateway http.Handler) http.Handler {
		return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if !fixed.Load() {
				r.Header.Del("Upgrade")
				r.Header.Del("Connection")
			}
			gateway.ServeHTTP(w, r)
		})
	})
	c := t.open(request{Endpoint: t.endpoint(f.addr)})
	c.start(request{Op: opLock, Timeout: slack}).returns(errUnavailable).
		saying("WebSocket.*pass the headers Upgrade and Connection")
	fixed.Store(true)
	c.works()
}

// oneConnection has more concurrent calls than any window's base, and outlasts a round of renewals.
func oneConnection(t *trial) {
	const waiters = 20
	t.rivalLocks(t.name)
	c := t.open(request{TTL: 10 * second})
	c.works()
	before := c.link.dials.Load()
	for range waiters {
		c.do(opLock)
	}
	t.awaitLock(t.name, 1, waiters)
	pause(4 * second)
	c.works()
	dials := c.link.dials.Load() - before
	t.require(dials <= 1, "the client opened %d more connections, want at most one for a hedge", dials)
}
