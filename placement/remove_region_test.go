package placement

import (
	"slices"
	"strings"
	"testing"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"google.golang.org/protobuf/proto"
)

func TestRemoveRegion(t *testing.T) {
	m := threeRegions(t, 1) // shards 1, 2 and 3 are in ap, eu and us
	remove := &placementv1.RemoveRegionRequest{Region: "ap"}
	checkRoundTrip(t, remove)
	rejected := func(c Command, want string) {
		t.Helper()
		if res := apply(t, m, c); res.Rejected == nil || !strings.Contains(res.Rejected.Error(), want) {
			t.Fatalf("%+v: got %v, want %q", c, res.Rejected, want)
		}
	}
	rejected(&placementv1.RemoveRegionRequest{Region: "mars"}, "must have nodes")
	must(t, m, &placementv1.SetPinRequest{
		Prefix: "pay/", Region: "us", Fallbacks: &placementv1.Fallbacks{Regions: []string{"ap", "eu"}}, Actor: "ann",
	})
	rejected(remove, "2 of the pins")
	must(t, m, &placementv1.PromotePinCommand{
		Request: &placementv1.PromotePinRequest{Region: "eu", Actor: "ann"}, FromShards: []uint32{1},
	})
	rejected(remove, `such as "pay/"`) // pinned elsewhere, but not migrated
	must(t, m, &placementv1.PromotePinCommand{
		Request: &placementv1.PromotePinRequest{Prefix: "pay/", Region: "us", Actor: "ann"}, FromShards: []uint32{1},
	},
		&placementv1.BeginMoveCommand{Shard: 1, Leave: []uint64{
			m.Map().Shards[1].Replicas[0].Id, m.Map().Shards[1].Replicas[1].Id,
		},
			Actor: "ann"})

	before, copied := m.Map(), proto.CloneOf(m.Map())
	must(t, m, remove)
	got := m.Map()
	if ShardByID(got, 1) != nil || len(got.Shards) != 3 || len(got.Operators) != 0 || got.Shards[0].Region != "eu" ||
		!slices.Equal(got.Pins[1].Fallbacks, []string{"eu"}) {
		t.Errorf("got %v", got)
	}
	for _, n := range got.Nodes {
		if Active(n) == (n.Region == "ap") {
			t.Errorf("%s is %s", n.Name, StateName(n))
		}
	}
	if _, err := RouterFromMap(got); err != nil {
		t.Error(err)
	}
	if !proto.Equal(before, copied) {
		t.Error("a published map was modified")
	}
	if res := apply(t, m, remove); res.Changed || res.Rejected != nil {
		t.Errorf("repeated command: got %+v, want a no-op", res)
	}
}
