package mortise

import (
	"context"
	"sync/atomic"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
)

// clusterBinding ties a client to one cluster: Config.ClusterID, or else the first that responds.
// Locks in different clusters do not exclude each other, so the ID never changes once set.
type clusterBinding struct{ id atomic.Pointer[string] }

// outgoing adds the expected cluster ID, if known, to a request's metadata.
func (b *clusterBinding) outgoing(ctx context.Context) context.Context {
	if id := b.id.Load(); id != nil {
		return metadata.AppendToOutgoingContext(ctx, lockv1.ClusterIDHeader, *id)
	}
	return ctx
}

// check binds the client to the cluster in a response header, or rejects the response. The gateway's
// own check is not enough, because requests sent before the first response carry no ID.
func (b *clusterBinding) check(header metadata.MD) error {
	for _, got := range header.Get(lockv1.ClusterIDHeader) {
		b.id.CompareAndSwap(nil, &got)
		if want := *b.id.Load(); got != want {
			st, err := status.Newf(codes.FailedPrecondition,
				"the gateway serves cluster %s, but the client expects cluster %s", got, want).
				WithDetails(&lockv1.ErrorDetail{Reason: reason.WrongCluster})
			if err != nil {
				return err
			}
			return st.Err()
		}
	}
	return nil
}
