package mortise

import (
	"context"
	"errors"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"github.com/mortise-lock/mortise/sdk/internal/memservice"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
)

// A pooled connection may have been opened with a certificate that has since been renewed.
func TestReadRetriesExpiredCredentialOnNewConnections(t *testing.T) {
	expired := &lockv1.Failure{
		Code: int32(codes.Unauthenticated), Detail: &lockv1.ErrorDetail{Reason: reason.CredentialExpired},
	}
	for failures, want := range []error{nil, nil, nil, ErrDenied} {
		withCluster(t, threeGateways, func(t *testing.T, b *testCluster) {
			var outdated []*grpc.ClientConn
			reject := grpc.WithChainStreamInterceptor(func(
				ctx context.Context, desc *grpc.StreamDesc, cc *grpc.ClientConn, method string, open grpc.Streamer,
				opts ...grpc.CallOption,
			) (grpc.ClientStream, error) {
				if len(outdated) < failures {
					outdated = append(outdated, cc)
				}
				if slices.Contains(outdated, cc) {
					return nil, expired.Err()
				}
				return open(ctx, desc, cc, method, opts...)
			})
			dial := []grpc.DialOption{grpc.WithContextDialer(b.dial), reject}
			c := b.open(Config{Endpoints: threeGateways, DialOptions: dial})
			if _, err := c.Describe(t.Context(), "x"); !errors.Is(err, want) {
				t.Errorf("after %d failures: got %v, want %v", failures, err, want)
			}
			if _, err := c.Describe(t.Context(), "x"); err != nil {
				t.Errorf("the next read got %v", err)
			}
		})
	}
}

// H8: a session without locks has no renewals, so it learns no new token while the cluster key is rotated.
func TestAcquireAfterAMissedKeyRotation(t *testing.T) {
	for _, tier := range []Tier{Strict, Fast} {
		withCluster(t, oneGateway, func(t *testing.T, b *testCluster) {
			c := b.open(Config{Endpoints: threeGateways}) // two are down
			fastGrant := b.lock(c, "fast", WithTier(Fast))
			time.Sleep(time.Minute)
			synctest.Wait()
			b.svc.With(func(m *memservice.Model, _ memservice.Time) { m.InvalidateTokens() })
			g := b.lock(c, "x", WithTier(tier))
			time.Sleep(time.Minute)
			synctest.Wait()
			requireHeld(t, g, fastGrant)
		})
	}
}
