//go:build system

package isolation

import (
	"bufio"
	"bytes"
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	cryptorand "crypto/rand"
	"crypto/tls"
	"encoding/binary"
	"flag"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"net/http/httptest"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/coreos/go-oidc/v3/oidc"
	"github.com/coreos/go-oidc/v3/oidc/oidctest"
	"github.com/mortise-lock/mortise/internal/tenancy/policy"
	"github.com/mortise-lock/mortise/ops/test/cluster"
	"github.com/mortise-lock/mortise/ops/test/e2e"
	"github.com/mortise-lock/mortise/ops/test/e2e/fixture"
	"github.com/mortise-lock/mortise/ops/test/machine"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	mortise "github.com/mortise-lock/mortise/sdk"
	reflectionpb "google.golang.org/grpc/reflection/grpc_reflection_v1"
	"google.golang.org/protobuf/proto"
)

var (
	floodConnections = flag.Int("flood.connections", 1000, "the connections per node of each flood in TestFloods")
	floodTime        = flag.Duration("flood.time", 12*time.Second, "the duration of each flood in TestFloods")
)

const (
	// floodRate is the bytes per second that a flood offers to all nodes together, many times what they can serve.
	floodRate = 12 << 20
	// burstBytes is about what a connection sends at a time.
	burstBytes = 4 << 10

	floodAdmin   = "mortise_token_of_admin"
	floodVictim  = "mortise_token_of_victim"
	floodHostile = "mortise_token_of_hostile"

	floodPolicy = `
issuers:
  - {name: corp, url: %q, audience: mortise}
identities:
  - {name: admin, tokens: [{hash: %q}], grants: [{prefix: "", verbs: [admin]}]}
  - name: victim
    tokens: [{hash: %q}]
    oidc: [{issuer: corp, value: victim}]
    grants: [{prefix: victim/, verbs: [acquire]}]
  - {name: hostile, tokens: [{hash: %q}], grants: [{prefix: hostile/, verbs: [acquire, read]}]}
`
)

// A flood prepares one connection to a node, and returns a function that writes the connection's next burst. Something
// must read and discard the responses.
type flood func(t *testing.T, c *floodCluster, s *cluster.Server) (writeBurst func() (bytes int, _ error))

// TestFloods checks that P10 covers CPU time. One caller keeps many connections to each node busy, for longer than a
// TTL. Another tenant must keep its locks, acquire further ones, and connect anew, and no leader may change.
func TestFloods(t *testing.T) {
	for _, mode := range []string{"plaintext", "tls"} {
		for _, tc := range []struct {
			name  string
			flood flood
		}{
			{"stranger_http", floodHTTP("/livez", "")},
			{"stranger_churn", floodWithChurn},
			{"stranger_reflection", floodReflection},
			{"stranger_grpc", floodUnaryCalls},
			{"stranger_forged_jwt", floodForgedJWT},
			{"stranger_metrics", floodMetrics},
			{"stranger_gossip", floodGossip},
			{"tenant_http", floodHTTP("/v1/LockService/Describe?name=hostile/1", floodHostile)},
			{"tenant_stream", floodStream},
			{"tenant_invalid_calls", floodSocket(`"method":"Acquire","body":{"unknown":1}`)},
			{"tenant_pings", floodPings},
			{"tenant_false_renewals", floodSocket(`"method":"Extend","body":{"name":"hostile/1","token":1}`)},
		} {
			t.Run(mode+"/"+tc.name, func(t *testing.T) { testFlood(t, mode == "tls", tc.flood) })
		}
	}
}

