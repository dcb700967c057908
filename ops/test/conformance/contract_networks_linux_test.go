//go:build system

package conformance

import (
	"encoding/pem"
	"fmt"
	"io"
	"log"
	"net"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/netip"
	"net/url"
	"os"
	"path/filepath"
	"sync/atomic"
)

const (
	anyPort = "127.0.0.1:0"
	// fixedPort is free at each address from newIP, so a client can be given it before anything listens.
	fixedPort = ":742"
)

// newIP returns a loopback address that no other trial uses.
func (t *trial) newIP() netip.Addr {
	id := lastID.Add(1)
	return netip.AddrFrom4([4]byte{127, t.dns.ip.As4()[1], byte(id / 250), byte(1 + id%250)})
}

// newHost returns a host name with the given ending that no other trial uses, because runtimes cache lookups.
func (t *trial) newHost(ending string) string { return fmt.Sprint("h", lastID.Add(1), "-", ending) }

// publishHost returns a new host name, and the address that DNS has for it.
func (t *trial) publishHost(ending string) (host, addr string) {
	host, ip := t.newHost(ending), t.newIP()
	t.dns.setHost(host, hostEntry{ip: ip})
	return host, ip.String()
}

// front is a reverse proxy before the gateway, for HTTP and gRPC.
type front struct {
	*httptest.Server
	addr   string
	latest atomic.Pointer[http.Request]
}

// A middleware changes how a front handles requests. The handler that it gets forwards them.
type middleware func(gateway http.Handler) http.Handler

// newFront returns a front that has not started. wrap may be nil.
func (t *trial) newFront(addr string, wrap middleware) *front {
	listener, err := net.Listen("tcp", addr)
	if err != nil {
		t.test.Fatal(err)
	}
	var protocols http.Protocols
	protocols.SetHTTP1(!t.driver.sdk.grpc)
	protocols.SetHTTP2(t.driver.sdk.grpc)
	protocols.SetUnencryptedHTTP2(t.driver.sdk.grpc)
	transport := &http.Transport{Protocols: &protocols}
	var handler http.Handler = &httputil.ReverseProxy{
		Rewrite: func(r *httputil.ProxyRequest) {
			r.SetURL(&url.URL{Scheme: "http", Host: t.gateway()})
			r.Out.Header.Del("Authorization") // the node has no access policy
		},
		Transport: transport, ErrorLog: log.New(io.Discard, "", 0),
	}
	if wrap != nil {
		handler = wrap(handler)
	}
	f := &front{addr: listener.Addr().String()}
	f.Server = &httptest.Server{Listener: listener, EnableHTTP2: t.driver.sdk.grpc, Config: &http.Server{
		Protocols: &protocols,
		Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			f.latest.Store(r.Clone(r.Context()))
			handler.ServeHTTP(w, r)
		}),
	}}
	t.test.Cleanup(func() {
		f.Config.Close()
		transport.CloseIdleConnections()
	})
	return f
}

func (t *trial) startFront(addr string, wrap middleware) *front {
	f := t.newFront(addr, wrap)
	f.Start()
	return f
}

func (t *trial) requireEqual(what, got, want string) {
	t.require(got == want, "%s is %q, want %q", what, got, want)
}

func pathPrefix(t *trial) {
	f := t.startFront(anyPort, func(gateway http.Handler) http.Handler { return http.StripPrefix("/a/Locks", gateway) })
	t.open(request{Endpoint: f.URL + "/a/Locks"}).works()
	t.open(request{Endpoint: f.URL + "/a/Locks/"}).works()
}

func urlForms(t *trial) {
	host, ip := t.publishHost("url.example.com")
	f := t.startFront(ip+":80", nil)
	for _, endpoint := range []string{"HTTP://" + host, "http://" + host + ":80/"} {
		t.open(request{Endpoint: endpoint}).works()
		t.requireEqual("Host", f.latest.Load().Host, host)
	}
}

func refusedEndpoints(t *trial) {
	for _, addr := range []string{"user@" + t.gateway(), t.gateway() + "?a=b", t.gateway() + "#a"} {
		t.test.Log("endpoint:", addr)
		t.send(request{Op: opOpen, Endpoint: t.endpoint(addr), TTL: expiringTTL}).returns(errInvalid)
	}
}

func hostNamed(ending string) func(*trial) {
	return func(t *trial) {
		host, ip := t.publishHost(ending)
		f := t.startFront(ip+fixedPort, nil)
		t.open(request{Endpoint: t.endpoint(host + fixedPort)}).works()
		t.requireEqual("Host", f.latest.Load().Host, host+fixedPort)
	}
}

