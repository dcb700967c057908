package history

import (
	"testing"
	"time"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"google.golang.org/protobuf/proto"
)

func lossAt(at time.Time, name string, token uint64, why lockv1.LostReason) *placementv1.Loss {
	return &placementv1.Loss{UnixMs: at.UnixMilli(), Hold: &lockv1.LostHold{Name: name, Token: token, Reason: why}}
}

// forcedAt returns the activity of a follower that has applied one forced release.
func forcedAt(at time.Time) *placementv1.NodeActivity {
	forced := lossAt(at, "forced", 1, lockv1.LostReason_LOST_REASON_FORCED)
	return &placementv1.NodeActivity{AdminLosses: 1, RecentAdminLosses: []*placementv1.Loss{forced}}
}

func TestExpiriesDisplaceNoForcedRelease(t *testing.T) {
	var r Ring
	r.Add(start, status())
	at := start.Add(time.Second)
	leader := forcedAt(at)
	leader.Losses = 3 * MaxLosses
	for i := range uint64(MaxLosses) {
		leader.RecentLosses = append(leader.RecentLosses, lossAt(at, "a", 2+i, lockv1.LostReason_LOST_REASON_EXPIRED))
	}
	r.Add(start.Add(interval), status(
		&placementv1.NodeStatus{Node: 1, Activity: leader}, &placementv1.NodeStatus{Node: 2, Activity: forcedAt(at)}))
	got := r.Losses("forced")
	if len(got.Losses) != 1 || got.AdminSinceUnixMs != start.UnixMilli() || got.ExpiriesSinceUnixMs <= at.UnixMilli() {
		t.Errorf("got %v, want one forced release, and expiries that are complete only after %d", got, at.UnixMilli())
	}
}

func TestMergeFillsGap(t *testing.T) {
	var witness, absent Ring
	witness.Add(start, status())
	absent.Add(start, status())
	witness.Add(start.Add(interval), status(&placementv1.NodeStatus{Activity: forcedAt(start.Add(time.Second))}))
	later := start.Add(time.Minute)
	absent.Add(later, status(&placementv1.NodeStatus{Activity: &placementv1.NodeActivity{AdminLosses: 1}}))
	if got := absent.Losses(""); got.AdminSinceUnixMs != later.UnixMilli() || absent.Gaps() != 1 {
		t.Errorf("got %v and %d gaps, want a gap until %d", got, absent.Gaps(), later.UnixMilli())
	}
	for name, r := range map[string]*Ring{"with a gap": &absent, "after a restart": new(Ring)} {
		r.MergeLosses(witness.Losses(""))
		r.MergeLosses(witness.Losses(""))
		r.MergeLosses(new(placementv1.ListLossesResponse)) // from a node that has just started
		if got, want := r.Losses(""), witness.Losses(""); !proto.Equal(got, want) {
			t.Errorf("%s: got %v, want %v", name, got, want)
		}
	}
}