func testFlood(t *testing.T, secure bool, f flood) {
	const clients, locksEach = 6, 100
	machine.Watch(t)
	c := startFloodCluster(t, secure)
	var victims []*mortise.Client
	var grants []*mortise.Grant
	for i := range clients {
		victims = append(victims, c.openVictim(t))
		for k := range locksEach {
			grants = append(grants, e2e.Lock(t, victims[i], fmt.Sprint("victim/", i, "/", k), time.Minute))
		}
	}
	electionsBefore := c.elections(t)

	stop := c.start(t, f)
	var slowestOld, slowestNew time.Duration
	for i, end := 0, time.Now().Add(*floodTime); time.Now().Before(end); i++ {
		slowestOld = max(slowestOld, timePair(t, func() *mortise.Client { return victims[i%clients] }))
		slowestNew = max(slowestNew, timePair(t, func() *mortise.Client { return c.openVictim(t) }))
		time.Sleep(victimPause)
	}
	sent := stop()

	lost := slices.DeleteFunc(grants, func(g *mortise.Grant) bool { return g.Err() == nil })
	elections := c.elections(t) - electionsBefore
	e2e.Figure(t, "the flood sent %d MiB; %d of %d locks were lost, with %d elections; "+
		"the slowest acquire took %v, and %v with a new connection", sent>>20, len(lost), clients*locksEach, elections,
		slowestOld.Round(time.Millisecond), slowestNew.Round(time.Millisecond))
	if len(lost) > 0 {
		e2e.ReportLoss(t, "the victim lost "+lost[0].Name(), lost[0].Err())
	}
	if elections > 0 {
		t.Errorf("the flood caused %d elections", elections)
	}
}

// timePair returns the time that getting a client and acquiring a free lock take, and releases the lock.
func timePair(t *testing.T, client func() *mortise.Client) time.Duration {
	start := time.Now()
	ctx, cancel := context.WithTimeout(t.Context(), victimTTL)
	defer cancel()
	g, err := client().TryLock(ctx, fmt.Sprint("victim/short/", rand.Uint64()))
	took := time.Since(start)
	if err == nil {
		err = g.Release(ctx)
	}
	if err != nil {
		t.Errorf("the victim's pair failed: %v", err)
	}
	return took
}

// floodCluster has three nodes with default settings and floodPolicy.
type floodCluster struct {
	fixture.TenantCluster
	tls *tls.Config // nil for plaintext
	// issuer is the URL of the policy's OIDC issuer, and forgedJWT a token that falsely claims to be from there.
	issuer, forgedJWT string
	issuerKey         *ecdsa.PrivateKey
	// mostlyClosed is set by a flood that exceeds a limit on connections or on their memory. The nodes then close most
	// connections, but the remaining connections suffice to keep the queues full.
	mostlyClosed bool
}

func startFloodCluster(t *testing.T, secure bool) *floodCluster {
	c := &floodCluster{issuerKey: newSigningKey(t)}
	c.issuer = startIssuer(t, c.issuerKey)
	if secure {
		c.Cluster = cluster.NewSecure(t)
		c.tls = e2e.Must(c.ClientFiles("").Load())(t)
		c.tls.ServerName = "localhost"
	} else {
		c.Cluster = cluster.New(t)
	}
	specs := cluster.NodeSpecs(3)
	for i := range specs {
		specs[i].ExtraConfig = "metrics_listen: " + cluster.FreeAddr(t) + "\n"
	}
	c.Launch(c.AddNodes(specs...)...)
	c.Init()
	c.WaitReady(c.Servers...)
	document := fmt.Sprintf(floodPolicy, c.issuer,
		policy.HashToken(floodAdmin), policy.HashToken(floodVictim), policy.HashToken(floodHostile))
	env := append(c.ClientEnv(""), "MORTISE_AUTH_TOKEN="+floodAdmin)
	out, errs, status := cluster.CLI(t, env, "policy", "apply", "--yes", c.Write(t, "policy.yaml", document))
	if status != 0 {
		t.Fatalf("applying the policy: %s%s", out, errs)
	}
	for _, s := range c.Servers {
		s.Proc.WaitLog(t, "access_control=true", 10*time.Second)
	}
	return c
}

// newSigningKey returns a key for ES512, whose signatures take the longest to verify.
func newSigningKey(t *testing.T) *ecdsa.PrivateKey {
	return e2e.Must(ecdsa.GenerateKey(elliptic.P521(), cryptorand.Reader))(t)
}

// startIssuer starts an OIDC issuer that publishes the key and an older key, as during a rotation. It returns the URL.
func startIssuer(t *testing.T, key *ecdsa.PrivateKey) string {
	provider := &oidctest.Server{PublicKeys: []oidctest.PublicKey{
		{PublicKey: newSigningKey(t).Public(), KeyID: "old", Algorithm: oidc.ES512},
		{PublicKey: key.Public(), KeyID: "new", Algorithm: oidc.ES512},
	}}
	server := httptest.NewUnstartedServer(provider)
	url := "http://" + server.Listener.Addr().String()
	provider.SetIssuer(url)
	server.Start()
	t.Cleanup(server.Close)
	return url
}

