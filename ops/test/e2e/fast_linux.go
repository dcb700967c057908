package e2e

import (
	"errors"
	"testing"

	mortise "github.com/mortise-lock/mortise/sdk"
	"github.com/mortise-lock/mortise/sdk/redislock"
)

// FastTier selects the fast tier.
var FastTier = mortise.WithTier(mortise.Fast)

// OpenRedis opens a Redis backend that is closed at the end of the test.
func OpenRedis(t *testing.T, cfg redislock.Config) *redislock.Backend {
	t.Helper()
	b, err := redislock.New(cfg)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { b.Close() })
	return b
}

// ExpectRefusal requires TryLock on the fast tier to fail with want, and returns the error.
func ExpectRefusal(t *testing.T, c *mortise.Client, name string, want error) error {
	t.Helper()
	_, err := c.TryLock(t.Context(), name, FastTier)
	if !errors.Is(err, want) {
		t.Fatalf("fast lock %s: got %v, want %v", name, err, want)
	}
	return err
}
