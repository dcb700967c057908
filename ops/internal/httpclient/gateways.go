package httpclient

import (
	"bytes"
	"cmp"
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/mortise-lock/mortise/proto/bootclock"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	mortise "github.com/mortise-lock/mortise/sdk"
)

const (
	// idleTimeout closes the connections that a burst of calls has left behind. It is below the gateway's timeout.
	idleTimeout = time.Minute
	// maxIdleConnections exceeds the concurrent calls of a client in a closed loop, which would otherwise reconnect.
	maxIdleConnections = 1024
	lookupInterval     = time.Second
	// repeatSteps is the number of repeats within which a late renewal reaches every gateway.
	repeatSteps = 4
)

// Config describes a client.
type Config struct {
	// Endpoints are the HTTP addresses of gateways, as host:port, in the order of preference.
	Endpoints []string
	// TLS is nil for plaintext.
	TLS *tls.Config
	// Token, if not nil, returns the bearer token of an attempt.
	Token func(context.Context) (string, error)
	// Name is the client name of the sessions.
	Name string
	TTL  time.Duration
	// Rejected, if not nil, is called for each attempt of an acquire that fails with status 429. It must not block.
	Rejected func(mortise.Tier)
}

type endpoint struct {
	hostPort  string
	transport http.RoundTripper
}

// A gateway is one address of an endpoint.
type gateway struct {
	*endpoint
	address netip.AddrPort
}

// Gateways has the connections of one client to one cluster. It is safe for concurrent use.
type Gateways struct {
	cfg       Config
	endpoints []*endpoint
	now       func() time.Duration // H1
	ctx       context.Context      // ends at Close
	cancel    context.CancelFunc

	mu         sync.Mutex
	all        []gateway // never empty
	preferred  gateway
	clusterID  string
	nextLookup time.Duration
	// slowest is the longest recent response time beyond wait_ms, as observed at slowestAt.
	slowest, slowestAt time.Duration
	renewals           commonLatency
}

// Dial resolves the endpoints. Connections are opened by the calls that need them.
func Dial(ctx context.Context, cfg Config) (*Gateways, error) {
	g := &Gateways{cfg: cfg, now: bootclock.Now}
	var errs []error
	for _, hostPort := range cfg.Endpoints {
		host, _, err := net.SplitHostPort(hostPort)
		if err != nil {
			return nil, err
		}
		addr, _ := netip.ParseAddr(host)
		if cfg.Token != nil && cfg.TLS == nil && !addr.IsLoopback() && host != "localhost" { // H14
			return nil, errors.New("a bearer token requires TLS, unless the endpoint is on loopback")
		}
		e := &endpoint{hostPort, newTransport(host, cfg.TLS)}
		g.endpoints = append(g.endpoints, e)
		errs = append(errs, g.lookUp(ctx, e))
	}
	if len(g.all) == 0 {
		return nil, cmp.Or(errors.Join(errs...), errors.New("there is no endpoint"))
	}
	g.preferred = g.all[0]
	g.ctx, g.cancel = context.WithCancel(context.Background())
	return g, nil
}

func newTransport(host string, config *tls.Config) *http.Transport {
	if config != nil {
		config = config.Clone()
		config.ServerName = cmp.Or(config.ServerName, host)
	}
	// A dial outlives the attempt that started it, so it needs its own timeouts.
	dialer := &net.Dialer{Timeout: attemptTimeout, KeepAlive: -1}
	return &http.Transport{
		DialContext: dialer.DialContext, TLSClientConfig: config, TLSHandshakeTimeout: attemptTimeout,
		MaxIdleConnsPerHost: maxIdleConnections, IdleConnTimeout: idleTimeout, DisableCompression: true,
	}
}

// Close aborts the attempts in flight and closes the connections.
func (g *Gateways) Close() {
	g.cancel()
	for _, e := range g.endpoints {
		(&http.Client{Transport: e.transport}).CloseIdleConnections()
	}
}

