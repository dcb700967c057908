package core

import (
	"testing"
	"time"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"google.golang.org/grpc/codes"
)

// A denied failover dial must not count against a later token refresh if the current stream recovered in between.
func TestDenialIsForgottenWhileHealthy(t *testing.T) {
	const ttl = 10 * time.Second
	denied := &lockv1.Failure{Code: int32(codes.Unauthenticated)}
	m := connManager{cfg: &Config{TTL: ttl, Endpoints: 1}, renewals: new(renewalLog), cur: &stream{established: true}}
	m.recordFailure(0, denied, true, time.Second)
	m.tick(2*time.Second, true, new(Output))
	if m.recordFailure(0, denied, true, 2*ttl) {
		t.Error("the first denial after a healthy period ended the session")
	}
	if !m.recordFailure(0, denied, true, 3*ttl) {
		t.Error("denials for a whole TTL did not end the session")
	}
}
