package placement

import (
	"testing"
	"time"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
)

// TestTokenMarkFollowsClock checks that recoveries and promotions raise the tokens, but not beyond the floor of a
// cluster that is installed right afterwards. Only a clock that has gone back causes a larger jump.
func TestTokenMarkFollowsClock(t *testing.T) {
	now := time.Unix(1_800_000_000, 0)
	m := threeRegions(t, 1)
	m.Map().TokenMark = TokenClock(now)
	commands := []func() Command{
		func() Command {
			return &placementv1.RecoverShardCommand{
				Shard: 2, Replica: m.Map().Shards[2].Replicas[0].Id, UnixUs: now.UnixMicro(),
			}
		},
		func() Command {
			return &placementv1.PromotePinCommand{
				Request: &placementv1.PromotePinRequest{Region: "us", Actor: "ann"}, FromShards: []uint32{1},
				UnixUs: now.UnixMicro(),
			}
		},
	}
	for _, step := range []time.Duration{time.Minute, time.Millisecond, -time.Hour} {
		for _, command := range commands {
			now = now.Add(step)
			before := m.Map().TokenMark
			must(t, m, command())
			mark := m.Map().TokenMark
			if step > 0 && mark != TokenClock(now) || step < 0 && mark < before+1<<32 ||
				TokenBound(m.Map(), now) <= mark {
				t.Errorf("%T after %v: the mark went from %d to %d at clock %d",
					command(), step, before, mark, TokenClock(now))
			}
		}
	}
}
