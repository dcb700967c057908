package memservice

import (
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"google.golang.org/grpc/codes"
	"google.golang.org/protobuf/proto"
)

// A minHold is the latest minimum hold of a lock. With a key it is a reservation.
type minHold struct {
	end        Time
	token, key uint64
	seq        uint64 // of the latest change; a reservation ignores it
	client     string
	value      string // shown only for a reservation
}

// reservation returns the running reservation of a lock, or nil.
func (m *Model) reservation(name string) *lockv1.Reservation {
	h := m.minHolds[name]
	if h.key == 0 || h.end <= m.now {
		return nil
	}
	return &lockv1.Reservation{
		Handle: lockv1.FormatHandle(name, h.token, h.key), Client: h.client, RemainingMs: toMillis(h.end - m.now),
		Token: h.token, Value: h.value,
	}
}

// checkReservation returns the rejection of a new acquire that does not fit the lock's reservation, or nil.
func (m *Model) checkReservation(r *lockv1.AcquireRequest) *lockv1.Failure {
	h, claim := m.minHolds[r.Name], r.Options.GetClaim()
	switch reserved := h.key != 0 && m.now < h.end; {
	case claim != 0 && (!reserved || claim != h.token || r.Options.ReservationKey != h.key):
		return failure(codes.FailedPrecondition, reason.ReservationEnded)
	case reserved && r.Mode == lockv1.Mode_MODE_COUNTED:
		return failure(codes.FailedPrecondition, reason.ModeConflict)
	}
	return nil
}

// setMinHold changes a minimum hold, or extends or ends a reservation.
func (m *Model) setMinHold(r *lockv1.SetMinHoldRequest) proto.Message {
	now := m.now
	h, end := m.minHolds[r.Name], now+fromMillis(r.MinHoldMs)
	current := r.Token == h.token && now < h.end
	if h.key != 0 {
		_, current = m.Lease(r.Name, r.Token)
	}
	switch {
	case !current:
		return failure(codes.FailedPrecondition, reason.TokenNotCurrent)
	case h.key == 0:
		if r.Seq > h.seq {
			h.end, h.seq = end, r.Seq
		}
	case r.MinHoldMs == 0:
		h.end = now
	case h.end <= now:
		return failure(codes.FailedPrecondition, reason.ReservationEnded)
	default:
		h.end = max(h.end, end)
	}
	m.minHolds[r.Name] = h
	return &lockv1.SetMinHoldResponse{}
}
