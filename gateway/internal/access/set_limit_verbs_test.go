package access

import (
	"testing"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"google.golang.org/grpc/codes"
)

// The verb admin on a prefix is granted for pins. It must not let its holder pause that prefix.
func TestAdminOfPrefixCannotSetLimit(t *testing.T) {
	r := newRig(t)
	r.apply(entry("a", "a/", "admin"))
	r.expect(codes.PermissionDenied, certified("a"),
		&lockv1.SetLimitRequest{Name: "a/*", Limit: new(uint32(0)), Reason: "test"})
}
