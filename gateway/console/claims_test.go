package console

import (
	"context"
	"fmt"
	"math"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/mortise-lock/mortise/gateway/api"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/internal/tenancy/policy"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
)

// claimCase is a page that must show the text want, and must not show the text never. Either may be empty.
type claimCase struct {
	name, path  string
	responses   responses
	want, never string
}

func checkClaims(t *testing.T, cases []claimCase, options ...func(*Config)) {
	for _, c := range cases {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				body := strings.Join(strings.Fields(get(t, c.responses, Prefix+c.path, true, options...)), " ")
				if !strings.Contains(body, c.want) {
					t.Errorf("the page lacks %q", c.want)
				}
				if c.never != "" && strings.Contains(body, c.never) {
					t.Errorf("the page claims %q", c.never)
				}
			})
		})
	}
}

// bubbleStart is the time at which the clock of synctest starts.
var bubbleStart = time.Date(2000, 1, 1, 0, 0, 0, 0, time.UTC).UnixMilli()

func listOf(locks ...*lockv1.DescribeResponse) responses {
	return responses{"List": &lockv1.ListResponse{Locks: locks}}
}

func TestLockPagesClaimOnlyWhatTheyKnow(t *testing.T) {
	reserved := &lockv1.DescribeResponse{Name: "x", Reservation: &lockv1.Reservation{
		Token: 7, Client: "web", Value: "<b>frozen", ReservedUnixMs: bubbleStart - 3_600_000,
	}}
	shared := &lockv1.DescribeResponse{Name: "x", Mode: lockv1.Mode_MODE_SHARED, HoldersOmitted: 500}
	for token := range uint64(1000) {
		shared.Holders = append(shared.Holders, &lockv1.Holder{Token: token + 1, Client: "reader"})
	}
	waited := &lockv1.DescribeResponse{Name: "x", Holders: shared.Holders[:3], Queue: []*lockv1.Waiter{{Session: "a"}}}
	free := responses{"Describe": &lockv1.DescribeResponse{Name: "x"}}
	checkClaims(t, []claimCase{
		{"outcome in the URL", "lock?name=x&released=1", responses{"Describe": reserved}, "", "has ended"},
		{"shared hold", "release?name=x&token=2", responses{"Describe": shared}, "still be running", "at once"},
		{"omitted hold", "release?name=x&token=1200", responses{"Describe": shared}, "Unknown", "already ended"},
		{"ended claim", "release?name=x&token=9", responses{"Describe": reserved}, "still reserved", ""},
		{"start of a reservation", "lock?name=x", responses{"Describe": reserved}, "1999-12-31T23:00:00Z", ""},
		{"start in a list", "locks", listOf(reserved), "1999-12-31T23:00:00Z", ""},
		{"value in a list", "locks", listOf(reserved), "&lt;b&gt;frozen", ""},
		{"holders of a lock", "lock?name=x", responses{"Describe": shared}, "1,400 more", ""},
		{"holders in a list", "locks", listOf(shared), "and 1,499 more", ""},
		{"holders before a waiter", "sessions?id=a", listOf(waited), "First holder", "Held by"},
		{"fast holder", "lock?name=x", free, "Free <small>in the strict tier", ""},
		{"fast waiter", "lock?name=x", free, "", "waits for this lock."},
		{"fast locks", "locks", listOf(), "No strict lock", ""},
		{"last page", "locks?page=x", listOf(), "No further", ""},
		{"last page of a session", "sessions?id=a&page=x", listOf(), "no further", ""},
		{"other teams", "locks", responses{"List": &lockv1.ListResponse{Restricted: true}}, "that you may read", ""},
	})
}

