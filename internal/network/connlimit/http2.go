package connlimit

import (
	"context"
	"encoding/binary"
	"errors"
	"io"
	"net"

	"google.golang.org/protobuf/proto"
)

// These are from RFC 9113, sections 3.4, 4.1 and 6.
const (
	prefaceBytes     = 24
	frameHeaderBytes = 9

	frameData, frameHeaders, frameReset, frameContinuation = 0, 1, 3, 9
	flagEndStream, flagPadded                              = 1, 8
)

const (
	// messageHeaderBytes precede each gRPC message.
	messageHeaderBytes = 5
	// callBytes, goroutineBytes and bufferBytes estimate gRPC's state of a call, the stack of its handler, and the
	// bookkeeping of a queued frame.
	callBytes, goroutineBytes, bufferBytes = 1 << 10, 8 << 10, 64
	// echoWeight applies to headers that gRPC may quote, percent-encoded, in an error.
	echoWeight = 4
)

var errStreamID = errors.New("HEADERS frame on a stream that is not new")

// http2Conn is a gRPC connection, above TLS. It follows the frame headers in both directions to learn how long gRPC
// keeps each call: from its HEADERS frame until its last frame has been written. gRPC's own hooks end with the handler,
// although gRPC queues without limit the responses that a client does not read.
type http2Conn struct {
	net.Conn
	base   *conn
	reader io.Reader

	// These are guarded by base.mu.
	in, out frameScanner
	calls   map[uint32]*call
	latest  *call
	writing bool
	// reset is the charge of calls that the client has reset during the current write. gRPC frees those calls only
	// after the write.
	reset int64
}

// call is the accounting of one HTTP/2 stream. Its fields are guarded by the mutex of the connection.
type call struct {
	base  *conn
	id    uint32
	ended bool
	abort context.CancelFunc // set before the handler starts
	// cost is the call's whole charge, of which the other amounts are parts.
	cost, goroutine, encodedHeaders, decoded int64
	// unread is the length of the request messages that the handler has not consumed, and unreadCost their charge.
	unread, unreadCost int64
	// unsent has the lengths of the queued responses, and sent is the number of bytes of the first response that have
	// been written.
	unsent []int64
	sent   int64
}

func (c *call) add(bytes int64) {
	if !c.ended {
		c.cost += bytes
		c.base.add(bytes)
	}
}

func (c *call) connection() *conn { return c.base }

func (*call) reserve(proto.Message) {} // encoding is fast, and reports the length to queued

func (c *call) admitted() {
	c.base.mu.Lock()
	defer c.base.mu.Unlock()
	c.add(-c.goroutine)
	c.goroutine = 0
}

func (c *call) consumed(bytes int) {
	c.base.mu.Lock()
	defer c.base.mu.Unlock()
	c.add(-c.decoded)
	c.decoded = 0
	if n := min(int64(bytes), c.unread); n > 0 {
		cost := c.unreadCost * n / c.unread
		c.unread, c.unreadCost = c.unread-n, c.unreadCost-cost
		c.add(-cost)
	}
}

// decoding charges for a decoded request, and reports whether the connection is still open.
func (c *call) decoding(bytes int) bool {
	c.base.mu.Lock()
	defer c.base.mu.Unlock()
	c.decoded += int64(bytes)
	c.add(int64(bytes))
	return !c.base.released.Load()
}

// queued charges for an encoded response. The response counts as work at once, because gRPC writes it later or, after a
// reset, never. A stream could otherwise have many responses encoded in one turn.
func (c *call) queued(bytes int) {
	c.base.mu.Lock()
	defer c.base.mu.Unlock()
	n := int64(messageHeaderBytes + bytes)
	c.unsent = append(c.unsent, n)
	c.base.credit.Add(-n)
	c.add(n + bufferBytes)
}

// written refunds the charge for each response that has been written completely. gRPC frees no part of a response
// before then.
func (c *call) written(bytes int64) {
	c.base.credit.Add(bytes) // both queued and conn.Write have counted these bytes as work
	n := 0
	for c.sent += bytes; n < len(c.unsent) && c.sent >= c.unsent[n]; n++ {
		c.sent -= c.unsent[n]
		c.add(-c.unsent[n] - bufferBytes)
	}
	if n == 1 && len(c.unsent) == 1 { // the usual case, in which the next response needs no allocation
		c.unsent = c.unsent[:0]
	} else {
		c.unsent = c.unsent[n:]
	}
}

