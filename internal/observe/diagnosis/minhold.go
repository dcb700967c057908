package diagnosis

import lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"

// MinHoldAtAcquire returns the minimum hold in milliseconds that a holder's acquire asked for, or 0 for a reservation.
// SetMinHold may have changed or added a minimum hold since, which no read reveals while the lock is held.
func MinHoldAtAcquire(h *lockv1.Holder) uint64 {
	if h.GetOptions().GetReservationKey() != 0 {
		return 0
	}
	return h.GetOptions().GetMinHoldMs()
}