func TestFullListsSayWhatMayBeMissing(t *testing.T) {
	pools := func(listed int, truncated bool) responses {
		return responses{"Describe": &lockv1.DescribeResponse{
			Name: "x", Pools: slices.Repeat([]*lockv1.Pool{{Turn: "turn"}}, listed), PoolsTruncated: truncated,
		}}
	}
	holds := func(session string, omitted uint32) responses {
		return listOf(&lockv1.DescribeResponse{
			Name: "x", Holders: slices.Repeat([]*lockv1.Holder{{Session: session, Token: 1}}, 16),
			HoldersOmitted: omitted, Waiters: 1, Queue: []*lockv1.Waiter{{Session: "a"}},
		})
	}
	waits := func(total uint64) responses {
		return listOf(&lockv1.DescribeResponse{
			Name: "x", Waiters: total, Queue: slices.Repeat([]*lockv1.Waiter{{Session: "a"}}, 16),
		})
	}
	const more = "may have more"
	checkClaims(t, []claimCase{
		{"17 pools", "lock?name=x", pools(16, true), "More pools wait", "No client waits"},
		{"waiters of 17 pools", "lock?name=x", pools(16, true), "<small>or more</small></b>Waiters", ""},
		{"17 pools, all hidden", "lock?name=x", pools(0, true), "More pools wait", "No client waits"},
		{"list with hidden pools", "locks", listOf(&lockv1.DescribeResponse{PoolsTruncated: true}), ">pool<", ""},
		{"16 pools", "lock?name=x", pools(16, false), "", "More pools"},
		{"17 holds", "sessions?id=a", holds("a", 1), more, ""},
		{"16 holds", "sessions?id=a", holds("a", 0), "", more},
		{"holds of another session", "sessions?id=a", holds("b", 1), "", more},
		{"17 waits", "sessions?id=a", waits(17), more, ""},
		{"16 waits", "sessions?id=a", waits(16), "", more},
	})
}

func TestHealthyMentionsFindings(t *testing.T) {
	withFreeBytes := func(free uint64) responses {
		st := statusWithout(t)
		st.Health.State, st.Health.Summary = placementv1.HealthState_HEALTH_STATE_HEALTHY, "healthy"
		st.Nodes[0].DiskFreeBytes = free
		return responses{"ClusterStatus": st}
	}
	paused := withFreeBytes(1 << 30)
	paused["ClusterStatus"].(*placementv1.ClusterStatusResponse).Health.Summary = "healthy; the balancer is paused"
	checkClaims(t, []claimCase{
		{"longer summary", "", paused, "<p>the balancer is paused; 1 finding needs attention</p>", ""},
		{"finding", "", withFreeBytes(1 << 30), "healthy</strong> <p>1 finding needs attention</p>", ""},
		{"no finding", "", withFreeBytes(90 << 30), "healthy</strong>", "attention"},
		{"outage", "", responses{"ClusterStatus": statusWithout(t, 2)}, "unavailable</strong>", "attention"},
	})
}

func TestLossesSayWhatIsMissing(t *testing.T) {
	lock := &lockv1.DescribeResponse{Name: "a/1"}
	unnamed := responses{"Describe": lock, "ListLosses": &placementv1.ListLossesResponse{
		Losses: []*placementv1.Loss{{Holds: 1200, Unnamed: 1200, CommonPrefix: "a/", Hold: new(lockv1.LostHold)}},
	}}
	withheld := responses{"Describe": lock, "ListLosses": &placementv1.ListLossesResponse{WithheldUnixMs: 1}}
	revoked := responses{"ListLosses": &placementv1.ListLossesResponse{
		Losses: []*placementv1.Loss{{Hold: &lockv1.LostHold{Name: "x", Reason: lockv1.LostReason_LOST_REASON_REVOKED}}},
	}}
	checkClaims(t, []claimCase{
		{"unnamed", "losses", unnamed, `1,200 unnamed holds <small>under</small> <span class="name">a/<`, ""},
		{"unnamed at a lock", "lock?name=a/1", unnamed, "1,200 unnamed holds", ""},
		{"unnamed at another lock", "lock?name=a", unnamed, "", "unnamed"},
		{"withheld", "losses", withheld, "Possibly incomplete", "No recorded loss"},
		{"withheld at a lock", "lock?name=a/1", withheld, "Possibly incomplete", ""},
		{"no actor", "losses", revoked, "", "not renewed"},
		{"fast tier", "losses", revoked, "Strict holds", ""},
	})
}

