package httpjson

import (
	"context"
	"errors"
	"io"
	"net"
	"slices"
	"time"

	"github.com/coder/websocket"
	"google.golang.org/grpc/codes"

	"github.com/mortise-lock/mortise/gateway/api"
	"github.com/mortise-lock/mortise/internal/network/connlimit"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/reason"
)

const (
	// closeTimeout bounds the wait for the client's close frame, which an idle client may never send. Without a wait,
	// unread requests would make the kernel reset the connection and drop the last replies.
	closeTimeout = 250 * time.Millisecond
	// callsPerFrame bounds the decoded calls that the reader keeps. It is below core.MaxFrameCalls.
	callsPerFrame = 256
	// minReadBytes fits a typical message with one call, and replyBytes a typical reply.
	minReadBytes, replyBytes = 512, 192
)

// closure is a reason for which the gateway closes a socket.
type closure struct {
	label string // in metrics
	code  websocket.StatusCode
	text  string
}

func (c *closure) Error() string { return c.text }

var (
	closeIdle       = &closure{"idle", websocket.StatusNormalClosure, "the socket was idle"}
	closeShutdown   = &closure{"shutdown", websocket.StatusGoingAway, "this gateway is shutting down"}
	closeSlowReader = &closure{"slow_reader", websocket.StatusPolicyViolation, "the client does not read its replies"}
	closeCredential = &closure{"credential", websocket.StatusPolicyViolation,
		"the credential is no longer valid; connect again with a new one"}
	closeLimit     = &closure{"limit", websocket.StatusTryAgainLater, "this gateway has reached its limit of streams"}
	closeTooLarge  = &closure{"protocol", websocket.StatusMessageTooBig, "a message must be at most 2 MiB"}
	closeMalformed = &closure{"protocol", websocket.StatusInvalidFramePayloadData,
		"a message must be text with a JSON array"}
	closeInvalidID = &closure{"protocol", websocket.StatusInvalidFramePayloadData,
		"each element of a message must be an object with an id from 1 to 2^53-1"}
	closeReusedID = &closure{"protocol", websocket.StatusInvalidFramePayloadData,
		"an id must not be that of a call in progress"}
	closeDisconnected = &closure{"disconnected", websocket.StatusGoingAway, "the connection has failed"}
)

// closureOf translates the end of a stream.
func closureOf(err error) *closure {
	if c, ok := errors.AsType[*closure](err); ok {
		return c
	}
	f := lockv1.FailureOf(err)
	switch reason.Of(f) {
	case reason.StreamIdleTimeout:
		return closeIdle
	case reason.ShuttingDown:
		return closeShutdown
	case reason.LimitReached:
		return closeLimit
	case reason.Protocol:
		return closeReusedID
	}
	switch codes.Code(f.GetCode()) {
	case codes.ResourceExhausted:
		return closeSlowReader
	case codes.Unauthenticated, codes.Unavailable: // the credential is invalid, or has another identity now
		return closeCredential
	}
	return closeDisconnected
}

// socket carries an api.Stream on a WebSocket. One goroutine reads and decodes, and another encodes and writes. Each
// charges its current message to the connection's account.
type socket struct {
	stream  api.Stream
	conn    *websocket.Conn
	tcp     net.Conn // below TLS, so that closing it never blocks
	account connlimit.Multiplexed
	// closed is closed after the connection.
	closed chan struct{}
}

// serve returns when the connection is closed.
func (s *socket) serve() *closure {
	s.conn.SetReadLimit(-1) // read has the limit
	go func() { s.stream.Close(s.receive()) }()
	why := closureOf(s.stream.Serve(s.write))
	cutoff := time.AfterFunc(closeTimeout, s.disconnect)
	_ = s.conn.Close(why.code, why.text) // closes the connection even if it fails
	cutoff.Stop()
	close(s.closed)
	return why
}

// receive passes the client's calls to the stream, until a message is invalid or the connection fails.
func (s *socket) receive() (why *closure) {
	for why == nil {
		var message []byte
		if message, why = s.read(); why == nil {
			why = s.dispatch(message)
		}
		s.account.Hold(-cap(message))
	}
	return why
}

// read returns the next message, whose capacity it has charged.
func (s *socket) read() (message []byte, _ *closure) {
	kind, r, err := s.conn.Reader(context.Background())
	if err != nil {
		return nil, closeDisconnected
	} else if kind != websocket.MessageText {
		return nil, closeMalformed
	}
	for {
		if size := cap(message); len(message) == size {
			message = slices.Grow(message, min(max(size, minReadBytes), maxMessage+1-size))
			s.account.Hold(cap(message) - size)
		}
		n, err := r.Read(message[len(message):cap(message)])
		switch message = message[:len(message)+n]; {
		case len(message) > maxMessage:
			return message, closeTooLarge
		case err == io.EOF: // a broken connection has a wrapped one
			return message, nil
		case err != nil:
			return message, closeDisconnected
		}
	}
}

// dispatch decodes the calls of a message in small frames, because a list of all of them could take many times the
// memory of the message. It parses a long message twice, so that its renewals follow the first frame.
func (s *socket) dispatch(message []byte) *closure {
	list, err := parseJSON(message)
	if err != nil || !list.isArray() {
		return closeMalformed
	}
	var calls []api.Call
	add := func(e *envelope) {
		calls = append(calls, e.decode())
		if len(calls) == callsPerFrame {
			s.stream.Receive(calls)
			calls = calls[:0]
		}
	}
	var last int // the index of the last element
	for i, element := range list.elements() {
		e := parseEnvelope(element)
		if e.id == 0 {
			authorization := authorizationOf(element)
			if authorization == "" {
				return closeInvalidID
			}
			s.stream.Present(authorization)
			continue
		}
		last = i
		if i < callsPerFrame || e.isRenewal() {
			add(&e)
		}
	}
	if last >= callsPerFrame {
		for i, element := range list.elements() {
			if e := parseEnvelope(element); i >= callsPerFrame && e.id != 0 && !e.isRenewal() {
				add(&e)
			}
		}
	}
	if len(calls) > 0 {
		s.stream.Receive(calls)
	}
	return nil
}

// write sends a frame as one message.
func (s *socket) write(f api.Frame) error {
	message := appendFrame(make([]byte, 0, replyBytes*(len(f.Replies)+len(f.Renew))), f)
	defer s.account.Hold(-cap(message))
	if !s.account.Hold(cap(message)) || s.conn.Write(context.Background(), websocket.MessageText, message) != nil {
		return closeDisconnected
	}
	return nil
}

// disconnect makes all reads and writes fail, and thereby ends the socket.
func (s *socket) disconnect() { _ = s.tcp.Close() }