func (h *http2Conn) Read(b []byte) (int, error) {
	h.base.awaitTurn(0) // for the calls that earlier frames have started
	n, err := h.reader.Read(b)
	h.base.mu.Lock()
	defer h.base.mu.Unlock()
	for rest := b[:n]; len(rest) > 0; {
		if f, ok := h.in.next(&rest); ok && !h.received(f) {
			return 0, errStreamID
		}
	}
	if h.base.released.Load() {
		return 0, net.ErrClosed
	}
	return n, err
}

// received charges for a frame from the client, and reports whether it is valid.
func (h *http2Conn) received(f frame) bool {
	if f.kind == frameHeaders {
		// gRPC rejects such frames too, but keeps reading, and queues a GOAWAY frame for each.
		if f.stream%2 == 0 || h.latest != nil && f.stream <= h.latest.id {
			return false
		}
		h.latest = &call{base: h.base, id: f.stream, goroutine: goroutineBytes}
		h.calls[f.stream] = h.latest
		h.base.credit.Add(-requestWork)
		h.latest.add(callBytes + goroutineBytes)
	}
	switch c := h.calls[f.stream]; {
	case c == nil:
	case f.kind == frameHeaders || f.kind == frameContinuation:
		c.encodedHeaders += echoWeight * f.length
		c.add(echoWeight * f.length)
	case f.kind == frameData && f.length > f.padding:
		c.unread += f.length - f.padding
		c.unreadCost += f.length + bufferBytes
		c.add(f.length + bufferBytes)
	case f.kind == frameReset && h.writing:
		h.reset += h.end(c)
	case f.kind == frameReset:
		h.base.add(-h.end(c))
	}
	return true
}

// end forgets a call and returns its charge.
func (h *http2Conn) end(c *call) int64 {
	c.ended = true
	delete(h.calls, c.id)
	return c.cost
}

func (h *http2Conn) Write(b []byte) (int, error) {
	h.base.mu.Lock()
	h.writing = true
	h.base.mu.Unlock()
	n, err := h.Conn.Write(b)
	h.base.mu.Lock()
	defer h.base.mu.Unlock()
	freed := h.reset
	h.writing, h.reset = false, 0
	for rest := b[:n]; len(rest) > 0; {
		f, ok := h.out.next(&rest)
		switch c := h.calls[f.stream]; {
		case !ok || c == nil:
		case f.kind == frameData:
			c.written(f.length)
		case f.kind == frameReset || f.kind == frameHeaders && f.flags&flagEndStream != 0:
			freed += h.end(c)
		}
	}
	h.base.add(-freed)
	return n, err
}

// frame is the header of an HTTP/2 frame.
type frame struct {
	kind, flags byte
	stream      uint32
	// length is the length of the payload. For a DATA frame it includes padding.
	length, padding int64
}

// frameScanner finds the frame headers in a byte stream that arrives in arbitrary pieces.
type frameScanner struct {
	header [frameHeaderBytes + 1]byte // and the pad length
	filled int
	skip   int64
}

// next consumes a prefix of *b, which must not be empty, and returns a frame if the prefix completes the frame's
// header.
func (s *frameScanner) next(b *[]byte) (f frame, ok bool) {
	if s.skip > 0 {
		n := min(s.skip, int64(len(*b)))
		s.skip, *b = s.skip-n, (*b)[n:]
		return f, false
	}
	n := copy(s.header[s.filled:max(frameHeaderBytes, s.filled+1)], *b)
	s.filled, *b = s.filled+n, (*b)[n:]
	if s.filled < frameHeaderBytes {
		return f, false
	}
	f = frame{
		length: int64(binary.BigEndian.Uint32(s.header[:]) >> 8), kind: s.header[3], flags: s.header[4],
		stream: binary.BigEndian.Uint32(s.header[5:]) &^ (1 << 31),
	}
	if f.kind == frameData && f.flags&flagPadded != 0 && f.length > 0 {
		if s.filled == frameHeaderBytes {
			return f, false
		}
		f.padding = 1 + int64(s.header[frameHeaderBytes])
	}
	s.skip, s.filled = f.length-int64(s.filled-frameHeaderBytes), 0
	return f, true
}
