package history

import (
	"fmt"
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

// expire adds a sample in which a session has lost the given number of holds, of which some have a record.
func expire(r *Ring, i int, prefix string, holds, named uint64) {
	at, a := start.Add(time.Duration(i)*interval), new(placementv1.NodeActivity)
	for token := range max(named, 1) {
		l := lossAt(at, fmt.Sprint(prefix, token), token+1, lockv1.LostReason_LOST_REASON_EXPIRED)
		if named == 0 {
			l.Hold.Name, l.Hold.Token = "", 0
		}
		l.Session, l.Holds, l.CommonPrefix = fmt.Sprint(i), holds, prefix
		a.Losses, a.RecentLosses = a.Losses+1, append(a.RecentLosses, l)
	}
	r.Add(at, status(&placementv1.NodeStatus{Node: uint64(i), Activity: a}))
}

func count(r *placementv1.ListLossesResponse) (named, unnamed uint64) {
	for _, l := range r.Losses {
		unnamed += l.Unnamed
		if l.Hold.Name != "" {
			named++
		}
	}
	return named, unnamed
}

func TestLossesAccountForUnnamedHolds(t *testing.T) {
	var r, restarted Ring
	expire(&r, 0, "a/", 40, 4)
	expire(&r, 1, "b/", 3600, 0)
	expire(&r, 2, "c/", 7, 7)
	restarted.MergeLosses(r.Losses(""))
	for prefix, want := range map[string][2]uint64{
		"": {11, 3636}, "a": {4, 36}, "a/17": {0, 36}, "b/": {0, 3600}, "c/": {7, 0}, "d/": {0, 0},
	} {
		for _, ring := range []*Ring{&r, &restarted} {
			if named, unnamed := count(ring.Losses(prefix)); [2]uint64{named, unnamed} != want {
				t.Errorf("prefix %q: got %d named and %d unnamed holds, want %v", prefix, named, unnamed, want)
			}
		}
	}
}

func TestLargeSessionsDisplaceOnlyTheirNames(t *testing.T) {
	var r Ring
	expire(&r, 0, "small/", 1, 1)
	for i := range 10 {
		expire(&r, 1+i, "large/", 500, 500)
	}
	small, _ := count(r.Losses("small/"))
	named, unnamed := count(r.Losses("large/"))
	since := r.Losses("").ExpiriesSinceUnixMs
	if small != 1 || named > MaxLosses || named+unnamed != 5000 || since != start.UnixMilli() {
		t.Errorf("got %d small losses, and %d named and %d unnamed large ones", small, named, unnamed)
	}
}
