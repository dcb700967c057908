package httpjson

import (
	"context"
	"errors"
	"io"
	"maps"
	"net"
	"os"
	"runtime"
	"slices"
	"sync"
	"time"

	"github.com/coder/websocket"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/mortise-lock/mortise/gateway/api"
	"github.com/mortise-lock/mortise/gateway/core"
	"github.com/mortise-lock/mortise/internal/network/connlimit"
)

const (
	// idleTimeout closes a socket without calls. Only calls that reach the service count, because no others check the
	// credential.
	idleTimeout = 2 * time.Minute
	// writeTimeout is how long the write of one message may take.
	writeTimeout = 20 * time.Second
	// closeTimeout bounds the wait for the client's close frame, which an idle client may never send. Without a wait,
	// unread requests would make the kernel reset the connection and drop the last replies.
	closeTimeout = 250 * time.Millisecond
	// callsPerTurn is the number of calls after which a reader yields, so that one client cannot fill the run queue.
	callsPerTurn = 128
	// minReadBytes fits a typical message with one call.
	minReadBytes = 512
	// minShrunkCalls is the size up to which the table of calls keeps its memory.
	minShrunkCalls = 256
)

// closure is a reason for which the gateway closes a socket.
type closure struct {
	label string // in metrics
	code  websocket.StatusCode
	text  string
}

var (
	closeIdle       = &closure{"idle", websocket.StatusNormalClosure, "the socket was idle"}
	closeShutdown   = &closure{"shutdown", websocket.StatusGoingAway, "this gateway is shutting down"}
	closeSlowReader = &closure{"slow_reader", websocket.StatusPolicyViolation, "the client does not read its replies"}
	closeCredential = &closure{"credential", websocket.StatusPolicyViolation,
		"the credential is no longer valid; connect again with a new one"}
	closeTooLarge  = &closure{"protocol", websocket.StatusMessageTooBig, "a message must be at most 2 MiB"}
	closeMalformed = &closure{"protocol", websocket.StatusInvalidFramePayloadData,
		"a message must be text with a JSON array of objects, each with a new id from 1 to 2^53-1"}
	closeDisconnected = &closure{"disconnected", websocket.StatusGoingAway, "the connection has failed"}
)

// socket serves the calls of one WebSocket. One goroutine reads and decodes, and each call has another. A goroutine
// that adds a reply to the backlog also writes it, unless one is writing already.
//
// The reader never waits for a call or for the write of a reply, so it reaches a renewal whatever the other calls do.
// Memory is bounded instead by charging every message, call and reply to the account.
type socket struct {
	handler *Handler
	conn    *websocket.Conn
	tcp     net.Conn // below TLS, so that closing it never blocks
	account connlimit.Multiplexed
	caller  api.Caller
	// sinceYield counts the reader's calls.
	sinceYield int
	// closed is closed after the connection.
	closed chan struct{}

	mu        sync.Mutex
	calls     map[uint64]context.CancelFunc
	peakCalls int
	backlog   backlog
	// writing is set while a goroutine runs flush, and stays set once that closes the connection.
	writing bool
	idle    *time.Timer
	// draining rejects new calls, and ends the socket after the last one.
	draining bool
	// ended, once set, drops new calls and replies. The connection closes when the backlog has been written.
	ended *closure
}

