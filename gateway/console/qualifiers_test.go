package console

import (
	"context"
	"testing"

	"github.com/mortise-lock/mortise/gateway/api"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/internal/tenancy/policy"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
)

func TestFiguresSayWhatTheyCover(t *testing.T) {
	st := statusWithout(t)
	all := responses{
		"ClusterStatus": st, "Loads": &placementv1.LoadsResponse{Nodes: []*placementv1.NodeLoad{
			{Node: st.Map.Nodes[0].Id, Reporting: true, Recent: new(placementv1.Rates)},
		}},
		"GetUsage": &placementv1.GetUsageResponse{Usage: []*placementv1.Usage{
			{Subject: "z/", Quota: &placementv1.Quota{Holds: new(uint32(1))}},
			{Subject: "y/", Holds: new(uint64(0)), Quota: &placementv1.Quota{Holds: new(uint32(2))}},
		}},
		"GetHistory": &placementv1.GetHistoryResponse{Points: []*placementv1.HistoryPoint{
			{UnixMs: 1000, Holds: 4, Waits: 2}, {UnixMs: 6000, Holds: 4, Waits: 2, RatesUnknown: true},
			{UnixMs: 11_000, Holds: 3, Waits: 1},
		}},
		"ListLosses": new(placementv1.ListLossesResponse),
	}
	checkClaims(t, []claimCase{
		{"unknown holds", "load", all, "unknown <small>/ 1", "0 <small>/ 1"},
		{"no holds", "load", all, "0 <small>/ 2", "unknown <small>/ 2"},
		{"dead gateways", "load", all, "reached a running gateway", ""},
		{"quotas of names", "load", all, "omits the quotas of names", ""},
		{"clients of the overview", "", all, "omits the quotas of names", ""},
		{"period of a node's rate", "topology", all, "over about 10 s", ""},
		{"period of a shard's rate", "shards", all, "over about 10 s", ""},
		{"held without a quorum", "", all, "held&#34;:[4,null,3]", ""},
		{"waiting without a quorum", "", all, "waiting&#34;:[2,null,1]", ""},
		{"failures", "", all, "<small>at running gateways", ""},
		{"losses", "losses", all, "only what the servers ended", ""},
	})
}

func TestMinimumHoldOfAHeldLock(t *testing.T) {
	held := func(mode lockv1.Mode, options *lockv1.HoldOptions) responses {
		return responses{"Describe": &lockv1.DescribeResponse{
			Name: "x", Mode: mode, Holders: []*lockv1.Holder{{Token: 7, Mode: mode, Options: options}},
		}}
	}
	const exclusive, form = lockv1.Mode_MODE_EXCLUSIVE, "release?name=x&token=7"
	minimum := held(exclusive, &lockv1.HoldOptions{MinHoldMs: 30_000})
	checkClaims(t, []claimCase{
		{"lock", "lock?name=x", minimum, "acquired with a minimum hold of 30", ""},
		{"form", form, minimum, "Ends with this release <small>acquired with a minimum hold of 30", ""},
		{"set after the grant", form, held(exclusive, nil), "Ends with this release, if", ""},
		{"shared", form, held(lockv1.Mode_MODE_SHARED, nil), "", "Minimum hold"},
	})
}

func TestEmptySession(t *testing.T) {
	checkClaims(t, []claimCase{
		{"whole cluster", "sessions?id=a", listOf(), `see <a href="losses">Losses</a>`, "that you may read"},
	})
	checkClaims(t, []claimCase{{"team", "sessions?id=a", listOf(), "that you may read", ""}}, func(cfg *Config) {
		cfg.Identify = func(context.Context, api.Caller) (*policy.Identity, error) { return new(policy.Identity), nil }
	})
}
