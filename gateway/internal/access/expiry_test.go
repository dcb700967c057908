package access

import (
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/mortise-lock/mortise/internal/tenancy/policy"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"google.golang.org/grpc/codes"
)

const day = 24 * time.Hour

func (r *rig) wantExpiring(when, want string) {
	r.t.Helper()
	var got []string
	for _, c := range r.ExpiringCredentials() {
		kind, _, _ := strings.Cut(c.Credential, " ")
		got = append(got, fmt.Sprint(c.Identity, " ", kind, " ", time.Until(time.UnixMilli(c.NotAfterUnixMs)),
			map[bool]string{true: " in use"}[c.InUse]))
	}
	if strings.Join(got, "; ") != want {
		r.t.Errorf("%s: got %q, want %q", when, got, want)
	}
}

func expiringToken(token string, left time.Duration) string {
	end := time.Now().Add(left).Format(time.RFC3339)
	return fmt.Sprintf("tokens {hash: %q expires: %q}", policy.HashToken(token), end)
}

func TestExpiringTokens(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r, old := newRig(t), expiringToken(secret, 13*time.Second)
		r.apply(`identities {name: "a" ` + old + `}`)
		r.wantExpiring("the only token", "a token 13s")
		r.apply(`identities {name: "a" ` + old + expiringToken("next", 15*day) + `}`)
		r.wantExpiring("with a successor", "")
		r.admit(bearer, lockv1.LockService_Acquire_FullMethodName)
		r.wantExpiring("a client still has the old token", "a token 13s in use")
		time.Sleep(time.Hour)
		r.wantExpiring("the client has gone", "")
		r.expect(codes.Unauthenticated, bearer, &lockv1.OpenSessionRequest{})
		r.wantExpiring("the client has returned", "a token -59m47s in use")
		time.Sleep(day)
		r.wantExpiring("the successor is due", "a token 335h0m0s")
		time.Sleep(14 * day)
		r.wantExpiring("nobody presents the expired tokens", "")
	})
}

func TestExpiringCertificates(t *testing.T) {
	for _, tc := range []struct {
		lifetime, left time.Duration
		want           string
	}{
		{365 * day, 2 * day, "a certificate 48h0m0s in use"},
		{365 * day, 15 * day, ""},
		{2 * day, 47 * time.Hour, "a certificate 47h0m0s in use"},
		{20 * day, 6 * day, ""},
		{day, time.Minute, ""},
	} {
		synctest.Test(t, func(t *testing.T) {
			r, caller := newRig(t), certified("a")
			r.apply(`identities {name: "a" certificates: "a"}`)
			cert := caller.Credential.Certificate
			cert.NotBefore, cert.NotAfter = time.Now(), time.Now().Add(tc.lifetime)
			_, stop := r.admit(caller, lockv1.LockService_Stream_FullMethodName).Watch(t.Context(), true)
			r.apply(`identities {name: "a" certificates: "a"} identities {name: "b" certificates: "b"}`)
			time.Sleep(tc.lifetime - tc.left)
			r.wantExpiring(fmt.Sprint("on a stream, with a lifetime of ", tc.lifetime), tc.want)
			stop()
			r.wantExpiring("after the stream", "")
			if len(r.uses.uses) > 0 {
				t.Errorf("still tracked: %v", r.uses.uses)
			}
		})
	}
}
