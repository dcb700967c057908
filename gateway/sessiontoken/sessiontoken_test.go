package sessiontoken

import (
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/gateway/core"
	"github.com/mortise-lock/mortise/internal/network/clusterkey"
)

func TestRoundTripAndRejections(t *testing.T) {
	c := New(clusterkey.Fixed("k1"))
	id := core.Identity{Session: [16]byte{1, 2, 15: 9}, TTL: 10 * time.Second, Client: "payouts-worker-17"}
	id.Cluster = "00112233445566778899aabbccddeeff"
	s := c.Mint(id)
	got, err := c.Verify(s)
	if err != nil || got != id {
		t.Fatalf("Verify = %+v, %v", got, err)
	}
	if _, err := New(clusterkey.Fixed("k2")).Verify(s); !errors.Is(err, ErrForeign) {
		t.Errorf("Verify with another key = %v, want ErrForeign", err)
	}
	for i := range s {
		b := []byte(s)
		b[i] ^= 1
		if got, err := c.Verify(string(b)); err == nil {
			t.Errorf("flipping a bit of byte %d was accepted: %+v", i, got)
		} else if errors.Is(err, ErrForeign) && !strings.Contains(err.Error(), "corrupted") {
			// A bad signature more often means corruption than another cluster, so the message must say so.
			t.Errorf("flipping a bit of byte %d: %v", i, err)
		}
	}
	for i := range len(s) + 1 { // non-canonical encodings
		for _, x := range []string{"\n", "\r", "\r\n", " ", "=", "\x00"} {
			if bad := s[:i] + x + s[i:]; !rejected(c, bad) {
				t.Errorf("%q was accepted", bad)
			}
		}
	}
	for _, bad := range []string{"", "s_", "x_abc", s[:20], s + "AAAA"} {
		if _, err := c.Verify(bad); err == nil {
			t.Errorf("%q was accepted", bad)
		}
	}
}

func rejected(c *Codec, s string) bool {
	_, err := c.Verify(s)
	return err != nil
}

func FuzzVerify(f *testing.F) {
	c := New(clusterkey.Fixed("k1"))
	f.Add(c.Mint(core.Identity{Client: "a", TTL: time.Second}))
	f.Add("s_AAAA")
	f.Fuzz(func(t *testing.T, s string) {
		if id, err := c.Verify(s); err == nil && c.Mint(id) != s {
			t.Fatalf("%q verified, but differs from the token that Mint returns", s)
		}
	})
}

func TestPublic(t *testing.T) {
	id := core.Identity{Session: [16]byte{1, 2, 3}, Client: "c", TTL: time.Minute}
	s := New(clusterkey.Fixed("key")).Mint(id)
	if got, err := Public(s); err != nil || got != id.Session {
		t.Errorf("got %x, %v", got, err)
	}
	for _, bad := range []string{"", "s_", "s_AQ", s[2:], s + "!", "s_" + strings.Repeat("A", 2000)} {
		if _, err := Public(bad); err == nil {
			t.Errorf("Public(%.20q) succeeded, want an error", bad)
		}
	}
}

func TestKeyRotation(t *testing.T) {
	old, next := clusterkey.Generate(clusterkey.Primary), clusterkey.Generate(clusterkey.Staged)
	added := clusterkey.Keys{old, next}
	used, _ := added.Use(next.ID)
	ring, id := clusterkey.NewRing(added), core.Identity{Client: "a", TTL: time.Second}
	c, behind := New(ring), New(clusterkey.NewRing(added))
	before := c.Mint(id)
	if c.Replace(before) != "" {
		t.Error("a token of the primary key was replaced")
	}
	ring.Set(used)
	after := c.Replace(before)
	if got, err := c.Verify(before); err != nil || got != id || after != c.Mint(id) || c.RetiredUses() != 1 {
		t.Errorf("a token of the retired key: %v, %v, replaced by %q, counted %d", got, err, after, c.RetiredUses())
	}
	if _, err := behind.Verify(after); err != nil || behind.Replace(after) != "" {
		t.Errorf("a gateway that is one step behind must accept and keep the new token: %v", err)
	}
	ring.Set(used[1:])
	if _, err := c.Verify(before); !errors.Is(err, ErrForeign) || c.Replace(before) != after {
		t.Errorf("a token of the removed key must be rejected, but replaced on an open stream: %v", err)
	}
}
