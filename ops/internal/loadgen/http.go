package loadgen

import (
	"context"
	"crypto/tls"
	"net/http"
	"net/url"
	"path"

	"github.com/mortise-lock/mortise/ops/internal/socketclient"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
)

// httpTransport makes a client of the Go SDK open its streams as sockets, like the other SDKs.
type httpTransport struct {
	tls   *tls.Config                   // nil for plaintext
	token credentials.PerRPCCredentials // may be nil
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
	address, header := path.Base(target.Path), http.Header{}
	md, _ := metadata.FromOutgoingContext(ctx)
	for _, id := range md.Get(lockv1.ClusterIDHeader) {
		header.Add(lockv1.ClusterIDHeader, id)
	}
	if t.token != nil {
		headers, err := t.token.GetRequestMetadata(ctx, address)
		if err != nil {
			return nil, status.Error(codes.Unauthenticated, err.Error())
		}
		header.Set("Authorization", headers["authorization"])
	}
	return socketclient.OpenStream(ctx, address, t.tls, header)
}
