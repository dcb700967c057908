// Package jwtauth verifies the JWTs of OpenID Connect issuers.
//
// The package caches signing keys itself, because go-oidc's RemoteKeySet has two drawbacks. RemoteKeySet fetches the
// keys again for every invalid token, which would let any client flood the issuer. And RemoteKeySet never fetches the
// keys for any other reason, so it keeps trusting a withdrawn key for as long as all tokens are valid.
package jwtauth

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/go-jose/go-jose/v4"
	"github.com/go-jose/go-jose/v4/jwt"
	"github.com/mortise-lock/mortise/internal/network/connlimit"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"google.golang.org/protobuf/proto"
)

// Errors of Verify. Other errors come from connlimit.Verify or from accept, or mean that the token is invalid.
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

// credentialTypes are the values of the header typ in ID tokens, access tokens (RFC 9068) and SPIFFE tokens. An issuer
// signs tokens of other types with the same keys and audience, but not to authenticate their bearer (RFC 8725, 3.11).
var credentialTypes = []string{"jwt", "at+jwt", "jose"}

// otherUses are the values of the claims typ (Keycloak) and token_use (Cognito and others) that mark a token for
// another purpose. Neither claim is standardized, so any other value is accepted.
var otherUses = []string{"refresh", "offline", "logout"}

// maxClockSkew is how far ahead of this host's clock a token may start, so that a new one works at once. An expiry
// has no such allowance, since clients renew their tokens early.
const maxClockSkew = 30 * time.Second

// Verifier verifies the tokens of a fixed set of issuers. It is safe for concurrent use. The zero value has no issuers.
type Verifier struct {
	// TokenFile, if set, has the gateway's own JWT, for an issuer that refuses anonymous requests for its keys.
	TokenFile string
	byURL     map[string]*keyCache
}

// With returns a Verifier for the given issuers, which keeps v's cached keys for those with the same URL.
func (v Verifier) With(issuers []*placementv1.Issuer) Verifier {
	next := Verifier{v.TokenFile, map[string]*keyCache{}}
	for _, issuer := range issuers {
		keys := v.byURL[issuer.Url]
		if keys == nil || !proto.Equal(keys.issuer, issuer) {
			keys = newKeyCache(issuer, v.TokenFile, keys)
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

// Verify checks a token's signature, issuer, audience, type and validity period, and then returns the result of accept,
// which must not block. Verify may wait for the issuer's keys, and for its turn at [connlimit.Verify]. The turn
// includes accept, so a valid token that the caller rejects is limited like a forged token.
//
// Errors quote neither the token nor the policy, except that the text which follows ErrUnavailable may contain URLs
// and paths; see Explain.
func (v Verifier) Verify(ctx context.Context, raw string, accept func(Token) error) error {
	var claims jwt.Claims // unverified until the signature is checked
	parsed, err := jwt.ParseSigned(raw, algorithms)
	if err != nil || parsed.UnsafeClaimsWithoutVerification(&claims) != nil {
		return errors.New("the JWT is malformed or has no public-key signature")
	}
	cache := v.byURL[claims.Issuer]
	if cache == nil {
		return errors.New("the JWT's issuer is not in the policy")
	}
	header := parsed.Headers[0]
	keys, err := cache.get(ctx, header.KeyID)
	if err != nil {
		return fmt.Errorf("%w: %w", ErrUnavailable, err)
	}
	return connlimit.Verify(ctx, func() (err error) {
		t := Token{Issuer: cache.issuer.Name, Subject: claims.Subject, Expires: claims.Expiry.Time()}
		t.Claims, err = verifySignature(parsed, keys)
		if err != nil {
			return err
		}
		if !claims.Audience.Contains(cache.issuer.Audience) {
			return errors.New("the JWT is for another audience")
		}
		if err := cmp.Or(checkType(header, t.Claims), checkTimes(claims, time.Now())); err != nil {
			return err
		}
		return accept(t)
	})
}

// verifySignature returns the claims of a token that one of the keys has signed. A key that declares an algorithm
// signs with no other (RFC 8725, 3.1).
func verifySignature(token *jwt.JSONWebToken, keys []jose.JSONWebKey) (claims map[string]any, err error) {
	err = errors.New("the JWT's issuer publishes no acceptable key for its key ID and algorithm")
	for _, k := range keys {
		if k.Algorithm != "" && k.Algorithm != token.Headers[0].Algorithm {
			continue
		}
		if token.Claims(k.Key, &claims) == nil {
			return claims, nil
		}
		err = errors.New("the JWT has an invalid signature")
	}
	return nil, err
}

// checkType rejects a token that is not a bearer credential. Logout tokens and other security events (RFC 8417) need
// not declare their type, but always have the claim events.
func checkType(header jose.Header, claims map[string]any) error {
	_, isEvent := claims["events"]
	declared, isDeclared := header.ExtraHeaders[jose.HeaderType]
	mediaType := strings.TrimPrefix(lowerCase(declared), "application/")
	switch {
	case isEvent, isDeclared && !slices.Contains(credentialTypes, mediaType),
		slices.Contains(otherUses, lowerCase(claims["typ"])),
		slices.Contains(otherUses, lowerCase(claims["token_use"])):
		return errors.New("the JWT is neither an ID token nor an access token")
	case claims["cnf"] != nil: // RFC 7800
		return errors.New("the JWT is bound to a key of its holder (cnf), but only bearer tokens are supported")
	}
	return nil
}

// lowerCase returns "" for a JSON value that is not a string.
func lowerCase(value any) string {
	text, _ := value.(string)
	return strings.ToLower(text)
}

func checkTimes(claims jwt.Claims, now time.Time) error {
	latestStart := now.Add(maxClockSkew)
	switch {
	case claims.Expiry == nil:
		return errors.New("the JWT has no expiry")
	case !now.Before(claims.Expiry.Time()):
		return ErrExpired
	case claims.NotBefore.Time().After(latestStart), claims.IssuedAt.Time().After(latestStart):
		return errors.New("the JWT is not valid yet; check the clocks of its issuer and of the gateway")
	}
	return nil
}
