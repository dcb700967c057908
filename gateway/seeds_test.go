package gateway

import (
	"testing"

	"github.com/mortise-lock/mortise/internal/network/clusterkey"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
)

// A node of another cluster has taken over the address of the first seed, to which admin calls go.
func TestAdminCallsAvoidOtherCluster(t *testing.T) {
	own, ownListener := newFakeNode(t, clusterA)
	own.run(t, ownListener)
	other, otherListener := newFakeNode(t, "other")
	g := serve(t, Config{
		ClusterKeys: clusterkey.Fixed("0123456789abcdef"), Listen: "127.0.0.1:0",
		Seeds: []string{otherListener.Addr().String(), ownListener.Addr().String()},
	})
	other.run(t, otherListener)
	admin := placementv1.NewPlacementServiceClient(dialGateway(t, g))
	r, err := admin.ClusterStatus(t.Context(), &placementv1.ClusterStatusRequest{})
	if got := r.GetMap().GetClusterId(); got != clusterA {
		t.Errorf("got the status of cluster %q, error %v", got, err)
	}
}
