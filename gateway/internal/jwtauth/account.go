package jwtauth

import (
	"crypto/tls"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"strings"

	"github.com/go-jose/go-jose/v4/jwt"
	"github.com/mortise-lock/mortise/proto/textfile"
)

// kubernetesKeysPath is the path of the key set at a Kubernetes API server. Its discovery document names the server's
// own IP address by default, which must not get the token.
const kubernetesKeysPath = "/openid/v1/jwks"

// readOwnToken returns the gateway's JWT from the file at path, if the given issuer has issued it. The policy therefore
// cannot direct the token to another URL. The file is read for each fetch, because a kubelet replaces it.
func readOwnToken(path, issuer string) (string, error) {
	if path == "" {
		return "", errors.New("auth.issuer_token_file is not set")
	}
	raw, err := textfile.ReadToken(path)
	if err != nil {
		return "", fmt.Errorf("auth.issuer_token_file: %w", err)
	}
	var claims jwt.Claims
	parsed, err := jwt.ParseSigned(raw, algorithms)
	if err != nil || parsed.UnsafeClaimsWithoutVerification(&claims) != nil {
		return "", errors.New("auth.issuer_token_file has no JWT")
	}
	if claims.Issuer != issuer {
		return "", fmt.Errorf("auth.issuer_token_file has a JWT of another issuer, %q", claims.Issuer)
	}
	return raw, nil
}

// isBelow reports whether target has the scheme, host and port of the issuer's URL, and a path below the issuer's.
func isBelow(target, issuer string) bool {
	u, err := url.Parse(target)
	return err == nil && strings.HasPrefix(target, strings.TrimSuffix(issuer, "/")+"/") &&
		!strings.Contains(u.Path, "..")
}

// tokenTransport presents the gateway's token to its issuer. It refuses any other request, including a redirect.
type tokenTransport struct {
	next          http.RoundTripper
	issuer, token string
}

func (t tokenTransport) RoundTrip(req *http.Request) (*http.Response, error) {
	if req.Response != nil || !isBelow(req.URL.String(), t.issuer) {
		return nil, errors.New("the gateway's token follows no redirect, and goes only to its issuer")
	}
	req = req.Clone(req.Context())
	req.Header.Set("Authorization", "Bearer "+t.token)
	return t.next.RoundTrip(req)
}

// statusError is an issuer's response with an HTTP status of 400 or more.
type statusError int

func (e statusError) Error() string { return fmt.Sprint("HTTP ", int(e)) }

// isRefusal reports whether the issuer has refused a request for its credential, or for the lack of one.
func isRefusal(err error) bool {
	return errors.Is(err, statusError(http.StatusUnauthorized)) || errors.Is(err, statusError(http.StatusForbidden))
}

var errWithOwnToken = errors.New("with the token of auth.issuer_token_file")

// Explain returns the cause of an ErrUnavailable for the client. Unlike the error, it names no address and no file.
func Explain(err error) string {
	status, responded := errors.AsType[statusError](err)
	_, untrusted := errors.AsType[*tls.CertificateVerificationError](err)
	cause := "the gateway gets no key set from the issuer"
	switch {
	case isRefusal(err) && errors.Is(err, errWithOwnToken):
		cause = fmt.Sprintf("the issuer refuses the token in the gateway's auth.issuer_token_file with %v", status)
	case isRefusal(err):
		cause = fmt.Sprintf("the issuer refuses the gateway with %v; a Kubernetes API server requires a service "+
			"account's token in the gateway's auth.issuer_token_file", status)
	case responded:
		cause = fmt.Sprintf("the issuer answers the gateway with %v", status)
	case untrusted:
		cause = "the gateway does not trust the issuer's certificate; check the issuer's ca in the policy"
	}
	return ErrUnavailable.Error() + ": " + cause
}
