//go:build system

package isolation

import (
	"bufio"
	"bytes"
	"crypto/tls"
	"encoding/binary"
	"fmt"
	"net"
	"net/http"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	healthpb "google.golang.org/grpc/health/grpc_health_v1"

	"github.com/mortise-lock/mortise/ops/test/cluster"
	"github.com/mortise-lock/mortise/ops/test/e2e"
	"github.com/mortise-lock/mortise/ops/test/e2e/fixture"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
)

const bufferMiB, smallBuffers = 16, "limits: {buffer_mib: 16}"

// listenerCases attack the resources that a request uses before and after the gateway's service handles it.
var listenerCases = []isolationCase{
	{name: "unidentified_connections", descriptors: 1024, maxGrowthMiB: growthFor(8),
		attack: (*isolationCluster).openAnonymously},
	{name: "connections", descriptors: 1024, maxGrowthMiB: growthFor(24), attack: (*isolationCluster).openAsTenant},
	{name: "unidentified_bytes", config: smallBuffers, maxGrowthMiB: growthFor(3 * bufferMiB / 4),
		attack: (*isolationCluster).sendAnonymously},
	{name: "request_bytes", config: smallBuffers, maxGrowthMiB: growthFor(2 * bufferMiB),
		attack: (*isolationCluster).sendAsTenant},
	{name: "response_bytes", config: smallBuffers, maxGrowthMiB: growthFor(2 * bufferMiB),
		attack: (*isolationCluster).readNothing},
	{name: "log_lines", quiet: true, maxGrowthMiB: growthFor(0), attack: (*isolationCluster).provokeLogLines},

	{name: "decoded_requests", config: smallBuffers, maxGrowthMiB: growthFor(2 * bufferMiB),
		attack: (*isolationCluster).sendNestedMessages},
	{name: "memory", config: "memory_limit_mib: 128", maxGrowthMiB: 88, attack: (*isolationCluster).leakLocks},
	{name: "cached_results", config: "memory_limit_mib: 128", maxGrowthMiB: 88,
		attack: (*isolationCluster).leakCachedResults},
	{name: "connection_memory", long: true, config: "memory_limit_mib: 512", maxGrowthMiB: 400,
		attack: (*isolationCluster).openUntilRefused},

	// Without a memory limit the collector lets up to 256 MiB of garbage accumulate, and the decoded headers become
	// garbage at once. The second case shows that the node does not need that memory.
	{name: "full_header_bomb", long: true, maxGrowthMiB: 288, attack: (*isolationCluster).sendHeaderBomb},
	{name: "full_header_bomb_limited", long: true, config: "memory_limit_mib: 128", maxGrowthMiB: 88,
		attack: (*isolationCluster).sendHeaderBomb},
	{name: "full_unread_describes", long: true, maxGrowthMiB: 384, attack: func(c *isolationCluster, t *testing.T) {
		c.fillLock(t, 1000)
		c.describeOverHTTP(t, 300, time.Second/3)
		c.wantEvictions(t, "http", "bytes")
	}},
	{name: "full_missing_bodies", long: true, descriptors: 1024, maxGrowthMiB: 64,
		attack: (*isolationCluster).postWithoutBodies},
}

// wantEvictions checks that the node has counted and logged the exhaustion of a resource.
func (c *isolationCluster) wantEvictions(t *testing.T, listener, resource string) {
	t.Helper()
	series := fmt.Sprintf("\nmortise_listener_evictions_total{listener=%q,resource=%q} ", listener, resource)
	cluster.Eventually(t, time.Minute, "an increase of"+series, func() error {
		_, body, err := c.Get(c.HTTP, "/metrics")
		if _, value, ok := strings.Cut(body, series); err == nil && (!ok || value[0] == '0') {
			err = fmt.Errorf("got %.1q", value)
		}
		return err
	})
	c.AwaitLog(t, "listener="+listener, "resource="+resource)
}

// dialTLS connects as the named client, or without a certificate.
func (c *isolationCluster) dialTLS(t *testing.T, client, address string, protocols ...string) fixture.RawConn {
	config := e2e.Must(c.ClientFiles(client).Load())(t)
	config.ServerName, config.NextProtos = "localhost", protocols
	return fixture.RawConn{Conn: tls.Client(fixture.DialTCP(t, address), config)}
}

// dialHTTP2 connects to the gRPC listener, and gives its streams a flow-control window of zero.
func (c *isolationCluster) dialHTTP2(t *testing.T, client string) fixture.RawConn {
	conn := c.dialTLS(t, client, c.GRPC, "h2")
	conn.Send([]byte("PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"),
		fixture.H2Frame(fixture.H2Settings, 0, 0, []byte{0, 4, 0, 0, 0, 0}))
	return conn
}