// openVictim opens a client with a static token. During a flood of forged JWTs, the client has a JWT that no node has
// verified yet, and so competes with the flood.
func (c *floodCluster) openVictim(t *testing.T) *mortise.Client {
	token := floodVictim
	if c.forgedJWT != "" {
		token = oidctest.SignIDToken(c.issuerKey, "new", oidc.ES512, fmt.Sprintf(
			`{"iss":%q,"aud":"mortise","sub":"victim","exp":%d}`, c.issuer, time.Now().Add(time.Hour).Unix()))
	}
	return e2e.OpenWith(t, mortise.Config{
		Endpoints: c.Endpoints(), TLSFiles: c.ClientFiles(""), Credentials: mortise.BearerToken(token),
	})
}

func (c *floodCluster) elections(t *testing.T) (total int) {
	time.Sleep(1100 * time.Millisecond) // nodes refresh their metrics once per second
	for _, s := range c.Servers {
		total += int(c.Metric(t, s.MetricsListen, "mortise_node_unplanned_elections_total"))
	}
	return total
}

// start opens all connections, because floods of handshakes are outside the threat model, and then starts the flood.
// stop returns the number of bytes sent. It leaves the connections open.
func (c *floodCluster) start(t *testing.T, f flood) (stop func() (sent int64)) {
	var writers []func() (int, error)
	for _, s := range c.Servers {
		for range *floodConnections {
			writers = append(writers, f(t, c, s))
		}
	}
	pause := time.Duration(len(writers)) * burstBytes * time.Second / floodRate
	var stopped atomic.Bool
	var sent, closed atomic.Int64
	for _, writeBurst := range writers {
		go func() {
			for time.Sleep(rand.N(pause)); !stopped.Load(); time.Sleep(pause) {
				n, err := writeBurst()
				sent.Add(int64(n))
				if err != nil {
					closed.Add(1)
					return
				}
			}
		}()
	}
	return func() int64 {
		stopped.Store(true)
		if n := int(closed.Load()); n == len(writers) || n > len(writers)/10 && !c.mostlyClosed {
			t.Errorf("the nodes closed %d of %d connections, so the flood tested too little", n, len(writers))
		}
		return sent.Load()
	}
}

// dial connects without a client certificate.
func (c *floodCluster) dial(t *testing.T, address string, protocols ...string) fixture.RawConn {
	return e2e.Must(c.tryDial(t, address, protocols...))(t)
}

// tryDial is like dial, but returns the error of a failed TLS handshake.
func (c *floodCluster) tryDial(t *testing.T, address string, protocols ...string) (fixture.RawConn, error) {
	conn := e2e.Must(net.Dial("tcp", address))(t)
	t.Cleanup(func() { conn.Close() })
	if c.tls == nil {
		return fixture.RawConn{Conn: conn}, nil
	}
	config := c.tls.Clone()
	config.NextProtos = protocols
	secured := tls.Client(conn, config)
	return fixture.RawConn{Conn: secured}, secured.HandshakeContext(t.Context())
}

// floodHTTP pipelines GET requests. The token may be empty.
func floodHTTP(path, token string) flood {
	request := "GET " + path + " HTTP/1.1\r\nHost: localhost\r\n"
	if token != "" {
		request += "Authorization: Bearer " + token + "\r\n"
	}
	request += "\r\n"
	burst := bytes.Repeat([]byte(request), burstBytes/len(request))
	return func(t *testing.T, c *floodCluster, s *cluster.Server) func() (int, error) {
		conn := c.dial(t, s.HTTP)
		exchange(t, conn, request, http.StatusOK)
		go conn.Discard()
		return func() (int, error) { return conn.Write(burst) }
	}
}

// floodWithChurn adds a new connection to each burst, about 1,000 per second and node. It starts no TLS handshake.
func floodWithChurn(t *testing.T, c *floodCluster, s *cluster.Server) func() (int, error) {
	writeBurst := floodHTTP("/livez", "")(t, c, s)
	return func() (int, error) {
		if conn, err := net.DialTimeout("tcp", s.GRPC, time.Second); err == nil {
			_ = conn.(*net.TCPConn).SetLinger(0) // so that the test does not run out of ports
			conn.Close()
		}
		return writeBurst()
	}
}