func TestActivityClaimsOnlyWhatItKnows(t *testing.T) {
	type point = placementv1.HistoryPoint
	with := func(points ...*point) responses {
		return responses{
			"ClusterStatus": statusWithout(t), "GetHistory": &placementv1.GetHistoryResponse{Points: points},
			"Loads": new(placementv1.LoadsResponse), "GetUsage": new(placementv1.GetUsageResponse),
		}
	}
	node := &placementv1.NodePoint{AcquireRate: 5}
	paused := with(&point{UnixMs: 1000, AcquireRate: 100, Node: node},
		&point{UnixMs: 51_000, AcquireRate: 9, AfterGap: true, RatesUnknown: true, Node: node})
	restarted := with(&point{UnixMs: bubbleStart - 120_000}, &point{UnixMs: bubbleStart, HoldsExpired: 3})
	checkClaims(t, []claimCase{
		{"gap", "", paused, "acquires&#34;:[100,null,null]", ">9</p>"},
		{"gap of a node", "node?name=n1", paused, "acquires&#34;:[5,null,5]", ""},
		{"short history", "?period=1h", restarted, "3 <small>in 2 min", "in 1h"},
		{"fast tier", "", with(), "No recent acquires in the strict tier", ""},
	})
	checkClaims(t, []claimCase{
		{"quiet team", "load", with(), "None of your locks", "No acquires"},
		{"quiet client", "load", with(), "", "No recent traffic"},
	}, func(cfg *Config) {
		cfg.Identify = func(context.Context, api.Caller) (*policy.Identity, error) { return new(policy.Identity), nil }
	})
}

func TestTopologyIsComplete(t *testing.T) {
	st, pins := statusWithout(t), new(placementv1.ListPinsResponse)
	for _, prefix := range []string{"a/", "b/", "c/", "d/"} {
		s, pin := st.Map.Shards[1], &placementv1.Pin{Prefix: prefix, Region: "eu"}
		s.Owns = append(s.Owns, &placementv1.Selector{Prefix: prefix, HashLast: math.MaxUint64})
		for _, s := range st.Map.Shards[1:] {
			s.Owns[0].Excluded = append(s.Owns[0].Excluded, prefix)
		}
		st.Map.Pins, pins.Pins = append(st.Map.Pins, pin), append(pins.Pins, &placementv1.PinStatus{Pin: pin})
	}
	st.Map.Shards[2].SurvivesRegion = true
	moves := &placementv1.PlacementStatusResponse{
		Notes:     slices.Repeat([]string{"note"}, 17),
		Transfers: slices.Repeat([]*placementv1.PlannedChange{{}}, 33),
		Operators: slices.Repeat([]*placementv1.OperatorStatus{{Operator: new(placementv1.Operator)}}, 34),
		Events:    slices.Repeat([]*placementv1.PlacementEvent{{}}, 19),
	}
	pins.Suggestions = slices.Repeat([]*placementv1.PinSuggestion{{}}, 11)
	all := responses{
		"ClusterStatus": st, "ListPins": pins, "PlacementStatus": moves,
		"PlanBalance": &placementv1.PlanBalanceResponse{Notes: moves.Notes, Leaders: slices.Repeat([]string{"l"}, 25)},
		"List":        &lockv1.ListResponse{UnreachableShards: make([]uint32, 28)},
	}
	more := func(n int) string { return fmt.Sprintf(">%d more are not shown", n) }
	checkClaims(t, []claimCase{
		{"shard that survives its region", "topology", all, "2 lock shards", ""},
		{"shards of a pin", "topology", all, `d/</a> <td>eu <td class="text"><a href="shards?filter=1">1</a> <td`, ""},
		{"prefixes of a shard", "shards", all, "100% of b/ and 2 more", "of all names"},
		{"filter by prefix", "shards?filter=d/", all, "100% of d/", ""},
		{"moves", "topology", all, more(3), ""},
		{"events", "topology", all, more(4), ""},
		{"suggestions", "topology", all, more(6), ""},
		{"notes", "topology", all, more(7), ""},
		{"leaders of a plan", "plan", all, more(5), ""},
		{"notes of a plan", "plan", all, more(7), ""},
		{"unreachable shards", "locks", all, "and 8 more", ""},
	})
}
