package mortise

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net/netip"
	"net/url"
	"strings"
	"sync"
	"sync/atomic"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/textfile"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/status"
)

// BearerToken returns a value for Config.Credentials that sends a fixed token: a static token from "mortise policy
// token", or a JWT. Unless Config.AllowPlaintextToken is set, tokens are sent only over TLS or to a loopback endpoint.
// [Open] refuses any other endpoint. With Config.DialOptions, which can add TLS, the calls fail with [ErrDenied]
// instead. White space around a token is ignored, and a token in quotes is refused.
func BearerToken(token string) credentials.PerRPCCredentials {
	return BearerTokenFunc(func(context.Context) (string, error) { return token, nil })
}

// BearerTokenFile is like [BearerToken], but reads the token from a file whenever a [BearerTokenFunc] would be
// called, so that another process can refresh it. While the file is missing, empty or invalid, the last token is used,
// and Config.Logger receives a warning.
func BearerTokenFile(path string) credentials.PerRPCCredentials {
	var mu sync.Mutex
	var last string
	var warned bool
	return BearerTokenFunc(func(ctx context.Context) (string, error) {
		token, err := textfile.ReadToken(path)
		mu.Lock()
		defer mu.Unlock()
		switch log, _ := ctx.Value(loggerKey{}).(*slog.Logger); {
		case err == nil:
			last, warned = token, false
		case last == "":
			return "", err
		case log != nil && !warned:
			warned = true
			log.Warn("mortise: the token file was not reloaded; using the last valid token", "error", err)
		}
		return last, nil
	})
}

// BearerTokenFunc is like [BearerToken], but calls a function for every new stream, and a few times in the last
// minute of a JWT. The function must be safe for concurrent use, and should cache its token.
//
// No lock is lost if the function starts to return a new token a few seconds before the old token expires.
type BearerTokenFunc func(context.Context) (token string, err error)

var errPlaintextToken = errors.New("a bearer token requires TLS, unless the endpoint is on loopback; if a service " +
	"mesh encrypts the connection, set AllowPlaintextToken (--allow-plaintext-token, MORTISE_ALLOW_PLAINTEXT_TOKEN)")

// GetRequestMetadata implements [credentials.PerRPCCredentials].
func (f BearerTokenFunc) GetRequestMetadata(ctx context.Context, uri ...string) (map[string]string, error) {
	info, _ := credentials.RequestInfoFromContext(ctx)
	_, secure := info.AuthInfo.(credentials.TLSInfo)
	allowed, _ := ctx.Value(allowPlaintextKey{}).(bool)
	if !secure && !allowed && (len(uri) == 0 || !isLoopbackURL(uri[0])) {
		return nil, errPlaintextToken
	}
	token, err := f(ctx)
	if err != nil {
		return nil, fmt.Errorf("get the bearer token: %w", err)
	}
	token, err = textfile.Token(token)
	if err != nil {
		return nil, fmt.Errorf("invalid bearer token: %w", err)
	}
	return map[string]string{"authorization": "Bearer " + token}, nil
}

// RequireTransportSecurity implements [credentials.PerRPCCredentials]. It returns false, because GetRequestMetadata
// applies a rule that exempts loopback.
func (BearerTokenFunc) RequireTransportSecurity() bool { return false }

func isLoopbackURL(s string) bool {
	u, err := url.Parse(s)
	if err != nil {
		return false
	}
	addr, _ := netip.ParseAddr(u.Hostname())
	return addr.IsLoopback() || strings.EqualFold(u.Hostname(), "localhost")
}

// allowPlaintextKey is the context key by which Config.AllowPlaintextToken reaches a BearerTokenFunc.
type allowPlaintextKey struct{}

// loggerKey is the context key by which Config.Logger reaches a BearerTokenFile.
type loggerKey struct{}

// tokenSource lets a stream call its credentials again, with the request information that gRPC has supplied.
type tokenSource struct {
	get atomic.Pointer[func() (authorization string)] // nil unless the credentials have returned a token
}

// tokenSourceKey is the context key of a stream's *tokenSource.
type tokenSourceKey struct{}

// clientCredentials wraps Config.Credentials. They run on a goroutine of their own, so that those that ignore their
// context delay neither a call beyond its limit nor Close.
type clientCredentials struct {
	credentials.PerRPCCredentials
	allowPlaintext bool
	log            *slog.Logger
}

func (c clientCredentials) GetRequestMetadata(ctx context.Context, uri ...string) (map[string]string, error) {
	headers, err := c.fetch(ctx, uri)
	source, isStream := ctx.Value(tokenSourceKey{}).(*tokenSource)
	if err != nil || !isStream || authorizationOf(headers) == "" {
		return headers, err
	}
	source.get.Store(new(func() string {
		if headers, err := c.fetch(ctx, uri); err == nil { // ctx lasts as long as the stream
			return authorizationOf(headers)
		}
		return ""
	}))
	headers = maps.Clone(headers)
	headers[lockv1.RefreshCredentialHeader] = "true"
	return headers, nil
}

func authorizationOf(headers map[string]string) string {
	for name, value := range headers {
		if strings.EqualFold(name, "authorization") {
			return value
		}
	}
	return ""
}

func (c clientCredentials) fetch(ctx context.Context, uri []string) (map[string]string, error) {
	ctx = context.WithValue(ctx, allowPlaintextKey{}, c.allowPlaintext)
	ctx = context.WithValue(ctx, loggerKey{}, c.log)
	var headers map[string]string
	var err error
	done := make(chan struct{})
	go func() {
		defer close(done)
		defer recoverCallback(&err)
		headers, err = c.PerRPCCredentials.GetRequestMetadata(ctx, uri...)
	}()
	select {
	case <-done:
	case <-ctx.Done():
	}
	if ctx.Err() != nil { // gRPC would report an error without a status as a denial
		return nil, status.FromContextError(fmt.Errorf("get the credentials: %w", ctx.Err())).Err()
	}
	return headers, err
}
