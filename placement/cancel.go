package placement

import (
	"fmt"
)

// CancelCause is the cause of an automatic cancellation of an operator or migration. The CancelReason
// recorded in the map begins with this text, which is stable so that scripts and alerts can match it.
type CancelCause string

// Causes of automatic cancellations.
const (
	CancelStalled        CancelCause = "stalled"
	CancelTimeout        CancelCause = "timed out"
	CancelNoLeader       CancelCause = "shard unavailable"
	CancelTargetDown     CancelCause = "target node down"
	CancelTargetInactive CancelCause = "target node not active"
	CancelPinChanged     CancelCause = "pin changed"
	CancelQuorumLost     CancelCause = "quorum lost"
	// CancelNoCapacity also blocks the pins of a rehoming, which the planner would otherwise start again.
	CancelNoCapacity CancelCause = "destination full"
)

// With returns a cancel reason: the cause, ": " and the formatted details.
func (c CancelCause) With(format string, args ...any) string {
	return string(c) + ": " + fmt.Sprintf(format, args...)
}
