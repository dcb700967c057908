package nodev1

import (
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// NotLeader returns FAILED_PRECONDITION with hint as a detail, for a call that only a shard's leader can serve.
func NotLeader(hint *LeaderHint) error {
	st := status.Newf(codes.FailedPrecondition, "this node does not lead shard %d; node %d does", hint.Shard, hint.Node)
	if hint.Node == 0 {
		st = status.Newf(codes.FailedPrecondition, "this node does not lead shard %d; the leader is unknown",
			hint.Shard)
	}
	if with, err := st.WithDetails(hint); err == nil {
		st = with
	}
	return st.Err()
}

// HintedLeader returns the leader's node ID from a NotLeader error, or 0.
func HintedLeader(err error) uint64 {
	for _, d := range status.Convert(err).Details() {
		if hint, ok := d.(*LeaderHint); ok {
			return hint.Node
		}
	}
	return 0
}
