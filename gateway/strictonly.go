package gateway

import (
	"github.com/mortise-lock/mortise/gateway/api"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"google.golang.org/grpc/codes"
)

// listStrictOnly serves the patterns from the cached map. Without a map it fails, because a client would take an empty
// list as permission for every name.
func (b backend) listStrictOnly() (api.Response, error) {
	m, _ := b.g.maps.get()
	if m == nil {
		return api.Response{}, reason.Error(codes.Unavailable, reason.NoMap, noMapText)
	}
	return api.Response{Message: &lockv1.ListStrictOnlyResponse{
		Patterns: m.Settings.GetStrictOnly().GetPatterns(), Version: m.Generation,
	}}, nil
}
