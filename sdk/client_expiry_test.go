package mortise

import (
	"context"
	"errors"
	"testing"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"google.golang.org/grpc/codes"
)

// A pooled connection may have been opened with a certificate that has since been renewed.
func TestUnaryRetriesExpiredCredentialOncePerGateway(t *testing.T) {
	cfg := Config{Endpoints: []string{"127.0.0.1:1", "127.0.0.1:2", "127.0.0.1:3"}}.WithDefaults()
	c := &clientState{cfg: cfg, pool: newPool(cfg)}
	defer c.pool.close()
	expired := &lockv1.Failure{
		Code: int32(codes.Unauthenticated), Detail: &lockv1.ErrorDetail{Reason: reason.CredentialExpired},
	}
	for failures, want := range []error{nil, nil, nil, nil, ErrDenied} {
		attempts := 0
		err := c.unary(t.Context(), 0, func(context.Context, lockv1.LockServiceClient) error {
			attempts++
			if attempts <= failures {
				return expired.Err()
			}
			return nil
		})
		if !errors.Is(err, want) {
			t.Errorf("after %d failures: got %v, want %v", failures, err, want)
		}
	}
}
