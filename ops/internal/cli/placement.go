package cli

import (
	"context"
	"errors"
	"fmt"
	"os/user"
	"time"

	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
	"github.com/spf13/cobra"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// callPlacement calls an RPC that the meta shard's leader serves. It retries until the request timeout while the
// meta shard has no leader.
func callPlacement[Q, R any](
	ctx context.Context, a *app, op string, q Q,
	send func(placementv1.PlacementServiceClient, context.Context, Q, ...grpc.CallOption) (R, error),
) (R, error) {
	end := time.Now().Add(a.timeout)
	for {
		var rpcErr error
		r, err := call(ctx, a, op, func(ctx context.Context, cc *grpc.ClientConn) (r R, _ error) {
			r, rpcErr = send(placementv1.NewPlacementServiceClient(cc), ctx, q)
			return r, rpcErr
		})
		again := status.Code(rpcErr) == codes.Unavailable && isGatewayMessage(status.Convert(rpcErr).Message()) &&
			!needsInit(rpcErr)
		if !again || time.Now().Add(pollInterval).After(end) {
			return r, err
		}
		if err := a.sleep(ctx, pollInterval); err != nil {
			return r, err
		}
	}
}

// placementState combines the placement driver's status with the placement map.
type placementState struct {
	*placementv1.PlacementStatusResponse
	*placementv1.Map
}

// placement fetches the placement driver's status, then waits up to the request timeout for a map that is at least as
// recent.
func (a *app) placement(ctx context.Context, op string) (placementState, error) {
	st, err := callPlacement(ctx, a, op, &placementv1.PlacementStatusRequest{},
		placementv1.PlacementServiceClient.PlacementStatus)
	if err != nil {
		return placementState{}, err
	}
	for end := time.Now().Add(a.timeout); ; {
		m, err := a.placementMap(ctx, op)
		if err != nil || m.Generation >= st.MapGeneration || time.Now().After(end) {
			return placementState{st, m}, err
		}
		if err := a.sleep(ctx, pollInterval/10); err != nil {
			return placementState{}, err
		}
	}
}

// placementMap returns the whole placement map. It fails for a tenant, whose part would look like an empty cluster.
func (a *app) placementMap(ctx context.Context, op string) (*placementv1.Map, error) {
	r, err := a.getMap(ctx, op)
	if r.GetRestricted() {
		return nil, &Error{
			Kind: Denied, Err: fmt.Errorf(`%s requires a grant on the whole cluster (prefix "")`, op), Next: grantHint,
		}
	}
	return r.GetMap(), err
}

// visibleMap is like placementMap, but returns a tenant's part of the map: regions, and the pins of its prefixes.
func (a *app) visibleMap(ctx context.Context, op string) (*placementv1.Map, error) {
	r, err := a.getMap(ctx, op)
	return r.GetMap(), err
}

func (a *app) getMap(ctx context.Context, op string) (*placementv1.GetMapResponse, error) {
	r, err := call(ctx, a, op, func(ctx context.Context, cc *grpc.ClientConn) (*placementv1.GetMapResponse, error) {
		return placementv1.NewPlacementServiceClient(cc).GetMap(ctx, &placementv1.GetMapRequest{Latest: true})
	})
	if r.GetPossiblyStale() {
		a.logf("the meta shard's leader is unreachable; map generation %d may be out of date", r.Map.GetGeneration())
	}
	return r, err
}

// nodeNamed looks up a node by name, then by ID. It returns nil if neither matches.
func nodeNamed(m *placementv1.Map, name string) *placementv1.Node {
	var found *placementv1.Node
	for _, n := range m.GetNodes() {
		if n.Name == name {
			return n
		}
		if fmt.Sprint(n.Id) == name {
			found = n
		}
	}
	return found
}

func noNode(name string) error {
	return &Error{Kind: NotFound, Err: fmt.Errorf("node %s not found", name), Next: "mortise node ls"}
}

// nodeName returns a node's name. Removed nodes are known only by ID.
func nodeName(m *placementv1.Map, id uint64) string {
	for _, n := range m.GetNodes() {
		if n.Id == id {
			return n.Name
		}
	}
	return fmt.Sprintf("removed node %d", id)
}

// nodeNamesOf maps node IDs to names. The result is never nil, which JSON would encode as null.
func nodeNamesOf(m *placementv1.Map, ids []uint64) []string {
	names := make([]string, len(ids))
	for i, id := range ids {
		names[i] = nodeName(m, id)
	}
	return names
}

// stateName returns a node's admin state: active, draining or decommissioning.
func stateName(s placementv1.NodeState) string {
	if s == placementv1.NodeState_NODE_STATE_UNSPECIFIED {
		s = placementv1.NodeState_NODE_STATE_ACTIVE
	}
	return enumName(s, "NODE_STATE_")
}

// currentUser returns the local user name, for audit records.
func currentUser() string {
	if u, err := user.Current(); err == nil && len(u.Username) <= 64 {
		return u.Username
	}
	return "unknown"
}

// withHint replaces the suggested next step of a rejected request. Unreachable and Interrupted errors are
// unchanged.
func withHint(err error, next string) error {
	if e, ok := errors.AsType[*Error](err); ok && e.Kind != Unreachable && e.Kind != Interrupted {
		e.Next = next
	}
	return err
}

// nodeFlag adds a flag that names a node.
func (a *app) nodeFlag(c *cobra.Command, to *string, name, usage string) {
	c.Flags().StringVar(to, name, "", usage)
	a.completeFlag(c, name, a.nodeNames)
}

// withUser appends the local user name to an audit reason.
func withUser(reason string) string {
	if u, err := user.Current(); err == nil {
		return reason + " (by " + u.Username + ")"
	}
	return reason
}
