package cli

import (
	"context"
	"errors"
	"fmt"
	"os/user"
	"strings"
	"time"

	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
	"github.com/spf13/cobra"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// placing makes a call that the leader of the meta shard answers. While there is
// none, which takes a second or two, it asks again.
func placing[Q, R any](ctx context.Context, a *app, doing string, q Q, ask func(placementv1.PlacementServiceClient, context.Context, Q, ...grpc.CallOption) (R, error)) (R, error) {
	end := time.Now().Add(a.timeout)
	for {
		var answer error
		r, err := call(ctx, a, doing, func(ctx context.Context, cc *grpc.ClientConn) (r R, _ error) {
			r, answer = ask(placementv1.NewPlacementServiceClient(cc), ctx, q)
			return r, answer
		})
		text := status.Convert(answer).Message()
		again := status.Code(answer) == codes.Unavailable && words(text) == text && !needsInit(answer) // a gateway's own words
		if !again || time.Now().Add(lookEvery).After(end) {
			return r, err
		}
		if err := a.rest(ctx, lookEvery); err != nil {
			return r, err
		}
	}
}

// placed is the state of placement with the map that it is about.
type placed struct {
	*placementv1.PlacementStatusResponse
	*placementv1.Map
}

// placement asks for the state of placement. A gateway's map may be a moment
// behind it, and is waited for.
func (a *app) placement(ctx context.Context, doing string) (placed, error) {
	st, err := placing(ctx, a, doing, &placementv1.PlacementStatusRequest{}, placementv1.PlacementServiceClient.PlacementStatus)
	if err != nil {
		return placed{}, err
	}
	for end := time.Now().Add(a.timeout); ; {
		m, err := a.placementMap(ctx, doing)
		if err != nil || m.Generation >= st.MapGeneration || time.Now().After(end) {
			return placed{st, m}, err
		}
		if err := a.rest(ctx, lookEvery/10); err != nil {
			return placed{}, err
		}
	}
}

func (a *app) placementMap(ctx context.Context, doing string) (*placementv1.Map, error) {
	r, err := call(ctx, a, doing, func(ctx context.Context, cc *grpc.ClientConn) (*placementv1.GetMapResponse, error) {
		return placementv1.NewPlacementServiceClient(cc).GetMap(ctx, &placementv1.GetMapRequest{Latest: true})
	})
	if r.GetPossiblyStale() {
		a.sayf("the meta shard's leader is unreachable; map generation %d may be out of date", r.Map.GetGeneration())
	}
	return r.GetMap(), err
}

// nodeNamed finds a node by its name, or else by its id; nil: there is none.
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
	return &Error{Kind: NotFound, Err: fmt.Errorf("there is no node %s", name), Next: "mortise node ls"}
}

// nameOf is a node's name, or its number once it has left the map.
func nameOf(m *placementv1.Map, id uint64) string {
	for _, n := range m.GetNodes() {
		if n.Id == id {
			return n.Name
		}
	}
	return fmt.Sprintf("node %d", id)
}

// namesOf never returns nil, which would be null in JSON.
func namesOf(m *placementv1.Map, ids []uint64) []string {
	names := make([]string, len(ids))
	for i, id := range ids {
		names[i] = nameOf(m, id)
	}
	return names
}

// stateName is what a node is for: active, draining or decommissioning.
func stateName(s placementv1.NodeState) string {
	if s == placementv1.NodeState_NODE_STATE_UNSPECIFIED {
		s = placementv1.NodeState_NODE_STATE_ACTIVE
	}
	return strings.ToLower(strings.TrimPrefix(s.String(), "NODE_STATE_"))
}

// author is who asks, as far as this machine knows.
func author() string {
	if u, err := user.Current(); err == nil && len(u.Username) <= 64 {
		return u.Username
	}
	return "somebody"
}

// orNext gives what a rule forbade another next step.
func orNext(err error, next string) error {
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
