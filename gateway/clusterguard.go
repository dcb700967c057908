package gateway

import (
	"context"
	"fmt"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
)

// clusterGuard implements lockv1.ClusterIDHeader: it rejects requests meant for another cluster
// and reports this cluster's ID in responses.
type clusterGuard struct {
	// clusterID returns "" until the gateway has a placement map, and never changes afterwards.
	clusterID func() string
}

var errClusterUnknown = (&lockv1.Failure{Code: int32(codes.Unavailable), Message: noMapText,
	Detail: &lockv1.ErrorDetail{Reason: reason.NoMap, RetryAfterMs: 250}}).Err()

// check returns the cluster ID, and an error unless it equals every expected ID.
func (c clusterGuard) check(expected []string) (string, error) {
	id := c.clusterID()
	for _, want := range expected {
		if err := lockv1.ValidateClusterID(want); err != nil {
			return id, (&lockv1.Failure{Code: int32(codes.InvalidArgument),
				Message: fmt.Sprintf("%s %v", lockv1.ClusterIDHeader, err),
				Detail:  &lockv1.ErrorDetail{Reason: reason.InvalidField, Field: lockv1.ClusterIDHeader}}).Err()
		}
		if id == "" {
			return id, errClusterUnknown
		}
		if id != want {
			return id, (&lockv1.Failure{Code: int32(codes.FailedPrecondition),
				Message: fmt.Sprintf("the gateway serves cluster %s, but the client expects cluster %s", id, want),
				Detail:  &lockv1.ErrorDetail{Reason: reason.WrongCluster, Field: lockv1.ClusterIDHeader}}).Err()
		}
	}
	return id, nil
}

func (c clusterGuard) unary(ctx context.Context, req any, _ *grpc.UnaryServerInfo, h grpc.UnaryHandler) (any, error) {
	if _, err := c.check(metadata.ValueFromIncomingContext(ctx, lockv1.ClusterIDHeader)); err != nil {
		return nil, err
	}
	resp, err := h(ctx, req)
	// Read the ID again, since the handler may have waited for the first placement map.
	if id := c.clusterID(); id != "" {
		_ = grpc.SetHeader(ctx, metadata.Pairs(lockv1.ClusterIDHeader, id)) // fails only if the client is gone
	}
	return resp, err
}

func (c clusterGuard) stream(srv any, ss grpc.ServerStream, info *grpc.StreamServerInfo, h grpc.StreamHandler) error {
	id, err := c.check(metadata.ValueFromIncomingContext(ss.Context(), lockv1.ClusterIDHeader))
	if err != nil {
		return err
	}
	if id != "" {
		_ = ss.SetHeader(metadata.Pairs(lockv1.ClusterIDHeader, id)) // fails only if the client is gone
	} else if info.FullMethod == lockv1.LockService_Session_FullMethodName {
		// The cluster ID is not known yet. Headers cannot be sent later, so the client would never learn
		// which cluster its session belongs to.
		return errClusterUnknown
	}
	return h(srv, ss)
}
