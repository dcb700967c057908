package placement

import (
	"time"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/shard"
)

// MaxTokenFloor bounds the first fencing token of a cluster, exclusively. It leaves room for tokens to grow while they
// stay below 2^53.
const MaxTokenFloor = 1 << 52

// The jumps of the token mark when the clock is behind it, and so says nothing about the grants since. That of a
// promotion exceeds the grants that a shard makes in years. A recovery can use a smaller one, because it also has the
// survivor's counter.
const (
	blindRecoveryJump  = shard.RecoveryJump
	blindPromotionJump = 1 << 40
)

// TokenClock returns the default token floor of a cluster that is created at now. It advances by 2^20 per second,
// faster than any shard issues tokens.
func TokenClock(now time.Time) uint64 {
	return uint64(max(now.Unix(), 0))<<20 + uint64(now.Nanosecond()/1000)
}

// TokenBound returns a number above all fencing tokens that the cluster has issued until now, including those of lost
// shards (M20).
func TokenBound(m *placementv1.Map, now time.Time) uint64 {
	return tokenBound(m, now, blindRecoveryJump)
}

func tokenBound(m *placementv1.Map, now time.Time, blindJump uint64) uint64 {
	if bound := TokenClock(now) + m.TokenLead; bound > m.TokenMark {
		return bound
	}
	return m.TokenMark + blindJump
}

// TokenLead returns the amount by which token is ahead of the clock at now.
func TokenLead(token uint64, now time.Time) uint64 { return token - min(token, TokenClock(now)) }
