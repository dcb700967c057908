package core

import (
	"strings"
	"testing"
	"time"

	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"google.golang.org/grpc/codes"
)

func validTakeOver() *lockv1.TakeOverRequest {
	return &lockv1.TakeOverRequest{Name: "x", Token: 7, ReservationKey: 8, MinHoldMs: 1, Client: "c", Reason: "r"}
}

func TestInvalidTakeOvers(t *testing.T) {
	type request = *lockv1.TakeOverRequest
	w, id := newSim(14, 1, 3), 100
	w.boot()
	for field, changes := range map[string][]func(request){
		"name":  {func(q request) { q.Name = "" }},
		"token": {func(q request) { q.Token = 0 }, func(q request) { q.Token = 1 << 53 }},
		"reservation_key": {
			func(q request) { q.ReservationKey = 0 }, func(q request) { q.ReservationKey = 1 << 53 },
		},
		"min_hold_ms": {func(q request) { q.MinHoldMs = 0 }, func(q request) { q.MinHoldMs = 604_800_001 }},
		"client":      {func(q request) { q.Client = "" }, func(q request) { q.Client = "a\nb" }},
		"value":       {func(q request) { q.Value = strings.Repeat("v", lockv1.MaxValueBytes+1) }},
		"reason":      {func(q request) { q.Reason = "" }},
	} {
		for _, change := range changes {
			q := validTakeOver()
			change(q)
			id++
			if f := w.call(t, unaryID(id), q).Failure; reason.Of(f) != reason.InvalidField || f.Detail.Field != field {
				t.Errorf("invalid %s: got %v", field, f)
			}
		}
	}
}

// The first attempt has an unknown outcome. No failure of the retry may then be taken for a success.
func TestTakeOverIsRetried(t *testing.T) {
	taken := &lockv1.TakeOverResponse{Reservation: &lockv1.Reservation{Token: 9}}
	for want, second := range map[string]*nodev1.Response{
		"":                      {Result: &nodev1.Response_TakeOver{TakeOver: taken}},
		reason.ReservationEnded: reject(codes.FailedPrecondition, reason.ReservationEnded),
		// From a leader whose build does not know the operation.
		reason.Unimplemented: {Failure: invalid("op", "must be an operation that this node supports")},
	} {
		w, attempts := newSim(14, 1, 3), 0
		w.boot()
		w.reject = func(req *nodev1.Request) *nodev1.Response {
			if req.GetTakeOver() == nil {
				return nil
			}
			attempts++
			if attempts == 1 {
				return reject(codes.Unavailable, reason.OutcomeUnknown)
			}
			return second
		}
		w.begin(5, Call{Request: validTakeOver()})
		w.settleFor(5 * time.Second)
		if r := w.results[5]; len(r) != 1 || reason.Of(r[0].Failure) != want || attempts != 2 {
			t.Errorf("got %v after %d attempts, want %q after 2", r, attempts, want)
		}
	}
}