// serve returns when the connection is closed. All calls have been cancelled by then.
func (s *socket) serve() *closure {
	s.mu.Lock()
	s.idle = time.AfterFunc(idleTimeout, s.endIfIdle)
	s.mu.Unlock()
	defer s.idle.Stop()
	s.conn.SetReadLimit(-1) // read has the limit
	var why *closure
	for why == nil {
		var message []byte
		if message, why = s.read(); why == nil {
			why = s.dispatch(message)
		}
		s.account.Hold(-cap(message))
	}
	s.end(why)
	<-s.closed
	return s.ended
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

// dispatch handles the elements of a message, renewals first. It parses them twice, because a list of them could take
// ten times the memory of the message.
func (s *socket) dispatch(message []byte) *closure {
	list, err := parseJSON(message)
	if err != nil || !list.isArray() {
		return closeMalformed
	}
	for _, renewals := range []bool{true, false} {
		for _, element := range list.elements() {
			e := parseEnvelope(element)
			if e.id == 0 {
				return closeMalformed
			}
			if (e.priority() == connlimit.Renewal) != renewals {
				continue
			}
			if why := s.handle(e); why != nil {
				return why
			}
		}
	}
	return nil
}

// handle starts, rejects or aborts a call.
func (s *socket) handle(e envelope) *closure {
	s.sinceYield++
	if s.sinceYield == callsPerTurn {
		s.sinceYield = 0
		runtime.Gosched()
	}
	s.mu.Lock()
	abort, ended := s.calls[e.id], s.ended
	s.mu.Unlock()
	switch {
	case ended != nil:
		return ended
	case e.abort:
		if abort != nil {
			abort()
		}
	case abort != nil:
		return closeMalformed
	default:
		if err := s.start(e); err != nil && s.finish(e.id, encodeReply(e.id, nil, err), e.priority()) {
			go s.flush()
		}
	}
	return nil
}

// start starts the goroutine of a call, or returns the error with which to reject it.
func (s *socket) start(e envelope) error {
	target, err := e.endpoint()
	if err != nil {
		return err
	}
	id, priority, caller := e.id, e.priority(), s.caller // the call must not retain the message
	caller.FailFast = e.failFast
	charge, exceeded := s.account.Start(len(e.body), priority)
	if charge == nil {
		s.handler.sockets.rejections.Inc()
		return core.LimitReached(exceeded.Name, int(exceeded.Value)).Err()
	}
	ctx, abort := context.WithCancel(charge.Context(context.Background()))
	req, fs := target.newRequest()
	if err = fs.decode(e.body); err == nil {
		err = s.register(id, abort)
	}
	if err != nil {
		abort()
		charge.End()
		return err
	}
	go func() {
		defer abort()
		body, err := s.handler.invoke(ctx, caller, target, req)
		if status.Code(err) == codes.Unauthenticated { // only the credential causes this code
			s.end(closeCredential)
		}
		reply := encodeReply(id, body, err)
		charge.End()
		if s.finish(id, reply, priority) {
			s.flush()
		}
	}()
	return nil
}

func (s *socket) register(id uint64, abort context.CancelFunc) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.draining || s.ended != nil {
		return errShuttingDown
	}
	s.calls[id] = abort
	s.peakCalls = max(s.peakCalls, len(s.calls))
	return nil
}

// finish queues the reply to a call, and reports whether the caller must run flush.
func (s *socket) finish(id uint64, reply []byte, p connlimit.Priority) (mustFlush bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.ended != nil {
		return false
	}
	if s.calls[id] != nil {
		delete(s.calls, id)
		if len(s.calls) == 0 {
			s.idle.Reset(idleTimeout)
		}
		if s.peakCalls > minShrunkCalls && len(s.calls) < s.peakCalls/16 { // a map never shrinks
			s.calls, s.peakCalls = maps.Collect(maps.All(s.calls)), len(s.calls)
		}
	}
	mustFlush, s.writing = !s.writing, true
	if !s.account.Hold(s.backlog.push(reply, p)) {
		s.endLocked(closeDisconnected)
	} else if s.draining && len(s.calls) == 0 {
		s.endLocked(closeShutdown)
	}
	return mustFlush
}

// flush writes the backlog, and then closes the connection if the socket has ended. The caller has set s.writing.
func (s *socket) flush() {
	s.mu.Lock()
	if len(s.calls) > 0 && len(s.backlog.renewals) == 0 {
		// Calls tend to finish together. Those that are runnable can add their replies to the same message.
		s.mu.Unlock()
		runtime.Gosched()
		s.mu.Lock()
	}
	for !s.backlog.empty() {
		message := s.backlog.pop()
		s.mu.Unlock()
		s.write(message)
		s.mu.Lock()
	}
	why := s.ended
	s.writing = why != nil
	s.mu.Unlock()
	if why != nil {
		cutoff := time.AfterFunc(closeTimeout, s.disconnect)
		_ = s.conn.Close(why.code, why.text) // closes the connection even if it fails
		cutoff.Stop()
		close(s.closed)
	}
}

func (s *socket) write(message []byte) {
	defer s.account.Hold(-cap(message))
	// The deadline is cheaper than a context. It must not remain, because the reader writes pongs.
	_ = s.tcp.SetWriteDeadline(time.Now().Add(writeTimeout))
	err := s.conn.Write(context.Background(), websocket.MessageText, message)
	_ = s.tcp.SetWriteDeadline(time.Time{})
	if errors.Is(err, os.ErrDeadlineExceeded) {
		s.end(closeSlowReader)
	}
	if err != nil {
		s.disconnect()
	}
}

// disconnect makes all reads and writes fail, and thereby ends the socket.
func (s *socket) disconnect() { _ = s.tcp.Close() }

// end cancels all calls, and closes the connection after the replies that are already queued. The first reason counts.
func (s *socket) end(why *closure) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.endLocked(why)
}

func (s *socket) endLocked(why *closure) {
	if s.ended != nil {
		return
	}
	s.ended = why
	for _, abort := range s.calls {
		abort()
	}
	s.calls = nil
	if !s.writing {
		s.writing = true
		go s.flush()
	}
}

func (s *socket) endIfIdle() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.calls) == 0 {
		s.endLocked(closeIdle)
	}
}

// drain ends the socket once its calls have finished.
func (s *socket) drain() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.draining = true
	if len(s.calls) == 0 {
		s.endLocked(closeShutdown)
	}
}
