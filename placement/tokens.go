package placement

import (
	"time"

	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
)

// MaxTokenFloor bounds the first fencing token of a cluster, exclusively. It leaves room for tokens to grow while they
// stay below 2^53.
const MaxTokenFloor = 1 << 52

// TokenClock returns the default token floor of a cluster that is created at now. It advances by 2^20 per second,
// faster than any shard issues tokens.
func TokenClock(now time.Time) uint64 { return uint64(max(now.Unix(), 0)) << 20 }

// TokenBound returns a number above all fencing tokens that the cluster has issued until now, including those of lost
// shards (M20). It assumes that the wall clock has not gone back.
func TokenBound(m *placementv1.Map, now time.Time) uint64 { return TokenClock(now) + m.TokenLead }

// TokenLead returns the smallest Map.TokenLead with which TokenBound reaches token at now.
func TokenLead(token uint64, now time.Time) uint64 { return token - min(token, TokenClock(now)) }
