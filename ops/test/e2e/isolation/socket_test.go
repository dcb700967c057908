//go:build system

package isolation

import (
	"bufio"
	"bytes"
	"encoding/binary"
	"fmt"
	"net/http"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/ops/internal/socketclient"
	"github.com/mortise-lock/mortise/ops/test/e2e"
	"github.com/mortise-lock/mortise/ops/test/e2e/fixture"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/reason"
)

// socketCases attack what a gateway keeps for the messages, calls and replies of sockets.
var socketCases = []isolationCase{
	{name: "socket_bytes", config: smallBuffers, maxGrowthMiB: growthFor(2 * bufferMiB),
		attack: (*isolationCluster).fillSocketBuffers},
	{name: "socket_calls", config: "limits: {buffer_mib: 16, calls: 500}", maxGrowthMiB: growthFor(2 * bufferMiB),
		attack: (*isolationCluster).floodSockets},
	{name: "full_socket_volume", long: true, config: "memory_limit_mib: 128", maxGrowthMiB: 88,
		attack: (*isolationCluster).sendGibibyte},
}

func (c *isolationCluster) dialSocket(t *testing.T, client string) *socketclient.Conn {
	conn := e2e.Must(socketclient.Dial(t.Context(), c.HTTP, e2e.Must(c.ClientFiles(client).Load())(t), nil))(t)
	t.Cleanup(conn.Close)
	return conn
}

// dialRawSocket completes the handshake of a socket as the identity hostile.
func (c *isolationCluster) dialRawSocket(t *testing.T) fixture.RawConn {
	conn := c.dialTLS(t, "hostile", c.HTTP)
	fmt.Fprint(conn, "GET /v1/socket HTTP/1.1\r\nHost: localhost\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n"+
		"Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\n\r\n")
	r, err := http.ReadResponse(bufio.NewReader(conn), nil)
	if err != nil || r.StatusCode != http.StatusSwitchingProtocols {
		t.Fatalf("the handshake failed: %v, %v", r, err)
	}
	r.Body.Close()
	return conn
}

// These are the first bytes of frames (RFC 6455, section 5.2).
const wsUnfinishedText, wsText, wsPing = 0x01, 0x81, 0x89

// wsFrame encodes a frame with a 64-bit length and a mask of zeros.
func wsFrame(first byte, payload []byte) []byte {
	header := binary.BigEndian.AppendUint64([]byte{first, 0xff}, uint64(len(payload)))
	return append(append(header, 0, 0, 0, 0), payload...)
}

// wsCalls returns a message in which n calls have the same further members.
func wsCalls(n int, members string) []byte {
	var b []byte
	for i := range n {
		b = fmt.Appendf(b, `,{"id":%d%s}`, 1+i, members)
	}
	b[0] = '['
	return wsFrame(wsText, append(b, ']'))
}

// fillSocketBuffers leaves responses, rejections and pongs unread, and messages unfinished.
func (c *isolationCluster) fillSocketBuffers(t *testing.T) {
	c.fillLock(t, 100)
	c.dialRawSocket(t).Send(wsCalls(5000, `,"method":"Describe","body":{"name":"hostile/large"}`))
	c.awaitDenials(t, "gateway_unread_replies")
	for range 4 {
		c.dialRawSocket(t).Send(wsCalls(150_000, ""))
	}
	c.dialRawSocket(t).Send(bytes.Repeat(wsFrame(wsPing, make([]byte, 125)), 4000))
	unfinished := wsFrame(wsUnfinishedText, make([]byte, 2<<20))
	for range 64 {
		c.dialRawSocket(t).Send(unfinished)
	}
	c.wantEvictions(t, "http", "bytes")
}

// floodSockets starts far more calls than the gateway has room for. The excess must cost the caller neither its socket
// nor its renewals.
func (c *isolationCluster) floodSockets(t *testing.T) {
	const waits = 10_000
	session, conn := e2e.OpenUnarySession(t, c.hostile), c.dialSocket(t, "hostile")
	grant := e2e.Must(c.hostile.Acquire(t.Context(), &lockv1.AcquireRequest{SessionId: session, Name: "hostile/1"}))(t)
	wait := e2e.Object{"session_id": e2e.OpenUnarySession(t, c.hostile), "name": "hostile/1", "wait_ms": 30_000}
	results := make(chan error, waits)
	for range waits {
		go func() {
			_, err := e2e.SocketCall(t, conn, "Acquire", wait)
			results <- err
		}()
	}
	for i := range waits - 500 {
		err := <-results
		if why := reason.FromError(err); why != reason.LimitReached && why != reason.Overloaded {
			t.Fatalf("an excess call: got %v, want a rejection", err)
		}
		if i%500 == 0 {
			e2e.Must(e2e.SocketCall(t, conn, "KeepAlive",
				e2e.Object{"session_id": session, "tags": e2e.Object{grant.Tag: 0}}))(t)
		}
	}
	// Renewals overtake other calls, but must not escape the limits.
	var flood sync.WaitGroup
	for range 16 {
		raw := c.dialRawSocket(t)
		go raw.Discard()
		flood.Go(func() { raw.Send(wsCalls(4000, `,"method":"KeepAlive","body":{}`)) })
	}
	flood.Wait()
}

// sendGibibyte checks that a socket is charged only for what it has in progress.
func (c *isolationCluster) sendGibibyte(t *testing.T) {
	const callBytes = 512 << 10
	conn, start := c.dialSocket(t, "hostile"), time.Now()
	body := e2e.Object{"session_id": strings.Repeat("s", callBytes)}
	for range 1 << 30 / callBytes {
		if _, err := e2e.SocketCall(t, conn, "KeepAlive", body); reason.FromError(err) != reason.SessionInvalid {
			t.Fatalf("got %v, want %s", err, reason.SessionInvalid)
		}
	}
	e2e.Figure(t, "one socket carried 1 GiB in %v", time.Since(start).Round(time.Second))
}
