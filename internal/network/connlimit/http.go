package connlimit

import (
	"bytes"
	"context"
	"crypto/tls"
	"io"
	"net"
	"net/http"

	"google.golang.org/protobuf/proto"
)

const (
	// headerFieldBytes is the memory of a parsed header, besides its name and value.
	headerFieldBytes = 64
	// encodingWeight is the memory of a response while it is encoded, as a multiple of its length as a protocol buffer.
	encodingWeight = 4
	// If a handler leaves lingerBodyBytes of a body unread, or a shorter rest never arrives, net/http keeps the request
	// for half a second before it closes the connection, even if the connection is evicted meanwhile. The delay lets
	// the client read the response before a reset. Requests whose headers exceed lingerHeaderBytes get no such delay.
	lingerBodyBytes, lingerHeaderBytes = 256 << 10, 8 << 10
)

// ConfigureHTTP makes an HTTP/1 server, whose listener must come from a Limiter, account for its requests. It wraps the
// handler and sets the connection hooks.
func ConfigureHTTP(s *http.Server) {
	s.Protocols = new(http.Protocols)
	s.Protocols.SetHTTP1(true) // a connection then has one request at a time
	s.ConnContext = func(ctx context.Context, accepted net.Conn) context.Context {
		c := unwrap(accepted)
		limitUnsent(c.Conn)
		// net/http does not notice that a connection is closed while a request's body is unread.
		ctx, cancel := context.WithCancel(ctx)
		c.limiter.update(c, func() { c.cancel = cancel })
		return context.WithValue(ctx, requestKey{}, httpRequest{c})
	}
	s.ConnState = func(c net.Conn, state http.ConnState) {
		if state == http.StateIdle {
			unwrap(c).reset(0, headerWeight)
		}
	}
	next := s.Handler
	s.Handler = http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		c := r.Context().Value(requestKey{}).(httpRequest)
		c.stage.Store(established)
		size := headerBytes(r.Header) + headerBytes(r.Trailer) +
			bodyWeight*int64(len(r.Method)+len(r.RequestURI)+len(r.Host))
		c.reset(size, bodyWeight)
		c.awaitTurn(requestWork)
		c.abortIfClosed()
		if size > lingerHeaderBytes && r.ContentLength != 0 {
			serveWithoutLinger(next, responseWriter{w, c}, r)
		} else {
			next.ServeHTTP(responseWriter{w, c}, r)
		}
		if r.Close {
			c.awaitTurn(0) // no read will pay for the response
		}
		c.abortIfClosed()
	})
}

// serveWithoutLinger closes the connection right after the response if the body is not read to its end.
func serveWithoutLinger(h http.Handler, w http.ResponseWriter, r *http.Request) {
	body, copied := &trackedBody{ReadCloser: r.Body}, *r // net/http inspects the type of the original's body
	copied.Body = body
	h.ServeHTTP(w, &copied)
	if !body.ended && r.ContentLength > 0 && r.ContentLength < lingerBodyBytes && r.Header.Get("Expect") == "" {
		_, _ = io.Copy(io.Discard, body) // as net/http would; an error leaves the body unended
	}
	if !body.ended {
		_ = http.NewResponseController(w).Flush() // fails only if the client has gone
		panic(http.ErrAbortHandler)
	}
}

// trackedBody records whether a body has been read to its end.
type trackedBody struct {
	io.ReadCloser
	ended bool
}

func (b *trackedBody) Read(p []byte) (int, error) {
	n, err := b.ReadCloser.Read(p)
	b.ended = err == io.EOF
	return n, err
}

func unwrap(c net.Conn) *conn {
	if t, ok := c.(*tls.Conn); ok {
		c = t.NetConn()
	}
	return c.(*conn)
}

func headerBytes(headers map[string][]string) (n int64) {
	for name, values := range headers {
		if len(values) == 0 { // a trailer that is only announced
			n += int64(headerFieldBytes + len(name))
		}
		for _, v := range values {
			n += int64(headerFieldBytes + len(name) + len(v))
		}
	}
	return n
}

// httpRequest is the current request of a connection. Its charges last until the connection is idle.
type httpRequest struct{ *conn }

func (r httpRequest) connection() *conn { return r.conn }

// abortIfClosed makes net/http drop the request, and any pipelined requests, if the connection is closed.
func (r httpRequest) abortIfClosed() {
	if r.released.Load() {
		panic(http.ErrAbortHandler)
	}
}

func (httpRequest) admitted() {} // the request runs in the connection's goroutine

func (r httpRequest) reserve(response proto.Message) { r.hold(encodingWeight * proto.Size(response)) }

// responseWriter charges for a buffer while the handler waits to write it.
type responseWriter struct {
	http.ResponseWriter
	request httpRequest
}

func (w responseWriter) Write(b []byte) (int, error) {
	w.request.hold(cap(b))
	defer w.request.hold(-cap(b))
	return w.ResponseWriter.Write(b)
}

// Unwrap serves http.ResponseController.
func (w responseWriter) Unwrap() http.ResponseWriter { return w.ResponseWriter }

// Buffered runs a handler for one request at a time, and writes the body only after the handler has returned. Buffered
// suits a handler that needs much memory and CPU time but never blocks, such as the Prometheus handler. If a client
// does not read the response, only the body stays in memory, and the body is charged to the connection.
func Buffered(h http.Handler) http.Handler {
	turn := make(chan struct{}, 1)
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		select {
		case turn <- struct{}{}:
		case <-r.Context().Done():
			return
		}
		b := &bufferedWriter{ResponseWriter: w}
		func() {
			defer func() { <-turn }()
			h.ServeHTTP(b, r)
		}()
		_, _ = w.Write(b.body.Bytes()) // fails only if the client has gone
	})
}

type bufferedWriter struct {
	http.ResponseWriter
	body bytes.Buffer
}

func (w *bufferedWriter) Write(b []byte) (int, error) { return w.body.Write(b) }
