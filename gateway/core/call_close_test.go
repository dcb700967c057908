package core

import (
	"fmt"
	"testing"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
)

// A client that misses the notification of its revocation must not be granted a lock in a shard that it had not used.
func TestRevokeFencesUnusedShards(t *testing.T) {
	w := newSim(29, 2, 3)
	w.boot()
	c := w.open(1)
	c.hold(t, nameIn(w, 1))
	id, _ := plainSessions{}.Verify(c.sessionToken)
	a := w.call(t, 10, &lockv1.RevokeSessionRequest{Id: fmt.Sprintf("%x", id.Session[:]), Reason: "test"})
	if r, _ := a.Response.(*lockv1.RevokeSessionResponse); r.GetHoldsReleased() != 1 || r.GetShards() != 1 {
		t.Fatalf("revoke: %v, want one hold in one shard", a)
	}
	c.poll()
	c.acquire(nameIn(w, 2), 0)
	w.settle()
	if events := c.poll(); len(events) != 1 || events[0].GetEnded().GetFailure() == nil {
		t.Errorf("acquire after the revocation: got %v, want a rejection", events)
	}
}
