package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"os/user"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/mortise-lock/mortise/internal/network/rpc"
	"github.com/mortise-lock/mortise/internal/observe/health"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
)

// conn is the connection behind the clients in App.
type conn func(ctx context.Context, method string, req, resp proto.Message) error

// Invoke implements grpc.ClientConnInterface.
func (c conn) Invoke(ctx context.Context, method string, req, resp any, _ ...grpc.CallOption) error {
	return c(ctx, method, req.(proto.Message), resp.(proto.Message))
}

// NewStream fails, because no command uses a stream of these clients.
func (conn) NewStream(context.Context, *grpc.StreamDesc, string, ...grpc.CallOption) (grpc.ClientStream, error) {
	return nil, errors.ErrUnsupported
}

func (a *App) invoke(ctx context.Context, method string, req, resp proto.Message) error {
	return a.invokeRetrying(ctx, method, req, resp, responseLost)
}

// invokeDriver also retries while the meta shard has no leader. A change is applied once, and only if no other admin
// has changed the same object since the command read the map.
func (a *App) invokeDriver(ctx context.Context, method string, req, resp proto.Message) error {
	return a.invokeRetrying(rpc.NewRequest(ctx, a.seen.GetGeneration()), method, req, resp, func(err error) bool {
		return responseLost(err) || Responded(err)
	})
}

func (a *App) invokeRetrying(
	ctx context.Context, method string, req, resp proto.Message, transient func(error) bool,
) error {
	err := a.send(ctx, req, transient, func(ctx context.Context, cc *grpc.ClientConn) error {
		return cc.Invoke(ctx, method, req, resp)
	})
	if r, ok := resp.(interface{ GetMap() *placementv1.Map }); ok && err == nil {
		a.seen = r.GetMap()
	}
	return err
}

// Send is for a request that needs more than a call of App.Locks or App.Placement. do sends req to one gateway.
func (a *App) Send(ctx context.Context, req proto.Message, do func(context.Context, *grpc.ClientConn) error) error {
	return a.send(ctx, req, responseLost, do)
}

// send signs req and tries each endpoint. Once an attempt has failed with a transient error, it repeats that until the
// request timeout. If the outcome of a change remains unknown, the error says so.
func (a *App) send(
	ctx context.Context, req proto.Message, transient func(error) bool,
	do func(context.Context, *grpc.ClientConn) error,
) error {
	a.sign(req)
	end, retry := time.Now().Add(a.Timeout), false
	if d, ok := ctx.Deadline(); ok && d.Before(end) {
		end = d
	}
	for {
		err := a.Try(ctx, func(ctx context.Context, cc *grpc.ClientConn) error {
			err := do(ctx, cc)
			retry = retry || transient(err)
			if isChange(req) && mayHaveArrived(err) {
				a.unconfirmed = true
			}
			return err
		})
		if retry && status.Code(err) == codes.Unavailable && !needsInit(err) && time.Until(end) > PollInterval {
			if err = a.Sleep(ctx, PollInterval); err == nil {
				continue
			}
		}
		// A change of the policy can deny its own retry.
		e, ok := errors.AsType[*Error](err)
		if ok && a.unconfirmed && isChange(req) && Is(e, Unreachable, Interrupted, Denied) {
			e.Err = fmt.Errorf("%w; the change may still take effect", e.Err)
		}
		return err
	}
}

// Unconfirmed reports whether an attempt at a change has failed but may have taken effect. The response to a later
// attempt then tells the resulting state, but not what the command has changed.
func (a *App) Unconfirmed() bool { return a.unconfirmed }

// sign records the user and --reason in a request. If it has no field for the user, its reason names them.
func (a *App) sign(request proto.Message) {
	req := request.ProtoReflect()
	fields, text := req.Descriptor().Fields(), a.Reason
	if f := fields.ByName("actor"); f != nil {
		req.Set(f, protoreflect.ValueOfString(CurrentUser()))
	} else {
		text += " (by " + CurrentUser() + ")"
	}
	if f := fields.ByName("reason"); f != nil {
		req.Set(f, protoreflect.ValueOfString(text))
	}
}

// CurrentUser returns the local user name, for audit records.
func CurrentUser() string {
	if u, err := user.Current(); err == nil && len(u.Username) <= 64 {
		return u.Username
	}
	return "unknown"
}

// isChange reports whether a request changes the cluster.
func isChange(q any) bool {
	switch q := q.(type) {
	case interface{ GetDryRun() bool }:
		return !q.GetDryRun()
	case interface{ GetActor() string }, interface{ GetReason() string }, *placementv1.TransferLeaderRequest:
		return true
	}
	return false
}

