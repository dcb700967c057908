package access

import (
	"cmp"
	"context"
	"fmt"
	"strings"
	"time"
	"unicode"

	"github.com/mortise-lock/mortise/gateway/core"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/internal/tenancy/limit"
	"github.com/mortise-lock/mortise/internal/tenancy/policy"
	"github.com/mortise-lock/mortise/placement"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
)

// setLimitTimeout bounds a SetLimit, whose context has no deadline on a stream or over HTTP.
const setLimitTimeout = time.Minute

// setLimit changes the setting that the request names, and returns once all shards apply the change.
func (c call) setLimit(ctx context.Context) (proto.Message, error) {
	req := c.req.(*lockv1.SetLimitRequest)
	if f := checkSetLimit(req); f != nil {
		return nil, f.Err()
	}
	ctx, cancel := context.WithTimeout(ctx, setLimitTimeout)
	defer cancel()
	before, err := c.latestMap(ctx)
	if err != nil {
		return nil, err
	}
	if version := placement.VersionOf(before); version < limit.Version {
		if req.GetLimit() == 0 || limit.Stem(req.Name) != req.Name {
			return nil, failure(codes.Unimplemented, reason.Unimplemented, fmt.Sprintf("a pattern, a limit of 0 and "+
				"a removal need cluster version %d, but the cluster is at version %d: run mortise cluster upgrade "+
				"finalize", limit.Version, version)).Err()
		}
		return c.forward(ctx)
	}
	result := &lockv1.SetLimitResponse{Previous: limitIn(before, req.Name)}
	result.PreviousLimit = result.Previous.GetLimit()
	if result.Previous == nil {
		result.PreviousLimit = c.describeLimited(ctx, req.Name).GetLimit()
	}
	resp, err := c.next(ctx, placementv1.PlacementService_ChangeSettings_FullMethodName, c.limitChange(req))
	if err != nil {
		return nil, explainLimitChange(err)
	}
	if pending := resp.(*placementv1.ChangeSettingsResponse).PendingShards; len(pending) > 0 {
		return nil, failure(codes.Unavailable, reason.LimitsPending, limit.DescribePending(pending)).Err()
	}
	after, err := c.latestMap(ctx)
	if err != nil {
		return nil, err
	}
	result.Current, result.PermitsHeld = limitIn(after, req.Name), c.describeLimited(ctx, req.Name).GetPermitsHeld()
	return result, nil
}

// describeLimited returns the lock that a limit names, or nil for a pattern. It also returns nil if the shard is slow
// to respond, because the lock only adds details to the response.
func (c call) describeLimited(ctx context.Context, pattern string) *lockv1.DescribeResponse {
	if limit.Stem(pattern) != pattern {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	resp, _ := c.next(ctx, lockv1.LockService_Describe_FullMethodName, &lockv1.DescribeRequest{Name: pattern})
	lock, _ := resp.(*lockv1.DescribeResponse)
	return lock
}

func checkSetLimit(req *lockv1.SetLimitRequest) *lockv1.Failure {
	rule := limit.PermitsRule(int64(req.GetLimit()))
	switch {
	case req.Remove && req.Limit != nil:
		rule = "must not be set together with remove"
	case !req.Remove && req.Limit == nil:
		rule = limit.PermitsRule(-1) + ", and is required unless remove is set"
	}
	return cmp.Or(invalidField("name", limit.PatternRule(req.Name)), core.CheckReason(req.Reason),
		invalidField("limit", rule))
}

// invalidField returns nil if rule is empty.
func invalidField(field, rule string) *lockv1.Failure {
	if rule == "" {
		return nil
	}
	f := failure(codes.InvalidArgument, reason.InvalidField, field+" "+rule)
	f.Detail.Field, f.Detail.Rule = field, rule
	return f
}

// latestMap returns the meta leader's map, or the gateway's copy if that leader cannot be reached.
func (c call) latestMap(ctx context.Context) (*placementv1.Map, error) {
	resp, err := c.next(ctx, placementv1.PlacementService_GetMap_FullMethodName,
		&placementv1.GetMapRequest{Latest: true})
	r, _ := resp.(*placementv1.GetMapResponse)
	return r.GetMap(), err
}

// limitChange returns the change that the request stands for. The meta shard decides whether the verb force suffices,
// because a team can adopt a limit at any time.
func (c call) limitChange(req *lockv1.SetLimitRequest) *placementv1.ChangeSettingsRequest {
	forced := !c.identity.Allows(policy.Admin, "")
	s := placement.SettingOf(&placementv1.Limit{Pattern: req.Name, Permits: req.GetLimit(), Forced: forced})
	if req.Remove {
		s.Value = nil
	}
	actor := c.identity.Granting(policy.Force|policy.Admin, objectOf(req)).Name
	return &placementv1.ChangeSettingsRequest{
		Edits: []*placementv1.SettingEdit{{Setting: s}}, Forced: forced,
		Actor:  fitText(cmp.Or(actor, c.caller.String()), placement.MaxLabelBytes),
		Reason: fitText(req.Reason, placement.MaxReasonBytes),
	}
}

// fitText adapts a text to the history, whose rules are stricter than those of the audit log.
func fitText(text string, maxBytes int) string {
	return strings.Map(func(r rune) rune {
		if unicode.IsPrint(r) {
			return r
		}
		return ' '
	}, strings.ToValidUTF8(text[:min(len(text), maxBytes)], ""))
}

// explainLimitChange adds the reason that each failure of LockService has.
func explainLimitChange(err error) error {
	switch st := status.Convert(err); {
	case st.Code() == codes.InvalidArgument && placement.IsActorRefused(st.Message()):
		return failure(codes.PermissionDenied, reason.AccessDenied, "the "+st.Message()).Err()
	case st.Code() == codes.InvalidArgument:
		return failure(codes.InvalidArgument, reason.InvalidField, st.Message()).Err()
	case st.Code() == codes.Canceled:
		return failure(codes.Canceled, reason.Cancelled, st.Message()).Err()
	default:
		return failure(codes.Unavailable, reason.NoLeader,
			"the meta shard has not confirmed that the limit is stored: "+st.Message()).Err()
	}
}

// limitIn returns the setting that applies to all names of a pattern, or nil.
func limitIn(m *placementv1.Map, pattern string) *lockv1.LimitSetting {
	return limit.NewTable(placement.ActiveLimits(m)).Covering(pattern)
}
