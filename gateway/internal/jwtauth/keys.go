package jwtauth

import (
	"context"
	"crypto/rsa"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/coreos/go-oidc/v3/oidc"
	"github.com/go-jose/go-jose/v4"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/internal/tenancy/policy"
)

const (
	// maxKeyAge is the age at which keys are fetched again. They stay in use until a fetch succeeds.
	maxKeyAge = 5 * time.Minute
	// minFetchInterval bounds the requests that tokens with unknown key IDs cause.
	minFetchInterval = 2 * time.Second
	fetchTimeout     = 5 * time.Second
	// refreshWait is how long a token with a known key waits for the refresh of old keys. It is short, so that a
	// slow issuer does not make calls late.
	refreshWait      = 200 * time.Millisecond
	maxResponseBytes = 1 << 20
	// minRSABits is required by RFC 7518, 3.3.
	minRSABits = 2048
)

// keyCache holds the signing keys of one issuer.
type keyCache struct {
	issuer *placementv1.Issuer
	client *http.Client
	// tokenFile is Verifier.TokenFile.
	tokenFile string

	mu        sync.Mutex
	keys      []jose.JSONWebKey
	fetchedAt time.Time     // of keys
	triedAt   time.Time     // the end of the last fetch
	err       error         // of the last fetch
	fetching  chan struct{} // closed when the fetch in flight ends; nil if there is none
}

// newKeyCache returns a cache that starts with the keys of previous, which may be nil. They count as stale, but stay
// usable while the issuer is down.
func newKeyCache(issuer *placementv1.Issuer, tokenFile string, previous *keyCache) *keyCache {
	t := &http.Transport{Proxy: http.ProxyFromEnvironment, DisableKeepAlives: true}
	if issuer.Ca != "" {
		t.TLSClientConfig = &tls.Config{RootCAs: x509.NewCertPool()}
		t.TLSClientConfig.RootCAs.AppendCertsFromPEM([]byte(issuer.Ca)) // validated with the policy
	}
	c := &keyCache{issuer: issuer, client: &http.Client{Transport: guardedTransport{t}}, tokenFile: tokenFile}
	if previous != nil {
		previous.mu.Lock()
		defer previous.mu.Unlock()
		c.keys = previous.keys
	}
	return c
}

// get returns the keys with the given ID, or all keys for an empty ID. It fails only if there is no such key and the
// issuer did not respond.
func (c *keyCache) get(ctx context.Context, keyID string) ([]jose.JSONWebKey, error) {
	c.mu.Lock()
	known, stale := len(c.find(keyID)) > 0, time.Since(c.fetchedAt) > maxKeyAge
	if (!known || stale) && c.fetching == nil && time.Since(c.triedAt) >= minFetchInterval {
		c.fetching = make(chan struct{})
		go c.refresh()
	}
	fetching := c.fetching
	c.mu.Unlock()

	if fetching != nil && (!known || stale) {
		var giveUp <-chan time.Time
		if known {
			giveUp = time.After(refreshWait)
		}
		select {
		case <-fetching:
		case <-giveUp:
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if keys := c.find(keyID); len(keys) > 0 {
		return keys, nil
	}
	return nil, c.err
}

// find requires mu.
func (c *keyCache) find(keyID string) (keys []jose.JSONWebKey) {
	for _, k := range c.keys {
		if keyID == "" || k.KeyID == keyID {
			keys = append(keys, k)
		}
	}
	return keys
}

func (c *keyCache) refresh() {
	ctx, cancel := context.WithTimeout(context.Background(), fetchTimeout)
	defer cancel()
	keys, err := c.fetch(ctx)
	c.mu.Lock()
	defer c.mu.Unlock()
	c.triedAt, c.err = time.Now(), err
	if err == nil {
		c.keys, c.fetchedAt = keys, c.triedAt
	}
	close(c.fetching)
	c.fetching = nil
}

// fetch presents the gateway's token only after a refusal. Managed Kubernetes services publish their keys in object
// stores, which need no token and may reject it.
func (c *keyCache) fetch(ctx context.Context) ([]jose.JSONWebKey, error) {
	keys, refusal := c.fetchWith(ctx, "")
	if !isRefusal(refusal) {
		return keys, refusal
	}
	token, err := readOwnToken(c.tokenFile, c.issuer.Url)
	if err != nil {
		return nil, fmt.Errorf("%w; %w", refusal, err)
	}
	keys, err = c.fetchWith(ctx, token)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", errWithOwnToken, err)
	}
	return keys, nil
}

// fetchWith discovers and reads the issuer's key set, anonymously if token is empty.
func (c *keyCache) fetchWith(ctx context.Context, token string) ([]jose.JSONWebKey, error) {
	client := c.client
	if token != "" {
		client = &http.Client{Transport: tokenTransport{c.client.Transport, c.issuer.Url, token}}
	}
	provider, err := oidc.NewProvider(oidc.ClientContext(ctx, client), c.issuer.Url)
	if err != nil {
		return nil, err
	}
	var discovery struct {
		URL string `json:"jwks_uri"`
	}
	if err := provider.Claims(&discovery); err != nil {
		return nil, err
	}
	if token != "" && !isBelow(discovery.URL, c.issuer.Url) {
		discovery.URL = strings.TrimSuffix(c.issuer.Url, "/") + kubernetesKeysPath
	}
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, discovery.URL, nil)
	if err != nil {
		return nil, err
	}
	resp, err := client.Do(req)
	if err != nil {
		return nil, err
	}
	defer resp.Body.Close()
	var set struct {
		Keys []json.RawMessage `json:"keys"`
	}
	err = json.NewDecoder(resp.Body).Decode(&set)
	if err != nil || resp.StatusCode != http.StatusOK || set.Keys == nil {
		return nil, fmt.Errorf("%s returned no key set (status %s)", discovery.URL, resp.Status)
	}
	var keys []jose.JSONWebKey
	for _, raw := range set.Keys {
		if k, ok := parseSigningKey(raw); ok { // an unsuitable key must not invalidate the others
			keys = append(keys, k)
		}
	}
	return keys, nil
}

// parseSigningKey reports whether raw is a public key that is meant for signatures, and strong enough.
func parseSigningKey(raw []byte) (k jose.JSONWebKey, ok bool) {
	var allowed struct {
		Operations []string `json:"key_ops"` // go-jose ignores it
	}
	if k.UnmarshalJSON(raw) != nil || json.Unmarshal(raw, &allowed) != nil || !k.IsPublic() {
		return k, false
	}
	if key, isRSA := k.Key.(*rsa.PublicKey); isRSA && key.N.BitLen() < minRSABits {
		return k, false
	}
	return k, k.Use != "enc" && (len(allowed.Operations) == 0 || slices.Contains(allowed.Operations, "verify"))
}

// guardedTransport bounds responses, and keeps discovery and redirects from leading to plaintext URLs.
type guardedTransport struct{ next http.RoundTripper }

func (t guardedTransport) RoundTrip(req *http.Request) (*http.Response, error) {
	if !policy.IsSecureURL(req.URL.String()) {
		return nil, errors.New("the URL must use https")
	}
	resp, err := t.next.RoundTrip(req)
	if err != nil {
		return nil, err
	}
	if resp.StatusCode >= http.StatusBadRequest { // go-oidc would report the status only as text
		_ = resp.Body.Close()
		return nil, statusError(resp.StatusCode)
	}
	resp.Body = struct {
		io.Reader
		io.Closer
	}{io.LimitReader(resp.Body, maxResponseBytes), resp.Body}
	return resp, nil
}
