package cli

import (
	"context"
	"strings"
	"sync/atomic"
	"testing"

	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
)

// An init that finds its work done succeeds, as often as a script runs it; one
// that asked for something else fails and says what.
func TestInitAgain(t *testing.T) {
	f := &fakeCluster{} // two nodes and one lock shard
	electing := &electing{fakeCluster: f}
	env := serve(t, f, electing)
	for line, why := range map[string]string{
		"":                                     "",
		"--shards 1 --nodes 1":                 "",
		"--shards 8":                           "it has 1 lock shard per region, not the 8 of --shards",
		"--nodes 3":                            "it has 2 nodes, not the 3 of --nodes",
		"--token-floor 9 --nodes 1":            "--token-floor can't be set any more",
		"--token-floor 0 --request-timeout 5s": "",
	} {
		s := run(t, env, strings.Fields("server init --yes "+line)...)
		if why == "" && (s.err != nil || !strings.Contains(s.errs, "is initialised already; nothing was changed") || !strings.HasSuffix(s.errs, "every shard serves\n")) {
			t.Errorf("%s: got %v, and %q", line, s.err, s.errs)
		}
		if why != "" && (s.err == nil || s.err.Kind != Failed || !strings.HasSuffix(s.err.Err.Error(), why)) {
			t.Errorf("%s: got %v, want %q", line, s.err, why)
		}
	}
	if n := electing.looks.Load(); n < 4 {
		t.Errorf("three inits looked %d times; the first look shows a shard without a leader", n)
	}
}

// electing is a cluster of which some shard, perhaps of another region than the gateway's,
// has a leader at the second look only.
type electing struct {
	*fakeCluster
	looks atomic.Int32
}

func (e *electing) ClusterStatus(context.Context, *placementv1.ClusterStatusRequest) (*placementv1.ClusterStatusResponse, error) {
	return statusOf(map[uint32]bool{0: true, 1: e.looks.Add(1) > 1}, nil), nil
}
