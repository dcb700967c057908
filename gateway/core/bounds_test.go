package core

import (
	"strings"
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
		"token":        {lockv1.MaxToken, shard.MaxCounter - 1},
		"key":          {lockv1.MaxReservationKey, shard.MaxCounter - 1},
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
	largest := &lockv1.HoldOptions{
		LockDelayMs: millis(lockv1.MaxLockDelay), MinHoldMs: millis(lockv1.MaxMinHold),
		Value: strings.Repeat("x", lockv1.MaxValueBytes),
	}
	o, f := encodeOptions(largest, lockv1.Mode_MODE_EXCLUSIVE)
	if f != nil || len(o) > shard.MaxOptions || o.LockDelay() != shard.MaxLockDelay ||
		o.MinHold() != shard.MaxMinHold || o.ValueBytes() != lockv1.MaxValueBytes {
		t.Errorf("the shard rejects or misreads the largest options: %v", f)
	}
}
