// Package socketclient is a client of a gateway's socket (docs/reference/client-protocol.md), for the load generator
// and for tests. It has no retries and no flow control.
package socketclient

import (
	"context"
	"crypto/tls"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"runtime"
	"slices"
	"sync"

	"github.com/coder/websocket"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"google.golang.org/grpc/codes"
)

const batchBytes, maxReplyBytes = 64 << 10, 64 << 20

const unknownID = "a reply has the ID %d, which no call in flight has"

// Conn is a socket for calls with any JSON body. It ignores interim replies and requests to renew. It is safe for
// concurrent use.
type Conn struct {
	// ClusterID is from the response to the handshake.
	ClusterID string

	conn *websocket.Conn
	ctx  context.Context // ends with the connection
	end  context.CancelCauseFunc

	mu      sync.Mutex
	lastID  uint64
	pending map[uint64]chan<- reply
	unsent  [][]byte
	writing bool
}

// Request is a call of the HTTP API.
type Request struct {
	Method string
	// Body is encoded with encoding/json.
	Body     any
	FailFast bool
}

// reply is an element of a gateway's message. It has either Renew or the other fields.
type reply struct {
	Renew  string          `json:"renew"`
	ID     uint64          `json:"id"`
	Status int             `json:"status"`
	More   bool            `json:"more"`
	Body   json.RawMessage `json:"body"`
}

// Dial connects to the HTTP listener at address (host:port). A nil config means plaintext, and ctx bounds only the
// handshake. A gateway's refusal is a gRPC status error.
func Dial(ctx context.Context, address string, config *tls.Config, header http.Header) (*Conn, error) {
	conn, clusterID, err := dial(ctx, address, config, header)
	if err != nil {
		return nil, err
	}
	c := &Conn{ClusterID: clusterID, conn: conn, pending: map[uint64]chan<- reply{}}
	c.ctx, c.end = context.WithCancelCause(context.Background())
	go func() { c.fail(c.receive()) }()
	return c, nil
}

func dial(
	ctx context.Context, address string, config *tls.Config, header http.Header,
) (_ *websocket.Conn, clusterID string, _ error) {
	scheme := "ws://"
	if config != nil {
		scheme = "wss://"
	}
	transport := &http.Transport{TLSClientConfig: config}
	defer transport.CloseIdleConnections()
	//nolint:bodyclose // Dial closes it
	conn, resp, err := websocket.Dial(ctx, scheme+address+"/v1/socket",
		&websocket.DialOptions{HTTPClient: &http.Client{Transport: transport}, HTTPHeader: header})
	if err != nil && resp != nil {
		body, _ := io.ReadAll(resp.Body) // it is in memory
		return nil, "", rejection(resp.StatusCode, body)
	} else if err != nil {
		return nil, "", err
	}
	conn.SetReadLimit(maxReplyBytes)
	return conn, resp.Header.Get(lockv1.ClusterIDHeader), nil
}

// read returns the elements of the next message.
func read(conn *websocket.Conn) (replies []reply, _ error) {
	_, message, err := conn.Read(context.Background())
	if err == nil {
		err = json.Unmarshal(message, &replies)
	}
	return replies, err
}

// Err returns why the connection has ended, or nil.
func (c *Conn) Err() error { return context.Cause(c.ctx) }

// Close fails all calls in flight.
func (c *Conn) Close() { c.fail(net.ErrClosed) }

func (c *Conn) fail(err error) {
	c.end(err)
	_ = c.conn.CloseNow()
}

// Call makes a call and decodes its JSON response. It returns a gateway's rejection as a gRPC status error, and a
// failure of the network as it is. When ctx ends, the call is aborted.
func (c *Conn) Call(ctx context.Context, request Request, response any) error {
	body, err := json.Marshal(request.Body)
	if err != nil {
		return err
	}
	if request.FailFast {
		body = append(body, `,"fail_fast":true`...)
	}
	replied := make(chan reply, 1)
	c.mu.Lock()
	c.lastID++
	id := c.lastID
	c.pending[id] = replied
	c.mu.Unlock()
	c.send(fmt.Appendf(nil, `{"id":%d,"method":%q,"body":%s}`, id, request.Method, body), request.Method == "KeepAlive")
	var r reply
	select {
	case r = <-replied:
	case <-ctx.Done():
		c.send(fmt.Appendf(nil, `{"id":%d,"abort":true}`, id), false)
		return ctx.Err()
	case <-c.ctx.Done():
		if len(replied) == 0 {
			return c.Err()
		}
		r = <-replied
	}
	if r.Status != http.StatusOK {
		return rejection(r.Status, r.Body)
	}
	return json.Unmarshal(r.Body, response)
}

func (c *Conn) send(element []byte, first bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if first {
		c.unsent = slices.Insert(c.unsent, 0, element)
	} else {
		c.unsent = append(c.unsent, element)
	}
	if !c.writing {
		c.writing = true
		go c.write()
	}
}

func (c *Conn) write() {
	runtime.Gosched() // lets runnable callers join the message, like a turn of an SDK's event loop
	for message := c.nextMessage(); message != nil; message = c.nextMessage() {
		if err := c.conn.Write(context.Background(), websocket.MessageText, message); err != nil {
			c.fail(err)
		}
	}
}

// nextMessage returns nil if the writer must exit.
func (c *Conn) nextMessage() (message []byte) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(c.unsent) == 0 {
		c.unsent, c.writing = nil, false
		return nil
	}
	for ; len(c.unsent) > 0 && len(message) < batchBytes; c.unsent = c.unsent[1:] {
		message = append(append(message, ','), c.unsent[0]...)
	}
	message[0] = '['
	return append(message, ']')
}

func (c *Conn) receive() error {
	for {
		replies, err := read(c.conn)
		if err != nil {
			return err
		}
		for _, r := range replies {
			if r.Renew != "" || r.More {
				continue
			}
			c.mu.Lock()
			replied := c.pending[r.ID]
			delete(c.pending, r.ID)
			c.mu.Unlock()
			if replied == nil {
				return fmt.Errorf(unknownID, r.ID)
			}
			replied <- r
		}
	}
}

// rejection decodes the body of a failed call.
func rejection(httpStatus int, body []byte) error {
	var decoded struct {
		Error struct {
			lockv1.ErrorDetail
			Code    codes.Code
			Message string
		}
	}
	e := &decoded.Error
	if json.Unmarshal(body, &decoded) != nil || e.Code == codes.OK {
		return fmt.Errorf("the response with status %d is not from a gateway", httpStatus)
	}
	return (&lockv1.Failure{Code: int32(e.Code), Message: e.Message, Detail: &e.ErrorDetail}).Err()
}
