package loadgen

import (
	"context"
	"crypto/tls"
	"net/http"
	"net/url"
	"path"
	"sync"
	"sync/atomic"
	"time"

	"github.com/mortise-lock/mortise/ops/internal/socketclient"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
)

// httpTimeout closes a socket that is stuck. It exceeds the time after which the SDK stops waiting for a request.
const httpTimeout = time.Minute

// httpTransport makes one client of the Go SDK use the socket, like the other SDKs. It replaces the SDK's session
// streams, and translates their calls. All decisions on leases, flow control, retries and failover stay in the SDK.
type httpTransport struct {
	tls       *tls.Config                   // nil for plaintext
	token     credentials.PerRPCCredentials // may be nil
	clusterID atomic.Pointer[string]        // H13
	// fastTokens maps the token that the SDK has chosen for a fast hold to the one that the gateway has returned.
	fastTokens sync.Map
}

func newHTTPTransport(cfg Config) (t *httpTransport, err error) {
	token := cfg.Token
	token.AllowPlaintext = token.AllowPlaintext || cfg.TLSFiles != nil // the credentials recognize only gRPC's TLS
	t = &httpTransport{token: token.Credentials()}
	if cfg.TLSFiles != nil {
		t.tls, err = cfg.TLSFiles.Load()
	}
	return t, err
}

// openStream is a stream interceptor. It never calls the streamer, so gRPC opens no connection.
func (t *httpTransport) openStream(
	ctx context.Context, _ *grpc.StreamDesc, cc *grpc.ClientConn, _ string, _ grpc.Streamer, _ ...grpc.CallOption,
) (grpc.ClientStream, error) {
	target, err := url.Parse(cc.Target())
	if err != nil {
		return nil, err
	}
	s := &httpStream{httpTransport: t, address: path.Base(target.Path), replies: make(chan *lockv1.Reply)}
	s.ctx, s.end = context.WithCancelCause(ctx)
	context.AfterFunc(s.ctx, s.disconnect)
	return s, nil
}

// httpStream is a grpc.ClientStream with its own socket to one gateway. It ends when that gateway is broken (H11).
type httpStream struct {
	*httpTransport
	ctx       context.Context
	end       context.CancelCauseFunc
	address   string
	sessionID atomic.Value // a string; set by the first call or by its reply
	replies   chan *lockv1.Reply

	mu   sync.Mutex // is held during a dial
	conn *socketclient.Conn
}

func (s *httpStream) Context() context.Context   { return s.ctx }
func (*httpStream) Header() (metadata.MD, error) { return metadata.MD{}, nil }
func (*httpStream) Trailer() metadata.MD         { return nil }
func (*httpStream) CloseSend() error             { return nil }

func (s *httpStream) SendMsg(m any) error {
	for _, call := range m.(*lockv1.SessionRequest).Calls {
		if attach := call.GetAttach(); attach != nil {
			s.sessionID.Store(attach.SessionId)
		} else {
			go s.serve(call)
		}
	}
	return nil
}

func (s *httpStream) RecvMsg(m any) error {
	select {
	case reply := <-s.replies:
		m.(*lockv1.SessionResponse).Replies = []*lockv1.Reply{reply}
		return nil
	case <-s.ctx.Done():
		return context.Cause(s.ctx)
	}
}

func (s *httpStream) deliver(reply *lockv1.Reply) {
	select {
	case s.replies <- reply:
	case <-s.ctx.Done():
	}
}

// serve delivers the last reply to a call, or ends the stream where a gateway would end a real one.
func (s *httpStream) serve(call *lockv1.Call) {
	reply := &lockv1.Reply{Id: call.Id}
	if err := s.translate(call, reply); err != nil {
		_, fromGateway := status.FromError(err)
		if !fromGateway || call.GetOpen() != nil || reason.FromError(err) == reason.ShuttingDown || s.ctx.Err() != nil {
			s.end(err)
			return
		}
		reply.Result = &lockv1.Reply_Failure{Failure: lockv1.FailureOf(err)}
	}
	s.deliver(reply)
}

// call makes one call. It returns a gateway's rejection as a gRPC status, and a failure of the network as it is.
func (s *httpStream) call(method string, failFast bool, request, response any) error {
	ctx, cancel := context.WithTimeout(s.ctx, httpTimeout)
	defer cancel()
	conn, err := s.connect(ctx)
	if err != nil {
		return err
	}
	return conn.Call(ctx, socketclient.Request{Method: method, Body: request, FailFast: failFast}, response)
}

// connect returns the socket. It replaces one that has ended without a call in flight, and a failure ends the stream.
func (s *httpStream) connect(ctx context.Context) (_ *socketclient.Conn, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if err := context.Cause(s.ctx); err != nil {
		return nil, err
	}
	if s.conn == nil || s.conn.Err() != nil {
		s.conn, err = s.dial(ctx)
		if err != nil {
			s.end(err)
		}
	}
	return s.conn, err
}

func (s *httpStream) dial(ctx context.Context) (*socketclient.Conn, error) {
	header := http.Header{}
	if id := s.clusterID.Load(); id != nil {
		header.Set(lockv1.ClusterIDHeader, *id)
	}
	if s.token != nil {
		headers, err := s.token.GetRequestMetadata(ctx, s.address)
		if err != nil {
			return nil, status.Error(codes.Unauthenticated, err.Error())
		}
		header.Set("Authorization", headers["authorization"])
	}
	conn, err := socketclient.Dial(ctx, s.address, s.tls, header)
	if err == nil && conn.ClusterID != "" {
		s.clusterID.CompareAndSwap(nil, new(conn.ClusterID))
	}
	return conn, err
}

func (s *httpStream) disconnect() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.conn != nil {
		s.conn.Close()
	}
}
