package admincmd

import (
	"testing"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
)

func TestRegionHasLeft(t *testing.T) {
	other, lost, rejoined := &placementv1.Node{Id: 1, Region: "us"}, &placementv1.Node{Id: 2, Region: "eu"},
		&placementv1.Node{Id: 3, Region: "eu"}
	before := &placementv1.Map{Nodes: []*placementv1.Node{other, lost}, NextNodeId: 3}
	if regionHasLeft(before, before, "eu") {
		t.Error("the region has left although a lost node remains")
	}
	if !regionHasLeft(before, &placementv1.Map{Nodes: []*placementv1.Node{other, rejoined}}, "eu") {
		t.Error("a rejoined node counts as a lost one")
	}
}
