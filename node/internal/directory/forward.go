package directory

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/mortise-lock/mortise/internal/network/rpc"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/placement"
	"github.com/mortise-lock/mortise/placement/driver"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
)

// forwardedKey is the gRPC metadata key that marks a forwarded call. A call is forwarded at most once.
const forwardedKey = "mortise-forwarded"

// IsForwarded reports whether another node has forwarded the incoming call.
func IsForwarded(ctx context.Context) bool {
	return len(metadata.ValueFromIncomingContext(ctx, forwardedKey)) > 0
}

// MarkForwarded returns the context for a call that its receiver must not forward again.
func MarkForwarded(ctx context.Context) context.Context {
	return metadata.AppendToOutgoingContext(rpc.ForwardRequest(ctx), forwardedKey, "1")
}

// ForwardToMetaLeader is the interceptor of the node's unary calls. A handler that needs the meta shard's leader
// returns driver.ErrNotLeader on other nodes, and the call is then forwarded.
func (p *Directory) ForwardToMetaLeader(
	ctx context.Context, q any, info *grpc.UnaryServerInfo, handler grpc.UnaryHandler,
) (any, error) {
	return CallMetaLeader(ctx, p, info.FullMethod, q, handler)
}

// CallMetaLeader handles a request on the meta shard's leader. If the local handler returns driver.ErrNotLeader, it
// sends the request to all other nodes that host the meta shard; only the leader executes it.
func CallMetaLeader[Q, R any](
	ctx context.Context, p *Directory, method string, q Q, local func(context.Context, Q) (R, error),
) (zero R, _ error) {
	none, err := local(ctx, q)
	if !errors.Is(err, driver.ErrNotLeader) {
		return none, err
	}
	m := p.Maps.Get()
	if m == nil {
		return zero, p.NoClusterError()
	}
	err = status.Error(codes.Unavailable, "the meta shard has no leader: "+
		"placement is unavailable; mortise cluster status shows whether lock shards are affected")
	if IsForwarded(ctx) {
		return zero, err
	}
	ctx = MarkForwarded(ctx)
	// Call all candidates in parallel, since a partitioned one blocks until the deadline. Reserve a fifth of the
	// remaining time, so that the client gets an explanation instead of a timeout.
	var cancel context.CancelFunc
	if end, ok := ctx.Deadline(); ok {
		ctx, cancel = context.WithDeadline(ctx, end.Add(-time.Until(end)/5))
	} else {
		ctx, cancel = context.WithCancel(ctx)
	}
	defer cancel()
	type result struct {
		v   R
		err error
	}
	nodes := slices.DeleteFunc(slices.Clone(m.Shards[0].Replicas), func(r *placementv1.Replica) bool {
		return placement.NodeByID(m, r.Node).Name == p.Proc.Config.Name
	})
	results := make(chan result, len(nodes))
	for _, to := range nodes {
		go func() {
			// Even the nil response of the local handler has the method's type.
			v := any(none).(proto.Message).ProtoReflect().New().Interface()
			results <- result{v.(R), p.ConnByID(to.Node).Invoke(ctx, method, q, v)}
		}()
	}
	for range nodes {
		select {
		case a := <-results:
			if ctx.Err() == nil && status.Code(a.err) != codes.Unavailable {
				return a.v, a.err
			}
		case <-ctx.Done():
			return zero, status.Error(codes.Unavailable, "the meta shard has no leader that this node can reach: "+
				"mortise cluster status shows whether lock shards are affected")
		}
	}
	return zero, err
}
