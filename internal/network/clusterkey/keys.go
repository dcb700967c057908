// Package clusterkey handles the shared secret that encrypts gossip and signs session tokens, and its rotation.
//
// A server encrypts and signs with one primary key, but accepts messages and tokens under any of its keys. A rotation
// has three steps, and each step must reach all servers before the next begins. First, a new key is added as a staged
// key. Second, the staged key becomes primary, and the previous primary key becomes a retired key. Third, the retired
// key is removed. Servers that are at most one step apart accept each other's primary keys.
//
// A key file has one key per line, after its role. A key without a role is primary. Empty lines and lines that start
// with # are ignored.
//
//	retired 3f9a…
//	primary 81c4…
package clusterkey

import (
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha256"
	"encoding/base64"
	"encoding/hex"
	"errors"
	"fmt"
	"slices"
	"strings"
)

const (
	// Size is the length of a key in bytes.
	Size = 32
	// MaxKeys bounds the keys that are tried on a gossip message or a session token.
	MaxKeys = 4
)

// Role is a key's stage in a rotation.
type Role string

// Staged and Retired differ so that a server which is one step behind never moves a session token back to an old key.
const (
	Staged  Role = "staged"  // accepted; will become primary
	Primary Role = "primary" // accepted, and used to encrypt and sign
	Retired Role = "retired" // accepted; session tokens that it signed are replaced
)

// Key is one cluster key. Formatting it does not reveal the secret.
type Key struct {
	Role Role
	// ID is a public fingerprint of 16 hexadecimal digits.
	ID     string
	secret string
}

func newKey(role Role, secret []byte) Key {
	k := Key{Role: role, secret: string(secret)}
	k.ID = hex.EncodeToString(k.Derive("mortise key check")[:8])
	return k
}

// Generate returns a random key.
func Generate(role Role) Key {
	secret := make([]byte, Size)
	_, _ = rand.Read(secret) // never fails
	return newKey(role, secret)
}

// Derive returns an independent secret of 32 bytes for one purpose.
func (k Key) Derive(purpose string) []byte {
	h := hmac.New(sha256.New, []byte(k.secret))
	h.Write([]byte(purpose))
	return h.Sum(nil)
}

// Format implements fmt.Formatter for all verbs.
func (k Key) Format(f fmt.State, _ rune) { fmt.Fprintf(f, "%s %s", k.Role, k.ID) }

// Keys is the content of a key file. Its methods do not modify it.
type Keys []Key

// Parse reads a key file. Errors never contain a key.
func Parse(text string) (Keys, error) {
	var keys Keys
	for i, line := range strings.Split(text, "\n") {
		words := strings.Fields(line)
		if len(words) == 0 || words[0][0] == '#' {
			continue
		}
		if len(words) == 1 {
			words = []string{string(Primary), words[0]}
		}
		role := Role(strings.ToLower(words[0]))
		if len(words) != 2 || role != Staged && role != Primary && role != Retired {
			return nil, fmt.Errorf("line %d must be a key, optionally after staged, primary or retired", i+1)
		}
		secret := decode(words[1])
		if secret == nil {
			return nil, fmt.Errorf("the key on line %d must be %d bytes as %d hexadecimal digits or in base64, "+
				"got %d characters", i+1, Size, 2*Size, len(words[1]))
		}
		keys = append(keys, newKey(role, secret))
	}
	if err := keys.Validate(); err != nil {
		return nil, err
	}
	return keys, nil
}

func decode(text string) []byte {
	for _, decode := range []func(string) ([]byte, error){
		hex.DecodeString, base64.RawStdEncoding.DecodeString, base64.RawURLEncoding.DecodeString,
	} {
		if b, err := decode(strings.TrimSuffix(text, "=")); err == nil && len(b) == Size {
			return b
		}
	}
	return nil
}

// Validate checks that there are at most MaxKeys distinct keys, of which exactly one is primary.
func (ks Keys) Validate() error {
	primaries := 0
	for i, k := range ks {
		if k.Role == Primary {
			primaries++
		}
		if ks.index(k.ID) != i {
			return fmt.Errorf("key %s is listed twice", k.ID)
		}
	}
	switch {
	case primaries != 1:
		return fmt.Errorf("exactly one key must be primary, got %d", primaries)
	case len(ks) > MaxKeys:
		return fmt.Errorf("at most %d keys are allowed, got %d; remove a retired key", MaxKeys, len(ks))
	}
	return nil
}

func (ks Keys) index(id string) int {
	return slices.IndexFunc(ks, func(k Key) bool { return k.ID == id })
}

// Encode returns the text of the key file, which includes the secrets.
func (ks Keys) Encode() (text []byte) {
	for _, k := range ks {
		text = fmt.Appendf(text, "%s %x\n", k.Role, k.secret)
	}
	return text
}

// Primary returns the primary key, or the zero Key if there are no keys.
func (ks Keys) Primary() Key {
	if i := slices.IndexFunc(ks, func(k Key) bool { return k.Role == Primary }); i >= 0 {
		return ks[i]
	}
	return Key{}
}

// Use makes the key with the given ID primary, and retires the previous primary key.
func (ks Keys) Use(id string) (Keys, error) {
	i := ks.index(id)
	if i < 0 {
		return nil, errUnknownID
	}
	out := slices.Clone(ks)
	out[ks.index(ks.Primary().ID)].Role = Retired
	out[i].Role = Primary
	return out, nil
}

// Remove removes the key with the given ID, which must not be primary.
func (ks Keys) Remove(id string) (Keys, error) {
	switch i := ks.index(id); {
	case i < 0:
		return nil, errUnknownID
	case ks[i].Role == Primary:
		return nil, fmt.Errorf("key %s is primary; use another key first", id)
	default:
		return slices.Delete(slices.Clone(ks), i, i+1), nil
	}
}

// errUnknownID omits the ID, which could be a key that was passed by mistake.
var errUnknownID = errors.New("no key has this ID")

// Check returns the IDs of the keys, separated by commas and with the primary first, for another server's Compatible.
func (ks Keys) Check() string {
	ids := ks.Primary().ID
	for _, k := range ks {
		if k.Role != Primary {
			ids += "," + k.ID
		}
	}
	return ids
}

// Compatible reports whether this server and the one that sent check accept each other's primary keys.
func (ks Keys) Compatible(check string) bool {
	theirs := strings.Split(check, ",")
	return slices.Contains(theirs, ks.Primary().ID) && (len(ks) == 0 || ks.index(theirs[0]) >= 0)
}