// floodMetrics pipelines HEAD requests for the metrics. A node gathers and compresses the metrics for each request, but
// writes few bytes for which it could charge the connection.
func floodMetrics(t *testing.T, c *floodCluster, s *cluster.Server) func() (int, error) {
	const request = "HEAD /metrics HTTP/1.1\r\nHost: localhost\r\nAccept-Encoding: gzip\r\n\r\n"
	c.mostlyClosed = true // the listener for metrics admits only a few dozen connections
	// A listener that is full of recent connections without a request closes the newest connection.
	var conn fixture.RawConn
	cluster.Eventually(t, victimTTL, "a connection to the listener for metrics", func() (err error) {
		conn, err = c.tryDial(t, s.MetricsListen)
		return err
	})
	burst := bytes.Repeat([]byte(request), burstBytes/len(request))
	go conn.Discard()
	return func() (int, error) { return conn.Write(burst) }
}

// floodGossip sends datagrams that a node tries to decrypt. UDP has no connections, so they get no turns at the gate.
func floodGossip(t *testing.T, _ *floodCluster, s *cluster.Server) func() (int, error) {
	conn, datagram := e2e.Must(net.Dial("udp", s.Gossip.Listen))(t), make([]byte, 256)
	t.Cleanup(func() { conn.Close() })
	return func() (sent int, err error) {
		for ; sent < burstBytes && err == nil; sent += len(datagram) {
			_, err = conn.Write(datagram)
		}
		return sent, err
	}
}

// exchange sends one HTTP request, and checks the status of its response.
func exchange(t *testing.T, conn net.Conn, request string, want int) {
	fmt.Fprint(conn, request)
	r := e2e.Must(http.ReadResponse(bufio.NewReader(conn), nil))(t)
	defer r.Body.Close()
	if r.StatusCode != want {
		t.Fatalf("got %s in response to %q", r.Status, request)
	}
}

func (c *floodCluster) dialSocket(t *testing.T, s *cluster.Server) net.Conn {
	conn := c.dial(t, s.HTTP)
	exchange(t, conn, "GET /v1/socket HTTP/1.1\r\nHost: localhost\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n"+
		"Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\n"+
		"Authorization: Bearer "+floodHostile+"\r\n\r\n", http.StatusSwitchingProtocols)
	go conn.Discard()
	return conn
}

// floodPings sends the smallest frames to which a socket responds.
func floodPings(t *testing.T, c *floodCluster, s *cluster.Server) func() (int, error) {
	ping := []byte{wsPing, 0x80, 0, 0, 0, 0}
	conn, burst := c.dialSocket(t, s), bytes.Repeat(ping, burstBytes/len(ping))
	return func() (int, error) { return conn.Write(burst) }
}

// floodSocket sends calls with the given members.
func floodSocket(members string) flood {
	return func(t *testing.T, c *floodCluster, s *cluster.Server) func() (int, error) {
		conn, id := c.dialSocket(t, s), 0
		return func() (int, error) {
			var burst []byte
			for len(burst) < burstBytes {
				id++
				burst = append(burst, wsFrame(wsText, fmt.Appendf(nil, `[{"id":%d,%s}]`, id, members))...)
			}
			return conn.Write(burst)
		}
	}
}

// dialGRPC starts an HTTP/2 connection with flow-control windows that the responses never fill.
func (c *floodCluster) dialGRPC(t *testing.T, s *cluster.Server) fixture.RawConn {
	const initialWindowSize = 4 // the ID of the setting
	conn, window := c.dial(t, s.GRPC, "h2"), []byte{0x70, 0, 0, 0}
	e2e.Must(conn.Write(slices.Concat([]byte("PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"),
		fixture.H2Frame(fixture.H2Settings, 0, 0, []byte{0, initialWindowSize}, window),
		fixture.H2Frame(fixture.H2WindowUpdate, 0, 0, window))))(t)
	return conn
}

// floodUnaryCalls sends gRPC calls without a credential.
func floodUnaryCalls(t *testing.T, c *floodCluster, s *cluster.Server) func() (int, error) {
	return c.repeatCall(t, s, fixture.CallHeaders(lockv1.LockService_Describe_FullMethodName))
}