// lookUp updates the addresses of an endpoint, and keeps them if it fails (H11).
func (g *Gateways) lookUp(ctx context.Context, e *endpoint) error {
	host, service, _ := net.SplitHostPort(e.hostPort) // Dial has checked it
	port, err := net.DefaultResolver.LookupPort(ctx, "tcp", service)
	if err != nil {
		return err
	}
	addrs, err := net.DefaultResolver.LookupNetIP(ctx, "ip", host)
	if err != nil {
		return err
	}
	var found []gateway
	for _, i := range rand.Perm(len(addrs)) {
		found = append(found, gateway{e, netip.AddrPortFrom(addrs[i].Unmap(), uint16(port))})
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	for _, gw := range found {
		if !slices.Contains(g.all, gw) {
			g.all = append(g.all, gw)
		}
	}
	g.all = slices.DeleteFunc(g.all, func(gw gateway) bool { return gw.endpoint == e && !slices.Contains(found, gw) })
	return nil
}

// first returns the gateway at which calls and renewals start.
func (g *Gateways) first() gateway {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.preferred
}

func (g *Gateways) prefer(gw gateway) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.preferred = gw
}

// slowestResponse records a response time, which may be 0, and returns the longest of the last third of the TTL.
func (g *Gateways) slowestResponse(latency time.Duration) time.Duration {
	g.mu.Lock()
	defer g.mu.Unlock()
	if now := g.now(); latency >= g.slowest || now-g.slowestAt > g.cfg.TTL/3 {
		g.slowest, g.slowestAt = latency, now
	}
	return g.slowest
}

func (g *Gateways) observeRenewal(sent time.Duration, isRepeat bool) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.renewals.observe(sent, g.now(), g.cfg.TTL, isRepeat)
}

func (g *Gateways) commonLatency() time.Duration {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.renewals.at(g.now())
}

// after returns the successor of a gateway that failed or is late, and the number of gateways.
func (g *Gateways) after(failed gateway) (gateway, int) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.refreshAddresses()
	return g.all[(slices.Index(g.all, failed)+1)%len(g.all)], len(g.all)
}

// alternatives returns the next quarter of the gateways other than the preferred one for each step of a repeat (H5).
func (g *Gateways) alternatives(after, preferred gateway, steps int) []gateway {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.refreshAddresses()
	start := slices.Index(g.all, after) + 1
	others := slices.Concat(g.all[start:], g.all[:start])
	others = slices.DeleteFunc(others, func(gw gateway) bool { return gw == preferred })
	perStep := (len(others) + repeatSteps - 1) / repeatSteps
	return others[:min(steps*perStep, len(others))]
}

// refreshAddresses starts the lookups of the host names, unless the previous ones are recent. g.mu must be held.
func (g *Gateways) refreshAddresses() {
	now := g.now()
	if now < g.nextLookup {
		return
	}
	g.nextLookup = now + lookupInterval
	for _, e := range g.endpoints {
		if _, err := netip.ParseAddrPort(e.hostPort); err != nil {
			go func() { _ = g.lookUp(g.ctx, e) }()
		}
	}
}

// post makes one attempt. An error other than a *rejection means that no gateway of the cluster has responded.
func (g *Gateways) post(
	ctx context.Context, gw gateway, method string, body []byte, wait time.Duration,
) (*response, error) {
	ctx, cancel := context.WithTimeout(ctx, wait+attemptTimeout)
	defer cancel()
	req, err := g.newRequest(ctx, gw, method, body)
	if err != nil {
		return nil, err
	}
	resp, err := gw.transport.RoundTrip(req)
	if err != nil {
		return nil, fmt.Errorf("%s at %v: %w", method, gw.address, err)
	}
	defer resp.Body.Close()
	r := new(response)
	if body, err = io.ReadAll(resp.Body); err == nil {
		err = json.Unmarshal(body, r)
	}
	sameCluster := g.adoptCluster(resp.Header.Get(lockv1.ClusterIDHeader))
	switch {
	case err != nil:
		return nil, fmt.Errorf("%s at %v: status %d: %w", method, gw.address, resp.StatusCode, err)
	case r.Error != nil && r.Error.Reason != "":
		r.Error.status = resp.StatusCode
		return nil, r.Error
	case resp.StatusCode != http.StatusOK || !sameCluster:
		return nil, fmt.Errorf("%s at %v: status %d, not from a gateway of the cluster",
			method, gw.address, resp.StatusCode)
	}
	return r, nil
}

