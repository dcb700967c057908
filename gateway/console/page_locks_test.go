package console

import (
	"context"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/mortise-lock/mortise/gateway/api"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"google.golang.org/grpc/codes"
	"google.golang.org/protobuf/proto"
)

// endedHold is a service whose holds have all ended.
type endedHold struct{ service }

func (s endedHold) Call(ctx context.Context, c api.Caller, m api.Method, req proto.Message) (api.Response, error) {
	if m != lockv1.LockService_ForceRelease_FullMethodName {
		return s.service.Call(ctx, c, m, req)
	}
	f := &lockv1.Failure{
		Code: int32(codes.FailedPrecondition), Detail: &lockv1.ErrorDetail{Reason: reason.TokenNotCurrent},
	}
	return api.Response{}, f.Err()
}

func TestRepeatedReleaseSucceeds(t *testing.T) {
	w := httptest.NewRecorder()
	v := &visit{
		cfg: &Config{Service: endedHold{service{responses: map[string]proto.Message{
			"Describe": new(lockv1.DescribeResponse),
		}}}, ClusterName: func() string { return "prod" }},
		ctx: t.Context(), w: w, r: httptest.NewRequest(http.MethodPost, "/ui/release?name=x&token=7", nil),
	}
	v.release()
	if to := w.Header().Get("Location"); w.Code != http.StatusSeeOther || !strings.Contains(to, "released=7") {
		t.Errorf("got status %d and the location %q, want a redirect to the lock", w.Code, to)
	}
}

func TestPagesExplainState(t *testing.T) {
	minHold := &lockv1.DescribeResponse{Name: "x", DelayedMs: 86_400_000, MinHoldToken: 7, MinHoldOwner: "payouts"}
	held := &lockv1.DescribeResponse{Name: "x", Holders: []*lockv1.Holder{{Client: "worker", Token: 9}}}
	paused := &lockv1.DescribeResponse{Name: "x", Mode: lockv1.Mode_MODE_COUNTED, Waiters: 3, OverriddenLimit: 4,
		LimitSetting: &lockv1.LimitSetting{Pattern: "x*", Team: "search"}}
	losses := &placementv1.ListLossesResponse{ExpiriesSinceUnixMs: 1, AdminSinceUnixMs: 1}
	for kind, client := range []string{"worker", "", "web", "web"} {
		losses.Losses = append(losses.Losses, &placementv1.Loss{
			Kind: placementv1.LossKind(kind), Client: client, Hold: &lockv1.LostHold{Name: "x", Actor: "op"},
		})
	}
	type responses = map[string]proto.Message
	for _, c := range []struct {
		path      string
		responses responses
		want      []string
	}{
		{"lock?name=x", responses{"Describe": minHold}, []string{"payouts", "token=7\">End minimum hold"}},
		{"locks", responses{"List": &lockv1.ListResponse{Locks: []*lockv1.DescribeResponse{minHold}}},
			[]string{"minimum hold of payouts"}},
		{"lock?name=x", responses{"Describe": paused},
			[]string{">Paused<", "limit 0, from the setting x* in the file of team search", "passed the limit 4"}},
		{"locks", responses{"List": &lockv1.ListResponse{Locks: []*lockv1.DescribeResponse{paused}}},
			[]string{"paused by the limit of x*"}},
		{"release?name=x&token=7", responses{"Describe": minHold}, []string{"of payouts", "The work may run again"}},
		{"lock?name=x&why=1", responses{"Describe": held, "ListLosses": losses, "List": new(lockv1.ListResponse)},
			[]string{">running<"}},
		{"lock?name=x&why=1",
			responses{"Describe": held, "ListLosses": losses, "List": &lockv1.ListResponse{Restricted: true}},
			[]string{"no lock that you can see"}},
		{"lock?name=x", responses{"Describe": held}, []string{"Recent losses", "No response within"}},
		{"losses", responses{"ListLosses": losses},
			[]string{">a minimum hold<", ">a reservation<", "taken over", "Expiries before <time>1970"}},
		{"losses", responses{"ListLosses": new(placementv1.ListLossesResponse)}, []string{"unknown how far back"}},
		{"topology", responses{"PlacementStatus": &placementv1.PlacementStatusResponse{Leaders: []string{"n1 leads"}}},
			[]string{"n1 leads"}},
	} {
		synctest.Test(t, func(t *testing.T) {
			body := get(t, c.responses, Prefix+c.path, true)
			for _, part := range c.want {
				if !strings.Contains(body, part) {
					t.Errorf("%s lacks %q", c.path, part)
				}
			}
		})
	}
}