// floodForgedJWT sends gRPC calls with a forged JWT. The token names no key, so a node tries each key of the issuer.
// HTTP has no such flood, because a node closes an HTTP connection after an invalid credential.
func floodForgedJWT(t *testing.T, c *floodCluster, s *cluster.Server) func() (int, error) {
	if c.forgedJWT == "" {
		c.forgedJWT = oidctest.SignIDToken(newSigningKey(t), "", oidc.ES512, fmt.Sprintf(`{"iss":%q}`, c.issuer))
	}
	c.mostlyClosed = true
	return c.repeatCall(t, s, slices.Concat(fixture.CallHeaders(lockv1.LockService_Describe_FullMethodName),
		fixture.HpackField("authorization", "Bearer "+c.forgedJWT)))
}

// repeatCall returns a function that writes a burst of gRPC calls, which have the given headers and no message.
func (c *floodCluster) repeatCall(t *testing.T, s *cluster.Server, headers []byte) func() (int, error) {
	conn, stream := c.dialGRPC(t, s), -1
	go conn.Discard()
	return func() (int, error) {
		var burst []byte
		for len(burst) < burstBytes {
			stream += 2
			burst = append(burst,
				fixture.H2Frame(fixture.H2Headers, fixture.H2EndHeaders|fixture.H2EndStream, stream, headers)...)
		}
		return conn.Write(burst)
	}
}

// floodStream sends the smallest calls that a gRPC stream can carry, which have no request.
func floodStream(t *testing.T, c *floodCluster, s *cluster.Server) func() (int, error) {
	return c.repeatOnStream(t, s, &lockv1.StreamRequest{Calls: slices.Repeat([]*lockv1.Call{{}}, 100)},
		fixture.CallHeaders(lockv1.LockService_Stream_FullMethodName),
		fixture.HpackField("authorization", "Bearer "+floodHostile))
}

// floodReflection sends small requests that need no credential, and have large responses.
func floodReflection(t *testing.T, c *floodCluster, s *cluster.Server) func() (int, error) {
	return c.repeatOnStream(t, s, &reflectionpb.ServerReflectionRequest{
		MessageRequest: &reflectionpb.ServerReflectionRequest_FileContainingSymbol{
			FileContainingSymbol: lockv1.LockService_ServiceDesc.ServiceName,
		},
	}, fixture.CallHeaders(reflectionpb.ServerReflection_ServerReflectionInfo_FullMethodName))
}

// repeatOnStream opens a gRPC stream with the given headers, and returns a function that writes a burst of one message.
func (c *floodCluster) repeatOnStream(
	t *testing.T, s *cluster.Server, message proto.Message, headers ...[]byte,
) func() (int, error) {
	conn := c.dialGRPC(t, s)
	e2e.Must(conn.Write(fixture.H2Frame(fixture.H2Headers, fixture.H2EndHeaders, 1, headers...)))(t)
	body := e2e.Must(proto.Marshal(message))(t)
	messages := bytes.Repeat(append(fixture.MessageHeader(len(body)), body...), burstBytes/len(body))
	burst := fixture.H2Frame(fixture.H2Data, 0, 1, messages)

	// The node would reset a stream that exceeds its flow-control window of 64 KiB. The flood uses only half of that,
	// because the node would otherwise close many connections for their buffers, and have less work.
	var window atomic.Int64
	window.Store(32 << 10)
	go followWindow(conn, &window)
	return func() (int, error) {
		if window.Load() < int64(len(messages)) {
			return conn.Write(nil) // which reports a closed connection
		}
		window.Add(-int64(len(messages)))
		return conn.Write(burst)
	}
}

// followWindow reads HTTP/2 frames, and adds the updates of the first stream's window. It closes the connection if the
// node ends that stream.
func followWindow(conn net.Conn, window *atomic.Int64) {
	defer conn.Close()
	frames, header := bufio.NewReader(conn), make([]byte, 9)
	for {
		if _, err := io.ReadFull(frames, header); err != nil {
			return
		}
		length, kind, stream := binary.BigEndian.Uint32(header)>>8, header[3], binary.BigEndian.Uint32(header[5:])
		if kind == fixture.H2Reset {
			return
		}
		increment, err := frames.Peek(min(int(length), 4))
		if err == nil && kind == fixture.H2WindowUpdate && stream == 1 {
			window.Add(int64(binary.BigEndian.Uint32(increment)))
		}
		_, _ = frames.Discard(int(length)) // the next read reports an error
	}
}