func ipv6Literal(t *trial) {
	f := t.startFront("[::1]:0", nil)
	t.open(request{Endpoint: t.endpoint(f.addr)}).works()
	t.requireEqual("Host", f.latest.Load().Host, f.addr)
}

func serverName(t *trial) {
	host, ip := t.publishHost("tls.example.com") // the certificate of httptest is for *.example.com
	f := t.newFront(ip+fixedPort, nil)
	f.StartTLS()
	caFile := filepath.Join(t.test.TempDir(), "ca.crt")
	os.WriteFile(caFile, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: f.Certificate().Raw}), 0o600)
	t.open(request{Endpoint: t.tlsEndpoint(host + "." + fixedPort), CAFile: caFile}).works()
	t.requireEqual("SNI", f.latest.Load().TLS.ServerName, host)
}

// movedHost uses the default TTL, which is shorter than the JVM's DNS cache. The old address falls silent.
func movedHost(t *trial) {
	const defaultTTL = 10 * second
	host, oldIP := t.publishHost("moving.example.com")
	newIP := t.newIP()
	f := t.startFront(newIP.String()+fixedPort, nil)
	old := newProxy(t.test, []string{f.addr})
	old.listen(t.test, oldIP+fixedPort)
	c := t.open(request{Endpoint: t.endpoint(host + fixedPort), TTL: defaultTTL})
	grant, token := c.hold(request{Op: opLock})
	t.dns.setHost(host, hostEntry{ip: newIP})
	old.set(condition{frozen: true}, f.addr)
	pause(defaultTTL)
	grant.do(opCheck).succeeds()
	t.staysHeld(t.name, token)
	c.works()
}

// An errorPage is a response of the proxy itself.
type errorPage struct {
	status            int
	contentType, body string
}

var errorPages = []errorPage{
	{http.StatusBadGateway, "text/html", "<html><body><h1>no upstream</h1></body></html>"},
	{http.StatusServiceUnavailable, "text/plain", "no upstream"},
	{http.StatusGatewayTimeout, "application/json", `{"message":"no upstream"}`},
	{http.StatusNotFound, "application/json", `{"error":"no upstream"}`}, // before the proxy has its routes
}

// obstacle gives a client the page in response to every request.
func (p errorPage) obstacle(t *trial) (c *sdkClient, end func()) {
	t.test.Log("page:", p)
	var ended atomic.Bool
	f := t.startFront(anyPort, func(gateway http.Handler) http.Handler {
		return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if ended.Load() {
				gateway.ServeHTTP(w, r)
				return
			}
			w.Header().Set("Content-Type", p.contentType)
			w.WriteHeader(p.status)
			io.WriteString(w, p.body)
		})
	})
	return t.open(request{Endpoint: t.endpoint(f.addr)}), func() { ended.Store(true) }
}

func errorPagesAreTransient(t *trial) {
	for _, page := range errorPages {
		c, end := page.obstacle(t)
		wait := c.do(opLock)
		wait.keepsWaiting(settleTime)
		end()
		wait.succeeds().do(opRelease).succeeds()
	}
}

func errorPagesAreQuoted(t *trial) {
	for _, page := range errorPages {
		c, end := page.obstacle(t)
		c.start(request{Op: opLock, Timeout: slack}).returns(errUnavailable).saying("no upstream")
		end()
	}
}

// redirect matters because the target would get the client's token.
func redirect(t *trial) {
	target := t.startFront(anyPort, nil)
	f := t.startFront(anyPort, func(http.Handler) http.Handler {
		return http.RedirectHandler(target.URL, http.StatusTemporaryRedirect)
	})
	t.open(request{Endpoint: t.endpoint(f.addr)}).start(request{Op: opLock, Timeout: slack}).returns(errUnavailable)
	t.require(f.latest.Load() != nil, "the client sent no request")
	t.require(target.latest.Load() == nil, "the client followed the redirect")
}

func plaintextToken(t *trial) {
	host, ip := t.publishHost("mesh.example.com")
	f := t.startFront(ip+fixedPort, nil)
	settings := request{Op: opOpen, Endpoint: t.endpoint(host + fixedPort), TTL: expiringTTL, Token: bearerToken}
	t.send(settings).returns(errInvalid).saying("(?i)allow_?plaintext_?token")
	t.require(f.latest.Load() == nil, "the refused client sent a request")

	settings.AllowPlaintextToken = true
	t.open(settings).works()
	t.requireEqual("Authorization", f.latest.Load().Header.Get("Authorization"), "Bearer "+bearerToken)

	loopback := t.startFront(anyPort, nil)
	t.open(request{Endpoint: t.endpoint(loopback.addr), Token: bearerToken}).works()
}
