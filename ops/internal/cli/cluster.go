package cli

import (
	"context"
	"fmt"
	"time"

	"github.com/mortise-lock/mortise/gateway/api"
	"github.com/mortise-lock/mortise/internal/observe/diagnosis/collect"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"
)

// ClusterStatus returns the status of all nodes and shards. It needs no quorum.
func (a *App) ClusterStatus(ctx context.Context) (*placementv1.ClusterStatusResponse, error) {
	st, err := a.Placement.ClusterStatus(ctx, &placementv1.ClusterStatusRequest{})
	if err == nil && (st.Health == nil || len(st.Shards) != len(st.Map.GetShards())) {
		return nil, fmt.Errorf("%s: the server reports no health; it is older than this CLI", a.Op)
	}
	return st, err
}

// StatusIfAvailable is like ClusterStatus, for a command that is useful without the status. It returns nil if the call
// fails. It does not make the call for a tenant, because the gateway would record a denial.
func (a *App) StatusIfAvailable(ctx context.Context) *placementv1.ClusterStatusResponse {
	if r, err := a.Placement.GetMap(ctx, &placementv1.GetMapRequest{}); err != nil || r.Restricted {
		return nil
	}
	st, err := a.ClusterStatus(ctx)
	if err != nil {
		return nil
	}
	return st
}

// Map returns the whole placement map. It fails for a tenant, whose part would look like an empty cluster.
func (a *App) Map(ctx context.Context) (*placementv1.Map, error) {
	r, err := a.getMap(ctx)
	return a.wholeMap(r, err)
}

// CurrentMap is like Map, but waits up to the request timeout for a map that the meta shard's leader has confirmed.
func (a *App) CurrentMap(ctx context.Context) (*placementv1.Map, error) {
	for end := time.Now().Add(a.Timeout); time.Now().Before(end); {
		r, err := a.Placement.GetMap(ctx, &placementv1.GetMapRequest{Latest: true})
		if !r.GetPossiblyStale() || r.GetRestricted() {
			return a.wholeMap(r, err)
		}
		if err := a.Sleep(ctx, PollInterval); err != nil {
			return nil, err
		}
	}
	return nil, Errorf(Unreachable, "mortise cluster status", "%s: the meta shard has no leader that responds", a.Op)
}

func (a *App) wholeMap(r *placementv1.GetMapResponse, err error) (*placementv1.Map, error) {
	if r.GetRestricted() {
		return nil, Errorf(Denied, GrantHint, `%s requires a grant on the whole cluster (prefix "")`, a.Op)
	}
	return r.GetMap(), err
}

// VisibleMap is like Map, but returns a tenant's part of the map: regions, and the pins of its prefixes.
func (a *App) VisibleMap(ctx context.Context) (*placementv1.Map, error) {
	r, err := a.getMap(ctx)
	return r.GetMap(), err
}

func (a *App) getMap(ctx context.Context) (*placementv1.GetMapResponse, error) {
	r, err := a.Placement.GetMap(ctx, &placementv1.GetMapRequest{Latest: true})
	if r.GetPossiblyStale() {
		a.Logf("the meta shard's leader is unreachable; map generation %d may be out of date", r.Map.GetGeneration())
	}
	return r, err
}

// Collect is like Try, for a function of package collect.
func Collect[R any](ctx context.Context, a *App, read func(context.Context, collect.Invoke) (R, error)) (r R, _ error) {
	err := a.Try(ctx, func(ctx context.Context, cc *grpc.ClientConn) (err error) {
		r, err = read(ctx, func(ctx context.Context, method string, req proto.Message) (proto.Message, error) {
			resp := api.Method(method).ResponseType().New().Interface()
			return resp, cc.Invoke(ctx, method, req, resp)
		})
		return err
	})
	return r, err
}
