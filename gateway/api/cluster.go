package api

import (
	"fmt"

	"github.com/mortise-lock/mortise/internal/observe/health"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"google.golang.org/grpc/codes"
)

// NoMapText explains why a gateway without a placement map serves nothing.
const NoMapText = "this gateway has no placement map yet; if the cluster is new, " + health.AwaitsInit

// ErrNoMap is the error of a request that needs a placement map or the cluster's ID before the gateway has either.
var ErrNoMap = (&lockv1.Failure{Code: int32(codes.Unavailable), Message: NoMapText,
	Detail: &lockv1.ErrorDetail{Reason: reason.NoMap, RetryAfterMs: 250}}).Err()

// CheckCluster returns an error unless every value of a request's lockv1.ClusterIDHeader equals id, which is "" until
// the gateway has a placement map.
func CheckCluster(id string, expected []string) error {
	for _, want := range expected {
		if err := lockv1.ValidateClusterID(want); err != nil {
			return (&lockv1.Failure{Code: int32(codes.InvalidArgument),
				Message: fmt.Sprintf("%s %v", lockv1.ClusterIDHeader, err),
				Detail:  &lockv1.ErrorDetail{Reason: reason.InvalidField, Field: lockv1.ClusterIDHeader}}).Err()
		}
		if id == "" {
			return ErrNoMap
		}
		if id != want {
			return (&lockv1.Failure{Code: int32(codes.FailedPrecondition),
				Message: fmt.Sprintf("the gateway serves cluster %s, but the client expects cluster %s", id, want),
				Detail:  &lockv1.ErrorDetail{Reason: reason.WrongCluster, Field: lockv1.ClusterIDHeader}}).Err()
		}
	}
	return nil
}
