package console

import (
	"strings"
	"testing"
	"testing/synctest"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"google.golang.org/protobuf/proto"
)

type responses = map[string]proto.Message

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
	for _, c := range []struct {
		path      string
		responses responses
		want      []string
	}{
		{"lock?name=x", responses{"Describe": minHold}, []string{"payouts", "token=7\">End minimum hold"}},
		{"locks", responses{"List": &lockv1.ListResponse{Locks: []*lockv1.DescribeResponse{minHold}}},
			[]string{"minimum hold of payouts"}},
		{"lock?name=x", responses{"Describe": paused},
			[]string{">Paused<", "limit 0, from the setting x*, which team search owns", "passed the limit 4"}},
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
