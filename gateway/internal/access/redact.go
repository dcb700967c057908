package access

import (
	"cmp"
	"context"
	"slices"
	"strings"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/internal/tenancy/limit"
	"github.com/mortise-lock/mortise/internal/tenancy/policy"
	"github.com/mortise-lock/mortise/placement"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"google.golang.org/protobuf/proto"
)

// The default and the maximum number of rows in a load or usage report.
const (
	defaultRows = 20
	maxRows     = 1000
)

// forwardRedacted forwards the call, and replaces a successful response with the result of redact.
func forwardRedacted[R proto.Message](ctx context.Context, c call, redact func(R) R) (proto.Message, error) {
	resp, err := c.forward(ctx)
	if err == nil {
		resp = redact(resp.(R))
	}
	return resp, err
}

func shallowCopy[M proto.Message](m M) M {
	dst := m.ProtoReflect().New()
	for field, value := range m.ProtoReflect().Range {
		dst.Set(field, value)
	}
	return dst.Interface().(M)
}

// getMap returns the policy, the teams and the history only to admins and reviewers. Without access control it omits
// them if the map has a policy, which this gateway has yet to enforce.
func (c call) getMap(ctx context.Context) (proto.Message, error) {
	return forwardRedacted(ctx, c, func(r *placementv1.GetMapResponse) *placementv1.GetMapResponse {
		if c.req.(*placementv1.GetMapRequest).GetLimits() {
			r.Limits = slices.DeleteFunc(placement.ListLimits(r.Map), func(s *placementv1.LimitStatus) bool {
				return !c.identity.Allows(view, limit.Stem(s.Limit.Pattern))
			})
		}
		if !c.identity.Allows(view, "") {
			r.Map, r.Restricted = tenantMap(r.Map, c.identity), true
		} else if !c.identity.Allows(seeSettings, "") ||
			!c.snapshot.enforced && r.Map.GetSettings().GetPolicy() != nil {
			r.Map = placement.WithoutPolicy(r.Map)
		}
		return r
	})
}

// tenantMap returns the regions of the nodes and shards, and the pins that apply to the identity's names.
func tenantMap(m *placementv1.Map, id *policy.Identity) *placementv1.Map {
	out := &placementv1.Map{ClusterId: m.GetClusterId(), Generation: m.GetGeneration()}
	for _, n := range m.GetNodes() {
		out.Nodes = append(out.Nodes, &placementv1.Node{Id: n.Id, Name: n.Name, Region: n.Region, Zone: n.Zone})
	}
	for _, s := range m.GetShards() {
		out.Shards = append(out.Shards,
			&placementv1.Shard{Id: s.Id, Region: s.Region, SurvivesRegion: s.SurvivesRegion})
	}
	for _, pin := range m.GetPins() {
		if pin = tenantPin(pin, id); pin != nil {
			out.Pins = append(out.Pins, pin)
		}
	}
	return out
}

// tenantPin returns a pin within the identity's prefixes, the region of a pin that encloses one of them, or else nil.
func tenantPin(pin *placementv1.Pin, id *policy.Identity) *placementv1.Pin {
	switch {
	case id.Allows(view, pin.GetPrefix()):
		return pin
	case len(id.Prefixes(view, pin.GetPrefix())) > 0:
		return &placementv1.Pin{Prefix: pin.GetPrefix(), Region: pin.GetRegion(), SurvivesRegion: pin.SurvivesRegion}
	}
	return nil
}

func (c call) clusterStatus(ctx context.Context) (proto.Message, error) {
	return forwardRedacted(ctx, c, func(r *placementv1.ClusterStatusResponse) *placementv1.ClusterStatusResponse {
		r.Map = placement.WithoutPolicy(r.Map)
		return r
	})
}

// loads returns only a tenant's own hot names, without their share of the shard's load.
func (c call) loads(ctx context.Context) (proto.Message, error) {
	if c.identity.Allows(view, "") {
		return c.forward(ctx)
	}
	req := c.req.(*placementv1.LoadsRequest)
	limit := int(cmp.Or(req.Names, defaultRows))
	req.Names = max(req.Names, maxRows)
	return forwardRedacted(ctx, c, func(r *placementv1.LoadsResponse) *placementv1.LoadsResponse {
		own := func(names []*placementv1.NameLoad) (out []*placementv1.NameLoad) {
			for _, n := range names {
				if len(out) < limit && c.identity.Allows(view, n.Name) {
					n.Share = 0
					out = append(out, n)
				}
			}
			return out
		}
		return &placementv1.LoadsResponse{Names: own(r.Names), FastNames: own(r.FastNames)}
	})
}