func (g *Gateways) newRequest(ctx context.Context, gw gateway, method string, body []byte) (*http.Request, error) {
	scheme := "http://"
	if g.cfg.TLS != nil {
		scheme = "https://"
	}
	url := scheme + gw.address.String() + "/v1/LockService/" + method
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, url, bytes.NewReader(body))
	if err != nil {
		return nil, err
	}
	req.Host = gw.hostPort
	req.Header.Set("Content-Type", "application/json")
	if g.cfg.Token != nil {
		token, err := g.cfg.Token(ctx)
		if err != nil {
			return nil, &rejection{
				Message: "get the bearer token: " + err.Error(), Reason: "UNAUTHENTICATED",
				status: http.StatusUnauthorized,
			}
		}
		req.Header.Set("Authorization", "Bearer "+token)
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.clusterID != "" {
		req.Header.Set(lockv1.ClusterIDHeader, g.clusterID)
	}
	return req, nil
}

// adoptCluster reports whether a response is from the same cluster as the first one (H13).
func (g *Gateways) adoptCluster(id string) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.clusterID = cmp.Or(g.clusterID, id)
	return id != "" && id == g.clusterID
}

// A call is a request that is repeated until it has a definite response.
type call struct {
	method string
	// body returns the request and the wait_ms of an attempt. Attempts count from 0.
	body func(attempt int) (any, time.Duration)
	tier mortise.Tier
	// retryDenied treats status 401 as transient (H14).
	retryDenied bool
}

// result is the outcome of one attempt.
type result struct {
	*response
	err     error
	gateway gateway
	attempt int
	sent    time.Duration
	wait    time.Duration
	// repeated is set if the call made other attempts, any of which may have taken effect.
	repeated bool
}

// do returns the first definite result of a call, or an error when ctx ends (H11, H12).
func (g *Gateways) do(ctx context.Context, c call) result {
	if err := ctx.Err(); err != nil {
		return result{err: fmt.Errorf("%s: %w", c.method, err)}
	}
	attemptCtx := g.ctx
	if c.tier == mortise.Fast { // no Cancel can end an attempt that remains in flight
		var abort context.CancelFunc
		attemptCtx, abort = context.WithCancel(attemptCtx)
		defer abort()
	}
	results, done := make(chan result), make(chan struct{})
	defer close(done)
	gw, attempts, failures := g.first(), 0, 0
	// start returns the time after which its attempt is late.
	start := func(gateways int) time.Duration {
		request, wait := c.body(attempts)
		r := result{gateway: gw, attempt: attempts, sent: g.now(), wait: wait}
		lateness := lateAfter(attempts, gateways, g.slowestResponse(0), g.commonLatency())
		attempts++
		go func() {
			r.response, r.err = g.post(attemptCtx, r.gateway, c.method, encode(request), wait)
			select {
			case results <- r:
			case <-done:
			}
		}()
		return wait + lateness
	}
	timer := time.NewTimer(start(1)) // the number of gateways does not affect a first attempt
	defer timer.Stop()
	lastErr := errors.New("no gateway has responded")
	for {
		select {
		case <-ctx.Done():
			return result{err: fmt.Errorf("%s: %w: %v", c.method, ctx.Err(), lastErr)}
		case <-timer.C:
			var gateways int
			gw, gateways = g.after(gw)
			timer.Reset(start(gateways))
		case r := <-results:
			if c.method == "Acquire" && g.cfg.Rejected != nil && hasStatus(r.err, http.StatusTooManyRequests) {
				g.cfg.Rejected(c.tier)
			}
			denied := c.retryDenied && hasStatus(r.err, http.StatusUnauthorized)
			if r.err == nil || !isTransient(r.err) && !denied {
				g.slowestResponse(g.now() - r.sent - r.wait)
				r.repeated = attempts > 1
				if r.attempt > 0 {
					g.prefer(r.gateway)
				}
				return r
			}
			lastErr = r.err
			if r.attempt == attempts-1 { // an earlier attempt may have failed only because this one superseded it
				timer.Reset(retryDelay(r.err, failures, g.cfg.TTL, rand.Float64()))
				failures++
			}
		}
	}
}

// fixed returns the body of a call that does not wait, and whose attempts are all the same.
func fixed(request any) func(int) (any, time.Duration) {
	return func(int) (any, time.Duration) { return request, 0 }
}
