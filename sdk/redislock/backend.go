package redislock

import (
	"context"
	"fmt"
	"slices"

	"github.com/cespare/xxhash/v2"
	"github.com/mortise-lock/mortise/proto/fast"
)

// Backend is a fast.Backend on a set of Redis primaries. It is safe for concurrent use.
type Backend struct {
	primaries []*primary
}

var _ fast.Backend = (*Backend)(nil)

// New returns a backend that connects on demand, so an unreachable primary or a wrong password is reported by the first
// operation. The error lists every invalid field of cfg. The caller must call Close.
func New(cfg Config) (*Backend, error) {
	if err := cfg.validate(); err != nil {
		return nil, fmt.Errorf("redislock: invalid config: %w", err)
	}
	cfg.Sentinels = slices.Clone(cfg.Sentinels) // later connections read it
	b := new(Backend)
	for _, name := range cfg.Primaries {
		b.primaries = append(b.primaries, newPrimary(name, &cfg))
	}
	return b, nil
}

// Do implements fast.Backend. It fails once the primary has been silent for Config.Timeout, and an
// error names the primary. Redis stores only the token of a hold, so Result.Holder has no client name or age, and its
// token is 0 unless it equals op.Token.
func (b *Backend) Do(ctx context.Context, op fast.Op) (fast.Result, error) {
	if scripts[op.Verb] == "" {
		return fast.Result{}, fmt.Errorf("redislock: unknown verb %d", op.Verb)
	}
	return b.primaryOf(op.Name).do(ctx, op)
}

// PrimaryOf returns the element of Config.Primaries that stores the lock with the given full name. A service that still
// uses another lock library must use that primary for the name.
func (b *Backend) PrimaryOf(name string) string { return b.primaryOf(name).name }

// primaryOf returns the primary with the highest score for name. The score must never change, or old and new clients
// would not exclude each other.
func (b *Backend) primaryOf(name string) *primary {
	hash := xxhash.Sum64String(name)
	var best *primary
	var bestScore uint64
	for _, p := range b.primaries {
		if score := mix(hash ^ p.hash); best == nil || score > bestScore {
			best, bestScore = p, score
		}
	}
	return best
}

// mix is the finalizer of SplitMix64. It is a bijection, so primaries with distinct hashes never tie.
func mix(x uint64) uint64 {
	x = (x ^ x>>30) * 0xbf58476d1ce4e5b9
	x = (x ^ x>>27) * 0x94d049bb133111eb
	return x ^ x>>31
}

// Close closes all connections. It releases no locks, so close the clients that use b first.
func (b *Backend) Close() error {
	for _, p := range b.primaries {
		p.cancel(errClosed)
	}
	return nil
}