// getUsage returns a tenant's own usage, or that of its prefixes.
func (c call) getUsage(ctx context.Context) (proto.Message, error) {
	if c.identity.Allows(view, "") {
		return c.forward(ctx)
	}
	req := c.req.(*placementv1.GetUsageRequest)
	limit, byPrefix := int(cmp.Or(req.Limit, defaultRows)), req.Scope == placementv1.QuotaScope_QUOTA_SCOPE_PREFIX
	req.Limit = max(req.Limit, maxRows)
	if !byPrefix {
		req.Subject = cmp.Or(req.Subject, c.identity.Name)
	}
	return forwardRedacted(ctx, c, func(r *placementv1.GetUsageResponse) *placementv1.GetUsageResponse {
		out, names := new(placementv1.GetUsageResponse), c.identity.Names()
		for _, u := range r.Usage {
			own := byPrefix && c.identity.Allows(view, u.Subject) || !byPrefix && slices.Contains(names, u.Subject)
			if own && len(out.Usage) < limit {
				out.Usage = append(out.Usage, u)
			} else if own {
				out.Omitted++
			}
		}
		return out
	})
}

func (c call) listPins(ctx context.Context) (proto.Message, error) {
	if c.identity.Allows(view, "") {
		return c.forward(ctx)
	}
	return forwardRedacted(ctx, c, func(r *placementv1.ListPinsResponse) *placementv1.ListPinsResponse {
		out := &placementv1.ListPinsResponse{Rtts: r.Rtts}
		for _, p := range r.Pins {
			if c.identity.Allows(view, p.Pin.GetPrefix()) {
				out.Pins = append(out.Pins, p)
			} else if pin := tenantPin(p.Pin, c.identity); pin != nil {
				out.Pins = append(out.Pins, &placementv1.PinStatus{Pin: pin})
			}
		}
		out.Callers = visible(r.Callers, c.identity)
		out.Suggestions = visible(r.Suggestions, c.identity)
		return out
	})
}

// listLosses returns the losses of a tenant's own locks. It omits the count of the session's other holds, which may
// have had other prefixes. Of unnamed holds that may belong to the tenant or to others, it reveals only the time.
func (c call) listLosses(ctx context.Context) (proto.Message, error) {
	if c.identity.Allows(view, "") {
		return c.forward(ctx)
	}
	return forwardRedacted(ctx, c, func(r *placementv1.ListLossesResponse) *placementv1.ListLossesResponse {
		out := &placementv1.ListLossesResponse{
			ExpiriesSinceUnixMs: r.ExpiriesSinceUnixMs, AdminSinceUnixMs: r.AdminSinceUnixMs,
		}
		for _, l := range r.Losses {
			name := l.Hold.GetName()
			if c.identity.Allows(view, cmp.Or(name, l.CommonPrefix)) {
				own := &placementv1.Loss{
					UnixMs: l.UnixMs, Client: l.Client, Session: l.Session, Hold: l.Hold, Holds: 1, Kind: l.Kind,
				}
				if name == "" {
					own.Holds, own.Unnamed, own.CommonPrefix = l.Holds, l.Unnamed, l.CommonPrefix
				}
				out.Losses = append(out.Losses, own)
			} else if name == "" && len(c.identity.Prefixes(view, l.CommonPrefix)) > 0 {
				out.WithheldUnixMs = max(out.WithheldUnixMs, l.UnixMs)
			}
		}
		return out
	})
}

// visible removes the rows whose prefix is not entirely within the identity's prefixes.
func visible[R interface{ GetPrefix() string }](rows []R, id *policy.Identity) []R {
	return slices.DeleteFunc(rows, func(r R) bool { return !id.Allows(view, r.GetPrefix()) })
}

// listStrictOnly returns the patterns that can match a name that the identity may acquire. It adds the
// identity's prefixes, so that a direct Redis client rejects the names whose patterns it cannot see.
func (c call) listStrictOnly(ctx context.Context) (proto.Message, error) {
	return forwardRedacted(ctx, c, func(r *lockv1.ListStrictOnlyResponse) *lockv1.ListStrictOnlyResponse {
		out := &lockv1.ListStrictOnlyResponse{Version: r.Version, Prefixes: c.identity.Prefixes(policy.Acquire, "")}
		for _, pattern := range r.Patterns {
			literal, _, wildcard := strings.Cut(pattern, "*")
			if c.identity.Allows(policy.Acquire, literal) ||
				wildcard && len(c.identity.Prefixes(policy.Acquire, literal)) > 0 {
				out.Patterns = append(out.Patterns, pattern)
			}
		}
		return out
	})
}
