package loadgen

import (
	"bytes"
	"context"
	"crypto/tls"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"path"
	"sync"
	"sync/atomic"
	"time"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
)

// HTTPInFlight is a Config.InFlight for HTTP, where each acquire in flight occupies a connection.
const HTTPInFlight = 512

// HTTPMaxPending is a Config.MaxPending for HTTP. On a saturated machine, the connections for a larger backlog cost so
// much that it never drains.
const HTTPMaxPending = 1200

// httpTimeout closes connections that are idle or stuck. It is below the gateway's idle timeout, and exceeds the time
// after which the SDK stops waiting for a request.
const httpTimeout = time.Minute

// httpTransport makes one client of the Go SDK use the HTTP API. It replaces the SDK's session streams, and sends each
// of their calls as a request. All decisions on leases, retries and failover stay in the SDK.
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
	base := url.URL{Scheme: "http", Host: path.Base(target.Path), Path: "/v1/LockService/"}
	if t.tls != nil {
		base.Scheme = "https"
	}
	s := &httpStream{httpTransport: t, baseURL: base.String(), replies: make(chan *lockv1.Reply)}
	s.client = http.Client{Timeout: httpTimeout, Transport: &http.Transport{
		TLSClientConfig: t.tls, TLSHandshakeTimeout: httpTimeout, DisableCompression: true,
		MaxIdleConnsPerHost: HTTPMaxPending, IdleConnTimeout: httpTimeout,
	}}
	s.ctx, s.end = context.WithCancelCause(ctx)
	context.AfterFunc(s.ctx, s.client.CloseIdleConnections)
	return s, nil
}

// httpStream is a grpc.ClientStream with its own connections to one gateway. It ends when that gateway is broken (H11).
type httpStream struct {
	*httpTransport
	ctx       context.Context
	end       context.CancelCauseFunc
	client    http.Client
	baseURL   string
	sessionID atomic.Value // a string; set by the first call or by its reply
	replies   chan *lockv1.Reply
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
		rejection, fromGateway := status.FromError(err)
		why := reason.FromError(err)
		if !fromGateway || call.GetOpen() != nil || rejection.Code() == codes.Unauthenticated ||
			why == reason.WrongCluster || why == reason.ShuttingDown {
			s.end(err)
			return
		}
		failure := &lockv1.Failure{Code: int32(rejection.Code()), Message: rejection.Message()}
		for _, detail := range rejection.Details() {
			failure.Detail, _ = detail.(*lockv1.ErrorDetail)
		}
		reply.Result = &lockv1.Reply_Failure{Failure: failure}
	}
	s.deliver(reply)
}

// post makes one request. It returns a gateway's rejection as a gRPC status, and a failure of the network as it is.
func (s *httpStream) post(method string, request, response any) error {
	req, err := s.newRequest(method, request)
	if err != nil {
		return err
	}
	resp, err := s.client.Do(req)
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body)
	if err != nil {
		return err
	}
	if id := resp.Header.Get(lockv1.ClusterIDHeader); id != "" {
		s.clusterID.CompareAndSwap(nil, &id)
	}
	if resp.StatusCode == http.StatusOK {
		return json.Unmarshal(body, response)
	}
	var rejection struct {
		Error struct {
			lockv1.ErrorDetail
			Code    codes.Code
			Message string
		}
	}
	e := &rejection.Error
	if json.Unmarshal(body, &rejection) != nil || e.Code == codes.OK {
		return fmt.Errorf("the response %q is not from a gateway", resp.Status)
	}
	return (&lockv1.Failure{Code: int32(e.Code), Message: e.Message, Detail: &e.ErrorDetail}).Err()
}

func (s *httpStream) newRequest(method string, request any) (*http.Request, error) {
	body, err := json.Marshal(request)
	if err != nil {
		return nil, err
	}
	req, err := http.NewRequestWithContext(s.ctx, http.MethodPost, s.baseURL+method, bytes.NewReader(body))
	if err != nil {
		return nil, err
	}
	req.Header.Set("Content-Type", "application/json")
	if id := s.clusterID.Load(); id != nil {
		req.Header.Set(lockv1.ClusterIDHeader, *id)
	}
	if s.token != nil {
		headers, err := s.token.GetRequestMetadata(s.ctx, s.baseURL)
		if err != nil {
			return nil, status.Error(codes.Unauthenticated, err.Error())
		}
		req.Header.Set("Authorization", headers["authorization"])
	}
	return req, nil
}