// Try calls do with each gateway in turn until one returns a definitive response, so its RPCs must be safe to repeat.
// If all endpoints fail, it returns the most informative error, as an *Error. A signal cancels the call.
func (a *App) Try(ctx context.Context, do func(context.Context, *grpc.ClientConn) error) error {
	ctx, cancel := context.WithTimeout(ctx, a.Timeout)
	defer cancel()
	ctx, release := a.Interruptible(ctx)
	defer release()
	if a.clusterID != "" {
		ctx = metadata.AppendToOutgoingContext(ctx, lockv1.ClusterIDHeader, a.clusterID)
	}
	deadline, _ := ctx.Deadline()
	timeout := time.Until(deadline)
	var err error
	var at []string // the endpoints that failed with err
	for to := range a.targets(ctx) {
		limit := timeout
		if !to.last {
			limit /= 2 // a dead gateway may hang, so leave time for the remaining endpoints
		}
		failed := a.attempt(ctx, to, limit, do)
		switch best, rank := responseRank(err), responseRank(failed); {
		case len(at) == 0 || rank > best:
			err, at = failed, []string{to.endpoint}
		case rank == best:
			err, at = failed, slices.Compact(append(at, to.endpoint))
		}
		if ctx.Err() != nil || responseRank(failed) == rankDefinitive {
			break
		}
	}
	if Responded(err) { // if the cluster is uninitialized, report that as the root cause
		err = cmp.Or(a.uninitialized(ctx, target{endpoint: at[0]}), err)
	}
	if code := release(); code != 0 {
		return &Error{Kind: Interrupted, Code: code, Err: errors.New(a.Op + ": interrupted")}
	}
	if err == nil {
		return nil
	}
	return fromRPC(err, a.Op, at)
}

func (a *App) attempt(
	ctx context.Context, to target, limit time.Duration, do func(context.Context, *grpc.ClientConn) error,
) error {
	return a.withConnection(ctx, to, func(cc *grpc.ClientConn) error {
		ctx, cancel := context.WithTimeout(ctx, limit)
		defer cancel()
		return reason.ProxyErrorAsUnavailable(do(ctx, cc))
	})
}

// Ranks of an endpoint's response, from least to most informative.
const (
	rankNoConnection = iota // the connection failed
	rankTimeout             // the request timed out
	rankUnavailable         // a gateway explained why it cannot serve
	rankDefinitive          // success, or an error that every endpoint would return
)

func responseRank(err error) int {
	switch c := status.Code(err); {
	case c == codes.DeadlineExceeded:
		return rankTimeout
	case reason.FromError(err) == reason.WrongCluster, reason.FromError(err) == reason.FastBackend:
		return rankUnavailable
	case c != codes.Unavailable:
		return rankDefinitive
	case isGatewayMessage(status.Convert(err).Message()):
		return rankUnavailable
	case RPCText(err) == TimedOut:
		return rankTimeout
	}
	return rankNoConnection
}

// Responded reports whether err is a gateway's explanation of why it cannot serve.
func Responded(err error) bool { return responseRank(err) == rankUnavailable }

// mayHaveArrived reports whether a request that failed with err may nevertheless have been executed.
func mayHaveArrived(err error) bool {
	switch rank := responseRank(err); {
	case rank == rankNoConnection:
		return responseLost(err)
	case rank == rankDefinitive:
		return status.Code(err) == codes.Canceled
	}
	return !needsInit(err) && reason.FromError(err) != reason.WrongCluster
}

// responseLost reports whether an established connection broke during a call.
func responseLost(err error) bool {
	return status.Code(err) == codes.Unavailable && RPCText(err) == connectionLost
}

// uninitialized returns the gateway's error if it belongs to no cluster yet, and otherwise nil.
func (a *App) uninitialized(ctx context.Context, to target) error {
	err := a.attempt(ctx, to, time.Second, func(ctx context.Context, cc *grpc.ClientConn) error {
		_, err := placementv1.NewPlacementServiceClient(cc).GetMap(ctx, &placementv1.GetMapRequest{})
		return err
	})
	if needsInit(err) {
		return err
	}
	return nil
}

// Unready returns nil if a gateway reaches the leader of every shard in its region, and otherwise the cause.
func (a *App) Unready(ctx context.Context) (cause error) {
	for to := range a.targets(ctx) {
		var r *healthpb.HealthCheckResponse
		err := a.attempt(ctx, to, time.Second, func(ctx context.Context, cc *grpc.ClientConn) (err error) {
			q := &healthpb.HealthCheckRequest{Service: health.AllShardsService}
			r, err = healthpb.NewHealthClient(cc).Check(ctx, q)
			return err
		})
		switch {
		case err != nil:
			cause = cmp.Or(cause, err)
		case r.Status == healthpb.HealthCheckResponse_SERVING:
			return nil
		default:
			cause = cmp.Or(a.uninitialized(ctx, to),
				fmt.Errorf("gateway %s cannot reach every shard's leader", to.endpoint))
		}
	}
	return cause
}

// IsHostPort reports whether s is a host and a port other than 0.
func IsHostPort(s string) bool {
	host, port, err := net.SplitHostPort(s)
	if err != nil || host == "" || strings.ContainsAny(host, "/@?#") {
		return false
	}
	n, err := strconv.ParseUint(port, 10, 16)
	return err == nil && n > 0
}
