package connlimit

import (
	"bufio"
	"context"
	"crypto/tls"
	"net"

	"github.com/mortise-lock/mortise/internal/network/rpc"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/tap"
	"google.golang.org/protobuf/proto"
)

// readBufferBytes fits a typical request. Every plaintext connection keeps this buffer, and longer reads bypass it.
const readBufferBytes = 1 << 10

// ClientOptions make a server from rpc.NewGatewayServer, whose listener must come from a Limiter, account for its
// calls. A nil config means plaintext. Earlier interceptors must not inspect responses.
func ClientOptions(config *tls.Config) []grpc.ServerOption {
	return []grpc.ServerOption{
		grpc.Creds(newHandshake(config, func(c *conn, secured net.Conn) net.Conn {
			c.reset(0, 0)
			limitUnsent(c.Conn)
			h := &http2Conn{Conn: secured, base: c, reader: secured, calls: map[uint32]*call{}}
			h.in.skip = prefaceBytes
			if config == nil { // TLS has a buffer
				h.reader = bufio.NewReaderSize(secured, readBufferBytes)
			}
			return h
		})),
		grpc.ReadBufferSize(0), // see startCall
		grpc.InTapHandle(startCall), grpc.ChainUnaryInterceptor(meterUnary), grpc.ChainStreamInterceptor(meterStream),
	}
}

// PeerOption makes a server from rpc.NewNodeServer, whose listener must come from a Limiter, exempt each connection
// that completes its handshake. The config must therefore admit only peers. A nil config means plaintext, and exempts
// all connections. The other arguments are passed to rpc.Identifying.
func PeerOption(config *tls.Config, self func() rpc.Identity, refused func(net.Addr, string)) grpc.ServerOption {
	creds := newHandshake(config, func(c *conn, secured net.Conn) net.Conn {
		c.reset(0, 0)
		c.forget()
		if config == nil {
			return c.Conn
		}
		return secured
	})
	return grpc.Creds(rpc.Identifying(creds, self, refused))
}

// handshake is gRPC's hook for replacing a connection above TLS.
type handshake struct {
	credentials.TransportCredentials
	completed func(c *conn, secured net.Conn) net.Conn
}

func newHandshake(config *tls.Config, completed func(*conn, net.Conn) net.Conn) handshake {
	if config == nil {
		return handshake{insecure.NewCredentials(), completed}
	}
	return handshake{credentials.NewTLS(config), completed}
}

func (h handshake) ServerHandshake(accepted net.Conn) (net.Conn, credentials.AuthInfo, error) {
	c := accepted.(*conn)
	limitAckTime(c.Conn, rpc.PingTimeout) // gRPC does this only for a *net.TCPConn
	secured, info, err := h.TransportCredentials.ServerHandshake(c)
	if err != nil {
		return nil, nil, err
	}
	return h.completed(c, secured), info, nil
}

// localAddr lets a call find its connection. The local address is the only value of a connection that gRPC passes on to
// a call unchanged.
type localAddr struct {
	net.Addr
	conn *http2Conn
}

func (h *http2Conn) LocalAddr() net.Addr { return localAddr{h.Conn.LocalAddr(), h} }

// startCall charges for a call's decoded headers. gRPC calls startCall from the connection's reader. Because gRPC has
// no read buffer here, it has read nothing after those headers, so the headers belong to the connection's latest call.
func startCall(ctx context.Context, info *tap.Info) (context.Context, error) {
	p, _ := peer.FromContext(ctx)
	h := p.LocalAddr.(localAddr).conn
	h.base.stage.Store(established)
	h.base.mu.Lock()
	defer h.base.mu.Unlock()
	c := h.latest
	decoded := headerBytes(info.Header) + echoWeight*int64(len(info.FullMethodName))
	c.add(max(decoded-c.encodedHeaders, 0))
	ctx, c.abort = context.WithCancel(ctx)
	return context.WithValue(ctx, requestKey{}, c), nil
}

// Abort cancels the gRPC call that ctx belongs to, so that a blocked Send or Recv returns. A handler cannot do that by
// itself, because gRPC observes only the context from its tap handle. The client gets the code CANCELLED.
func Abort(ctx context.Context) {
	if c, ok := ctx.Value(requestKey{}).(*call); ok {
		c.abort()
	}
}

// MeterRequest wraps the function with which a unary handler decodes its request, so that the result is charged until
// the call ends. gRPC has no hook for this.
func MeterRequest(ctx context.Context, decode func(any) error) func(any) error {
	c, ok := ctx.Value(requestKey{}).(*call)
	if !ok {
		return decode
	}
	return func(m any) error {
		return decode(&rpc.Measured{Message: m.(proto.Message), Report: func(int) {}, Reserve: c.decoding})
	}
}

func meterUnary(ctx context.Context, req any, _ *grpc.UnaryServerInfo, h grpc.UnaryHandler) (any, error) {
	resp, err := h(ctx, req)
	if err != nil {
		return nil, err
	}
	return &rpc.Measured{Message: resp.(proto.Message), Report: ctx.Value(requestKey{}).(*call).queued}, nil
}

func meterStream(srv any, s grpc.ServerStream, _ *grpc.StreamServerInfo, h grpc.StreamHandler) error {
	m := &meteredStream{ServerStream: s, call: s.Context().Value(requestKey{}).(*call)}
	m.out.Report, m.in.Reserve = m.call.queued, m.call.decoding
	m.in.Report = func(bytes int) { m.lastReceived = messageHeaderBytes + bytes }
	return h(srv, m)
}

type meteredStream struct {
	grpc.ServerStream
	call         *call
	in, out      rpc.Measured // reused for each message
	lastReceived int
}

func (s *meteredStream) SendMsg(m any) error {
	s.out.Message = m.(proto.Message)
	defer func() { s.out.Message = nil }()
	return s.ServerStream.SendMsg(&s.out)
}

// RecvMsg refunds the charge for the previous message, which the handler has kept until now.
func (s *meteredStream) RecvMsg(m any) error {
	s.call.consumed(s.lastReceived)
	s.lastReceived = 0
	s.in.Message = m.(proto.Message)
	if err := s.ServerStream.RecvMsg(&s.in); err != nil {
		return err
	}
	// The message may have been read long ago. The turn is taken only after the message has been received, because
	// taking it earlier would let one read start the handlers of many streams at once.
	s.call.base.awaitTurn(unitWork)
	return nil
}
