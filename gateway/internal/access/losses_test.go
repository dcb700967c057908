package access

import (
	"testing"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"google.golang.org/protobuf/proto"
)

func TestTenantLearnsOfUnnamedLosses(t *testing.T) {
	r := newRig(t)
	r.apply(`identities {name: "a" certificates: "a" grants {prefix: "team/a/" verbs: "read"}}`)
	unnamed := func(at int64, prefix string) *placementv1.Loss {
		return &placementv1.Loss{
			UnixMs: at, Client: "w", Hold: new(lockv1.LostHold), Holds: 36, Unnamed: 36, CommonPrefix: prefix,
		}
	}
	r.call = func(proto.Message) proto.Message {
		return &placementv1.ListLossesResponse{
			Losses: []*placementv1.Loss{unnamed(3, "team/b/"), unnamed(2, "team/"), unnamed(1, "team/a/job-")},
		}
	}
	want := &placementv1.ListLossesResponse{Losses: []*placementv1.Loss{unnamed(1, "team/a/job-")}, WithheldUnixMs: 2}
	const method = placementv1.PlacementService_ListLosses_FullMethodName
	got, err := r.admit(certified("a"), method).Serve(t.Context(), method, new(placementv1.ListLossesRequest), r.serve)
	if !proto.Equal(got, want) {
		t.Errorf("got %v, %v, want %v", got, err, want)
	}
}
