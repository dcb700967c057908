package host

import (
	"strings"
	"testing"

	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
)

func TestStartingNodeRecordsExit(t *testing.T) {
	t.Parallel()
	c := newTestCluster(t, 1)
	cluster, running := c.init(1).ClusterId, c.nodes[0]
	for name, tc := range map[string]struct {
		request *nodev1.ReportExitRequest
		want    string
	}{
		"member":        {&nodev1.ReportExitRequest{ClusterId: cluster, Node: 1, Reason: "x"}, "x"},
		"other cluster": {&nodev1.ReportExitRequest{ClusterId: "other", Node: 1, Reason: "x"}, ""},
		"unknown node":  {&nodev1.ReportExitRequest{ClusterId: cluster, Node: 9, Reason: "x"}, ""},
		"long reason": {
			&nodev1.ReportExitRequest{ClusterId: cluster, Node: 1, Reason: strings.Repeat("x", maxExitReason+1)}, "",
		},
	} {
		// A starting node has its identity and its log store, but neither a current map nor replicas.
		n := &Node{
			proc: running.proc, maps: &mapStore{storage: &running.storage},
			witness: &witness{exits: map[uint64]*nodev1.ReportExitRequest{}},
		}
		_, err := peerService{n: n}.ReportExit(t.Context(), tc.request)
		if got := n.witness.exitReason(tc.request.Node); got != tc.want {
			t.Errorf("%s: recorded %q with error %v, want %q", name, got, err, tc.want)
		}
	}
}
