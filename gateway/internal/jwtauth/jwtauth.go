// Package jwtauth verifies the JWTs of OpenID Connect issuers with go-oidc.
//
// It caches signing keys itself. go-oidc's RemoteKeySet fetches them again for every invalid token, which would let any
// client flood the issuer, and keeps trusting a withdrawn key for as long as all tokens are valid.
package jwtauth

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/coreos/go-oidc/v3/oidc"
	"github.com/go-jose/go-jose/v4"
	"github.com/go-jose/go-jose/v4/jwt"
	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
	"google.golang.org/protobuf/proto"
)

// Errors of Verify. Any other error means that the token is invalid.
var (
	ErrExpired = errors.New("the JWT has expired")
	// ErrUnavailable means that the issuer's keys could not be fetched, so the token may be valid.
	ErrUnavailable = errors.New("the signing keys of the JWT's issuer are unavailable")
)

// algorithms excludes the symmetric ones, whose keys cannot be published.
var algorithms = []jose.SignatureAlgorithm{
	jose.RS256, jose.RS384, jose.RS512, jose.PS256, jose.PS384, jose.PS512, jose.ES256, jose.ES384, jose.ES512,
	jose.EdDSA,
}

// Verifier verifies the tokens of a fixed set of issuers. It is safe for concurrent use. The zero value has no issuers.
type Verifier struct{ byURL map[string]*keyCache }

// With returns a Verifier for the given issuers, which keeps v's cached keys for those with the same URL.
func (v Verifier) With(issuers []*placementv1.Issuer) Verifier {
	next := Verifier{map[string]*keyCache{}}
	for _, issuer := range issuers {
		keys := v.byURL[issuer.Url]
		if keys == nil || !proto.Equal(keys.issuer, issuer) {
			keys = newKeyCache(issuer, keys)
		}
		next.byURL[issuer.Url] = keys
	}
	return next
}

// Token is a verified JWT.
type Token struct {
	// Issuer is the issuer's name in the policy.
	Issuer  string
	Subject string
	Expires time.Time
	Claims  map[string]any
}

// Verify checks a token's signature, issuer, audience and validity period. It may wait for the issuer's keys. Errors
// quote neither the token nor the policy, except that the text which follows ErrUnavailable may contain URLs.
func (v Verifier) Verify(ctx context.Context, raw string) (Token, error) {
	var unverified jwt.Claims
	parsed, err := jwt.ParseSigned(raw, algorithms)
	if err != nil || parsed.UnsafeClaimsWithoutVerification(&unverified) != nil {
		return Token{}, errors.New("the JWT is malformed or has no public-key signature")
	}
	cache := v.byURL[unverified.Issuer]
	if cache == nil {
		return Token{}, errors.New("the JWT's issuer is not in the policy")
	}
	header := parsed.Headers[0]
	keys, err := cache.get(ctx, header.KeyID)
	if err != nil {
		return Token{}, fmt.Errorf("%w: %w", ErrUnavailable, err)
	}
	verified, err := oidc.NewVerifier(cache.issuer.Url, &oidc.StaticKeySet{PublicKeys: keys}, &oidc.Config{
		ClientID: cache.issuer.Audience, SupportedSigningAlgs: []string{header.Algorithm},
	}).Verify(ctx, raw)
	if _, expired := errors.AsType[*oidc.TokenExpiredError](err); expired {
		return Token{}, ErrExpired
	} else if err != nil {
		return Token{}, errors.New("the JWT has an invalid signature, another audience, or is not valid yet")
	}
	t := Token{Issuer: cache.issuer.Name, Subject: verified.Subject, Expires: verified.Expiry}
	return t, verified.Claims(&t.Claims)
}
