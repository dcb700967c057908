package core

import (
	"testing"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/shard"
)

// A shard must accept every request that a gateway accepts.
func TestBoundsMatchShard(t *testing.T) {
	for name, pair := range map[string][2]int64{
		"name":         {lockv1.MaxNameBytes, shard.MaxName},
		"client":       {lockv1.MaxClientBytes, shard.MaxClient},
		"reason":       {lockv1.MaxReasonBytes, shard.MaxText},
		"value":        {lockv1.MaxValueBytes, shard.MaxValue},
		"token":        {lockv1.MaxToken, shard.MaxCounter - 1},
		"shortest TTL": {int64(lockv1.MinTTL), shard.MinTTL},
		"longest TTL":  {int64(lockv1.MaxTTL), shard.MaxTTL},
		"wait":         {int64(lockv1.MaxWait), shard.MaxWait},
		"lock-delay":   {int64(lockv1.MaxLockDelay), shard.MaxLockDelay},
		"minimum hold": {int64(lockv1.MaxMinHold), shard.MaxMinHold},
	} {
		if pair[0] != pair[1] {
			t.Errorf("%s: the API's bound is %d, and the shard's %d", name, pair[0], pair[1])
		}
	}
}
