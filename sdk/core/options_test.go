package core

import (
	"time"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
)

func delays(lockDelay, minHold time.Duration) *lockv1.HoldOptions {
	return &lockv1.HoldOptions{LockDelayMs: toMillis(lockDelay), MinHoldMs: toMillis(minHold)}
}