// openAnonymously opens more connections than the node has descriptors, on all listeners.
func (c *isolationCluster) openAnonymously(t *testing.T) {
	for listener, address := range map[string]string{
		"grpc": c.GRPC, "metrics": c.node.MetricsListen, "internal": c.node.Listen, "gossip": c.node.Gossip.Listen,
	} {
		for range 600 {
			fixture.DialTCP(t, address)
		}
		c.wantEvictions(t, listener, "unidentified_connections")
	}
	c.postWithoutBodies(t)
	sent := time.Now()
	code, _, err := c.Get(c.node.MetricsListen, "/livez")
	if took := time.Since(sent); code != http.StatusOK || *e2e.Long && took > 2*time.Second {
		t.Errorf("liveness probe: status %d after %v, error %v", code, took, err)
	}
}

func (c *isolationCluster) postWithoutBodies(t *testing.T) {
	post := func() fixture.RawConn {
		conn := c.dialTLS(t, "", c.HTTP)
		conn.Request("POST /v1/LockService/Acquire", "Content-Length: 100\r\n")
		return conn
	}
	for range 250 {
		post()
	}
	// Each attempt has the deadline of send, so a gateway that waits for the body fails all of them.
	cluster.Eventually(t, 10*time.Second, "the response to a request without a credential or a body", func() error {
		r, err := http.ReadResponse(bufio.NewReader(post()), nil)
		if err != nil {
			return err
		}
		defer r.Body.Close()
		if r.StatusCode != http.StatusUnauthorized {
			t.Errorf("a request without a credential or a body: got %s, want status 401", r.Status)
		}
		return nil
	})
	c.wantEvictions(t, "http", "unidentified_connections")
}

// openAsTenant opens idle connections, long polls and requests without a body.
func (c *isolationCluster) openAsTenant(t *testing.T) {
	session := e2e.OpenUnarySession(t, c.hostile)
	e2e.Must(c.hostile.Acquire(t.Context(), &lockv1.AcquireRequest{SessionId: session, Name: "hostile/1"}))(t)
	wait := fmt.Appendf(nil, `{"session_id":%q,"name":"hostile/1","wait_ms":30000}`, e2e.OpenUnarySession(t, c.hostile))
	for i := range 400 {
		switch conn := c.dialTLS(t, "hostile", c.HTTP); i % 3 {
		case 0:
			conn.Request("GET /v1/LockService/Describe?name=hostile/1")
		case 1:
			conn.Request("POST /v1/LockService/Acquire", fmt.Sprintf("Content-Length: %d\r\n", len(wait)))
			conn.Send(wait)
		case 2:
			conn.Request("POST /v1/LockService/Acquire", "Content-Length: 100\r\n")
		}
		c.dialHTTP2(t, "hostile").Send(
			fixture.H2Frame(fixture.H2Headers, fixture.H2EndHeaders, 1,
				fixture.CallHeaders(lockv1.LockService_Stream_FullMethodName)))
	}
	c.wantEvictions(t, "http", "connections")
	c.wantEvictions(t, "grpc", "connections")
	c.WantFull(t, c.node, "grpc_connections", "hostile")
}

// repeatHeaders starts up to n calls on one anonymous connection. Their headers decode to 400 times their length, and
// their HEADERS frames have the given flags besides END_HEADERS. It returns the number that it sent, at least one.
func (c *isolationCluster) repeatHeaders(t *testing.T, method string, flags byte, n int) (sent int) {
	const newestEntry = 0x80 | 62
	conn, headers := c.dialHTTP2(t, ""), fixture.CallHeaders(method)
	conn.ReadSlowly(t)
	first := fixture.HpackField("x-bin", strings.Repeat("A", 3800))
	for ; sent < n && conn.Send(fixture.H2Frame(fixture.H2Headers, fixture.H2EndHeaders|flags, 2*sent+1,
		headers, first, bytes.Repeat([]byte{newestEntry}, 15))); sent++ {
		first = []byte{newestEntry}
	}
	return max(sent, 1)
}

