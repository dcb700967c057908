package core

import (
	"strings"
	"testing"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/reason"
)

// Every event that reports a loss passes the admin's identity and comment to the application.
func TestLossCarriesActorAndComment(t *testing.T) {
	hold := &lockv1.LostHold{
		Name: "n", Token: 9, Seq: 1, Reason: lockv1.LostReason_LOST_REASON_FORCED, Actor: "ops", Comment: "stuck",
	}
	for source, e := range map[string]*lockv1.SessionEvent{
		"push": {
			Event: &lockv1.SessionEvent_Lost{Lost: &lockv1.LostEvent{Shard: 1, Registration: 7, Epoch: 51, Hold: hold}},
		},
		"renewal": {Event: &lockv1.SessionEvent_Renewed{Renewed: &lockv1.RenewedEvent{Number: 1,
			Acks: []*lockv1.RenewAck{{Shard: 1, Registration: 7,
				Epoch: 51, Events: []*lockv1.EpochEvent{{Epoch: 51, Kind: &lockv1.EpochEvent_Lost{Lost: hold}}}}}}}},
		"revocation": {Event: &lockv1.SessionEvent_RegistrationEnded{
			RegistrationEnded: &lockv1.RegistrationEndedEvent{Shard: 1, Registration: 7,
				Reason: lockv1.LostReason_LOST_REASON_REVOKED, Actor: "ops", Comment: "stuck"}}},
	} {
		t.Run(source, func(t *testing.T) {
			r := newHarness(t)
			r.acquire("acquire 1")
			r.granted(1, 9, ttl, 7, "granted #1")
			r.out.Reset()
			r.s.Frame(r.now, r.id, &lockv1.SessionResponse{Events: []*lockv1.SessionEvent{e}}, &r.out)
			if n := len(r.out.Results); n != 1 {
				t.Fatalf("%d results: %q", n, r.effects())
			}
			x := r.out.Results[0]
			want := LostForced
			if source == "revocation" {
				want = LostRevoked
				if !r.out.Closed || !strings.Contains(r.out.Failure.GetMessage(), "ops") ||
					!strings.Contains(r.out.Failure.GetMessage(), "stuck") {
					t.Errorf("got session failure %v, want the actor and comment in it", r.out.Failure)
				}
			}
			if x.Kind != ResultLost || x.Lost != want || x.Actor != "ops" || x.Comment != "stuck" {
				t.Errorf("%+v", x)
			}
		})
	}
}

// A SESSION_ENDED rejection from one shard ends the session, even if the original notification was lost.
func TestSessionEndedInOneShard(t *testing.T) {
	r := newHarness(t)
	r.acquire("acquire 1")
	r.granted(1, 9, ttl, 7, "granted #1")
	r.acquire("acquire 2")
	r.out.Reset()
	r.s.Frame(r.now, r.id,
		&lockv1.SessionResponse{Events: []*lockv1.SessionEvent{{Event: &lockv1.SessionEvent_Ended{
			Ended: &lockv1.EndedEvent{Seq: 2,
				Reason: lockv1.EndReason_END_REASON_REJECTED,
				Failure: &lockv1.Failure{Code: 9, Message: "revoked",
					Detail: &lockv1.ErrorDetail{Reason: reason.SessionEnded}}}}}}}, &r.out)
	if !r.out.Closed || r.out.Failure.GetMessage() != "revoked" {
		t.Fatalf("got effects %q, want the session to end", r.effects())
	}
}
