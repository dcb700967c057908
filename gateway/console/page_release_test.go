package console

import (
	"context"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/mortise-lock/mortise/gateway/api"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/internal/tenancy/policy"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"google.golang.org/grpc/codes"
	"google.golang.org/protobuf/proto"
)

// endedHold is like service, but ForceRelease finds the hold ended unless it has a response.
type endedHold struct{ service }

func (s endedHold) Call(ctx context.Context, c api.Caller, m api.Method, req proto.Message) (api.Response, error) {
	if m != lockv1.LockService_ForceRelease_FullMethodName || s.responses[m.Name()] != nil {
		return s.service.Call(ctx, c, m, req)
	}
	f := &lockv1.Failure{
		Code: int32(codes.FailedPrecondition), Detail: &lockv1.ErrorDetail{Reason: reason.TokenNotCurrent},
	}
	return api.Response{}, f.Err()
}

func TestReleaseReportsItsOutcome(t *testing.T) {
	reserved := &lockv1.DescribeResponse{Name: "x", Reservation: &lockv1.Reservation{Token: 7}}
	for want, outcome := range map[string]proto.Message{
		"nothing to release. The lock is still reserved": nil,
		"Released the hold of worker with token 9": &lockv1.ForceReleaseResponse{
			HoldsReleased: 1, Released: []*lockv1.Holder{{Client: "worker", Token: 9}},
		},
		"Ended the reservation or minimum hold with token 9": &lockv1.ForceReleaseResponse{MinHoldEnded: true},
		"this request may have ended its hold":               new(lockv1.ForceReleaseResponse),
	} {
		w := httptest.NewRecorder()
		New(Config{
			Service: endedHold{service{responses: responses{
				"ClusterStatus": statusWithout(t), "ListLosses": new(placementv1.ListLossesResponse),
				"Describe": reserved, "ForceRelease": outcome,
			}}},
			Identify: func(context.Context, api.Caller) (*policy.Identity, error) {
				return policy.Unrestricted(""), nil
			},
			Unready: func() string { return "" }, ClusterName: func() string { return "" }, Logger: slog.Default(),
		}).ServeHTTP(w, httptest.NewRequest(http.MethodPost, "/ui/release?name=x&token=9", nil))
		body := w.Body.String()
		if !strings.Contains(body, want) || strings.Contains(body, "banner ok") != (outcome != nil) ||
			!strings.Contains(body, `data-page="lock?name=x"`) {
			t.Errorf("got status %d, want the lock's page with %q: %s", w.Code, want, body)
		}
	}
}