// sendHeaderBomb also checks the memory that a garbage collection cannot free.
func (c *isolationCluster) sendHeaderBomb(t *testing.T) {
	used := func() float64 {
		_, body, _ := c.Get(c.node.MetricsListen, "/metrics")
		_, value, _ := strings.Cut(body, "\nmortise_memory_used_bytes ")
		var bytes float64
		e2e.Must(fmt.Sscan(value, &bytes))(t)
		return bytes / (1 << 20)
	}
	before, most := used(), 0.0
	for sent := 0; sent < 90_000; most = max(most, used()) {
		sent += c.repeatHeaders(t, lockv1.LockService_Describe_FullMethodName, fixture.H2EndStream, 90_000-sent)
	}
	e2e.Figure(t, "live memory %.0f MiB, at most %.0f MiB", before, most)
	if most-before > 96 {
		t.Error("the live memory grew by more than 96 MiB")
	}
}

// sendNestedMessages sends requests that are many times larger once decoded.
func (c *isolationCluster) sendNestedMessages(t *testing.T) {
	holds := slices.Repeat([]*lockv1.HoldRef{{Name: "abcd"}}, 1<<20/8-1)
	body := fmt.Appendf(nil, `{"holds":[%s{}]}`, strings.Repeat("{},", 1<<20/3-10))
	var wg sync.WaitGroup
	for range 12 {
		overHTTP, overGRPC := c.dialTLS(t, "hostile", c.HTTP), c.Locks("hostile")
		wg.Go(func() {
			overHTTP.Request("POST /v1/LockService/KeepAlive", fmt.Sprintf("Content-Length: %d\r\n", len(body)))
			overHTTP.Send(body)
		})
		wg.Go(func() { _, _ = overGRPC.KeepAlive(t.Context(), &lockv1.KeepAliveRequest{Holds: holds}) })
	}
	wg.Wait()
	c.wantEvictions(t, "grpc", "bytes")
}

// openUntilRefused opens more connections than fit in the node's memory, as a tenant and as a stranger.
func (c *isolationCluster) openUntilRefused(t *testing.T) {
	for i := range 4000 {
		client := []string{"hostile", ""}[i%2]
		c.dialTLS(t, client, c.HTTP).Request("GET /v1/LockService/Describe?name=hostile/1")
		// Unlike a RawConn, it answers pings, and so stays open.
		_, _ = c.Locks(client).Describe(t.Context(), &lockv1.DescribeRequest{Name: "hostile/1"})
	}
	c.wantEvictions(t, "http", "connections")
	c.wantEvictions(t, "grpc", "connections")
}

func (c *isolationCluster) sendAnonymously(t *testing.T) {
	// These calls wait for their requests, and exceed the budget only if their decoded headers are charged.
	c.repeatHeaders(t, healthpb.Health_Check_FullMethodName, 0, 200)
	c.wantEvictions(t, "grpc", "unidentified_bytes")
	// These calls end at once, so a node that rejects them as fast as it reads them need not close the connection.
	c.repeatHeaders(t, lockv1.LockService_Describe_FullMethodName, fixture.H2EndStream, 20_000)

	health := c.dialHTTP2(t, "")
	go health.Discard()
	for i := 0; health.Call(2*i+1, healthpb.Health_Check_FullMethodName, &healthpb.HealthCheckRequest{}); i++ {
		if i == 100_000 {
			t.Fatal("the node keeps any number of unread health checks")
		}
	}

	// Reset calls and control frames, while the node cannot write.
	for _, frames := range []func(stream int) []byte{
		func(stream int) []byte {
			headers := fixture.CallHeaders("/a/" + strings.Repeat("%", 4000))
			return append(fixture.H2Frame(fixture.H2Headers, fixture.H2EndHeaders|fixture.H2EndStream, stream, headers),
				fixture.H2Frame(fixture.H2Reset, 0, stream, make([]byte, 4))...)
		},
		func(int) []byte {
			return append(fixture.H2Frame(fixture.H2Ping, 0, 0, make([]byte, 8)),
				bytes.Repeat(fixture.H2Frame(fixture.H2WindowUpdate, 0, 0, []byte{0, 0, 0, 1}), 300)...)
		},
	} {
		conn := c.dialHTTP2(t, "")
		for i := 0; i < 5000 && conn.Send(frames(2*i+1)); {
			i++
		}
	}

	var headers []byte
	for i := range http.DefaultMaxHeaderValueCount - 1 { // net/http rejects more headers at once
		headers = fmt.Appendf(headers, "%x: %0115d\r\n", i, 0)
	}
	const encryptedMessage, stateBytes = 10, 16 << 20 // memberlist reads the whole message before it decrypts
	state := binary.BigEndian.AppendUint32([]byte{encryptedMessage}, stateBytes)
	for i := range 100 {
		c.dialTLS(t, "", c.HTTP).Send([]byte("GET / HTTP/1.1\r\n"), headers)
		if i%10 == 0 {
			fixture.DialTCP(t, c.node.Gossip.Listen).Send(state, make([]byte, stateBytes-1))
		}
	}
	c.wantEvictions(t, "http", "unidentified_bytes")
	c.wantEvictions(t, "gossip", "unidentified_bytes")
}

