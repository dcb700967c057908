// Package sessiontoken issues and verifies session tokens. A token is signed, so any gateway of the cluster can verify
// it without contacting a node.
//
// Format: "s_" + base64url(payload || MAC), without padding.
//
//	payload = version 1 (1 byte) | session id (16) | TTL in ms (uvarint) |
//	          client name (uvarint length, bytes) |
//	          cluster ID (uvarint length, bytes)
//	MAC     = first 16 bytes of HMAC-SHA256(key, "mortise session" || payload)
//
// The signing key is derived from the cluster key, so that tokens and gossip do not use the same key (domain
// separation). A token must not be logged: without access control, anyone who has the token can use the session. The
// session ID contains a digest of the identity that opened the session; see shard.Owner.
package sessiontoken

import (
	"crypto/hmac"
	"crypto/sha256"
	"encoding/base64"
	"encoding/binary"
	"errors"
	"hash"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/mortise-lock/mortise/gateway/core"
	"github.com/mortise-lock/mortise/internal/network/clusterkey"
	"github.com/mortise-lock/mortise/shard"
)

const (
	prefix  = "s_"
	version = 1
	macSize = 16
	// maxLen bounds the length of a token. It allows for a client name of 256 bytes.
	maxLen = 1024
	// minBytes is the size of a decoded token whose three uvarints are 0.
	minBytes = 1 + 16 + 3 + macSize
)

// Errors returned by Verify and Public. Each message completes the sentence "session_id is ...".
var (
	ErrMalformed = errors.New("malformed: it must be the unmodified token returned by OpenSession")
	ErrForeign   = errors.New("corrupted, from another cluster, or signed with a cluster key that was removed")
	ErrVersion   = errors.New("in a newer format than this gateway supports")
)

// Codec issues and verifies the tokens of one cluster. It is safe for concurrent use.
type Codec struct {
	ring    *clusterkey.Ring
	retired atomic.Uint64
	hashes  sync.Pool // of *keyedHash
}

// New returns a Codec that signs with the ring's primary key and accepts all of its keys.
func New(ring *clusterkey.Ring) *Codec { return &Codec{ring: ring} }

// RetiredUses returns the number of tokens that Verify has accepted under a retired key.
func (c *Codec) RetiredUses() uint64 { return c.retired.Load() }

// keyedHash is an HMAC for one cluster key. Creating it costs more than signing a token.
type keyedHash struct {
	key clusterkey.Key
	hash.Hash
}

var macLabel = []byte("mortise session")

func (c *Codec) mac(key clusterkey.Key, payload []byte) []byte {
	h, _ := c.hashes.Get().(*keyedHash)
	if h == nil || h.key != key {
		h = &keyedHash{key, hmac.New(sha256.New, key.Derive("mortise session key 1"))}
	}
	defer c.hashes.Put(h)
	h.Reset()
	h.Write(macLabel)
	h.Write(payload)
	return h.Sum(nil)[:macSize]
}

// Mint returns the signed token for a session.
func (c *Codec) Mint(id core.Identity) string {
	b := make([]byte, 0, 96+len(id.Client))
	b = append(b, version)
	b = append(b, id.Session[:]...)
	b = binary.AppendUvarint(b, uint64(id.TTL/time.Millisecond))
	b = binary.AppendUvarint(b, uint64(len(id.Client)))
	b = append(b, id.Client...)
	b = binary.AppendUvarint(b, uint64(len(id.Cluster)))
	b = append(b, id.Cluster...)
	return c.sign(b)
}

func (c *Codec) sign(payload []byte) string {
	return prefix + base64.RawURLEncoding.EncodeToString(append(payload, c.mac(c.ring.Keys().Primary(), payload)...))
}

// signer splits a decoded token, and returns the role of the key that signed it, or "" if there is no such key.
func (c *Codec) signer(token []byte) (payload []byte, role clusterkey.Role) {
	payload, sum := token[:len(token)-macSize], token[len(token)-macSize:]
	for _, key := range c.ring.Keys() {
		if hmac.Equal(sum, c.mac(key, payload)) {
			return payload, key.Role
		}
	}
	return payload, ""
}

// Replace returns a token for the same session under the primary key, or "" if the token's key is primary or staged.
// It also replaces the token of a removed key, so the token must come from Mint or Replace, or have passed Verify.
func (c *Codec) Replace(verified string) string {
	b, err := base64.RawURLEncoding.DecodeString(strings.TrimPrefix(verified, prefix))
	if err != nil || len(b) < macSize {
		return ""
	}
	payload, role := c.signer(b)
	if role == clusterkey.Primary || role == clusterkey.Staged {
		return ""
	}
	return c.sign(payload)
}

// Public extracts the public session ID, which suffices to revoke the session but not to use it. It does not
// verify the signature.
func Public(s string) (shard.SessionID, error) {
	var id shard.SessionID
	b, err := base64.RawURLEncoding.Strict().DecodeString(strings.TrimPrefix(s, prefix))
	if err != nil || len(s) > maxLen || !strings.HasPrefix(s, prefix) || len(b) < minBytes {
		return id, ErrMalformed
	}
	if b[0] != version {
		return id, ErrVersion
	}
	copy(id[:], b[1:])
	return id, nil
}

// Verify checks a token's signature and decodes it.
func (c *Codec) Verify(s string) (core.Identity, error) {
	var id core.Identity
	if len(s) > maxLen || !strings.HasPrefix(s, prefix) {
		return id, ErrMalformed
	}
	b, err := base64.RawURLEncoding.Strict().DecodeString(s[len(prefix):])
	if err != nil || len(b) < minBytes || len(prefix)+base64.RawURLEncoding.EncodedLen(len(b)) != len(s) {
		// The length check rejects line breaks, which the decoder skips.
		return id, ErrMalformed
	}
	b, role := c.signer(b)
	switch role {
	case "":
		return id, ErrForeign
	case clusterkey.Retired:
		c.retired.Add(1)
	}
	if b[0] != version {
		return id, ErrVersion
	}
	copy(id.Session[:], b[1:])
	b = b[17:]
	ttl, k := binary.Uvarint(b)
	if k <= 0 {
		return core.Identity{}, ErrMalformed
	}
	id.TTL, b = time.Duration(ttl)*time.Millisecond, b[k:]
	for _, field := range []*string{&id.Client, &id.Cluster} {
		size, k := binary.Uvarint(b)
		if k <= 0 || size > uint64(len(b)-k) {
			return core.Identity{}, ErrMalformed
		}
		*field, b = string(b[k:][:size]), b[k:][size:]
	}
	return id, nil
}
