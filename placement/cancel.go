package placement

import (
	"fmt"
)

// CancelCause is the reason for an automatic cancellation of an operator or migration. Its text is stable and starts
// the cancel reason in the map, so scripts and alerts may match it.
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
)

// With returns a cancel reason: the cause, ": " and the formatted details.
func (c CancelCause) With(format string, args ...any) string {
	return string(c) + ": " + fmt.Sprintf(format, args...)
}