// sendAsTenant sends most of many large requests.
func (c *isolationCluster) sendAsTenant(t *testing.T) {
	const length = 1 << 20
	for _, method := range []string{
		lockv1.LockService_KeepAlive_FullMethodName, lockv1.LockService_Stream_FullMethodName,
	} {
		conn := c.dialHTTP2(t, "hostile")
		go conn.Discard()
		for stream := 1; stream < 300 && conn.Send(
			fixture.H2Frame(fixture.H2Headers, fixture.H2EndHeaders, stream, fixture.CallHeaders(method)),
			fixture.H2Frame(fixture.H2Data, 0, stream, fixture.MessageHeader(length)),
			bytes.Repeat(fixture.H2Frame(fixture.H2Data, 0, stream, make([]byte, fixture.H2MaxPayload)),
				length/fixture.H2MaxPayload-1),
		); {
			stream += 2
		}
	}
	c.wantEvictions(t, "grpc", "bytes")
	for range 100 {
		conn := c.dialTLS(t, "hostile", c.HTTP)
		conn.Request("POST /v1/LockService/KeepAlive", fmt.Sprintf("Content-Length: %d\r\n", length))
		conn.Send(make([]byte, length-1))
	}
	c.wantEvictions(t, "http", "bytes")
}

// fillLock gives the lock hostile/large shared holds with values that take six times their length in JSON.
func (c *isolationCluster) fillLock(t *testing.T, holds int) {
	for range holds {
		e2e.Must(c.hostile.Acquire(t.Context(), &lockv1.AcquireRequest{
			SessionId: e2e.OpenUnarySession(t, c.hostile), Name: "hostile/large", Mode: lockv1.Mode_MODE_SHARED,
			Options: &lockv1.HoldOptions{Value: strings.Repeat("<", 1<<10)},
		}))(t)
	}
}

func (c *isolationCluster) describeOverHTTP(t *testing.T, n int, interval time.Duration) {
	for range n {
		c.dialTLS(t, "hostile", c.HTTP).Request("GET /v1/LockService/Describe?name=hostile/large")
		time.Sleep(interval)
	}
}

func (c *isolationCluster) readNothing(t *testing.T) {
	c.fillLock(t, 100)
	c.describeOverHTTP(t, 150, 10*time.Millisecond)
	c.wantEvictions(t, "http", "bytes")
	conn := c.dialHTTP2(t, "hostile")
	go conn.Discard()
	describe := &lockv1.DescribeRequest{Name: "hostile/large"}
	for i := 0; i < 1000 && conn.Call(2*i+1, lockv1.LockService_Describe_FullMethodName, describe); i++ {
		time.Sleep(3 * time.Millisecond)
	}
	c.wantEvictions(t, "grpc", "bytes")
}

// provokeLogLines causes a warning of gRPC, an error of memberlist and an audit record, a thousand times each.
func (c *isolationCluster) provokeLogLines(t *testing.T) {
	size := func() int64 { return e2e.Must(os.Stat(c.node.Proc.Log))(t).Size() }
	before, started := size(), time.Now()
	conn, datagrams := c.dialHTTP2(t, ""), e2e.Must(net.Dial("udp", c.node.Gossip.Listen))(t)
	defer datagrams.Close()
	go conn.Discard()
	anonymous := c.Locks("")
	for i := range 1000 {
		conn.Send(fixture.H2Frame(fixture.H2Headers, fixture.H2EndHeaders|fixture.H2EndStream, 2*i+1,
			fixture.CallHeaders("/a/b"), fixture.HpackField("x-bin", strings.Repeat("?", 8<<10))))
		_, _ = datagrams.Write(make([]byte, 100))
		_, _ = anonymous.Describe(t.Context(), &lockv1.DescribeRequest{Name: "victim/1"})
	}
	for _, source := range []string{"from=grpc", "audit=true action=Describe"} {
		c.AwaitLog(t, source)
	}
	if grown, limit := size()-before, 32<<10+int64(time.Since(started).Seconds())<<11; grown > limit {
		t.Errorf("the log grew by %d bytes, want at most %d", grown, limit)
	}
}
