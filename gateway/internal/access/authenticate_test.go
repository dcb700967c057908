package access

import (
	"fmt"
	"strings"
	"testing"

	"github.com/mortise-lock/mortise/gateway/api"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
)

func TestAuthorizationHeaderVariations(t *testing.T) {
	r := newRig(t, secretHash)
	r.apply(entry("a", "", "read"))
	for format, want := range map[string]string{
		"Bearer  %s": "<nil>", " bearer %s\r": "<nil>", "Bearer \ufeff%s": "<nil>",
		`Bearer "%s"`: "in quotes", `Bearer "%s.a.b"`: "in quotes", "Bearer Bearer %s": `starts with "Bearer"`,
		"Bearer %sx": "not in the policy", "%s": `must be "Bearer" and a token`,
	} {
		caller := api.Caller{Credential: api.Credential{Authorization: fmt.Sprintf(format, secret)}}
		if _, err := r.do(caller, &lockv1.DescribeRequest{Name: "x"}); !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("%q: got %v, want %s", format, err, want)
		}
	}
}
