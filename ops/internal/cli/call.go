package cli

import (
	"context"
	"errors"
	"net"
	"strconv"
	"time"

	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
)

// call runs an RPC against each endpoint in turn until one returns a definitive response, so the RPC must be
// safe to repeat. If all endpoints fail, it returns the most informative error. A signal cancels the call. op
// names the operation in error messages.
func call[R any](
	ctx context.Context, a *app, op string, do func(context.Context, *grpc.ClientConn) (R, error),
) (R, error) {
	ctx, cancel := context.WithTimeout(ctx, a.timeout)
	defer cancel()
	ctx, release := a.interruptible(ctx)
	defer release()
	if a.clusterID != "" {
		ctx = metadata.AppendToOutgoingContext(ctx, lockv1.ClusterIDHeader, a.clusterID)
	}
	var r R
	var err error
	var at []string // the endpoints that failed with err
	for i, endpoint := range a.endpoints {
		cc, failed := a.dial(endpoint)
		if failed == nil {
			// A dead gateway may hang, so leave time for the remaining endpoints.
			one, stop := ctx, context.CancelFunc(func() {})
			if left := len(a.endpoints) - i; left > 1 {
				one, stop = context.WithTimeout(ctx, a.timeout/2)
			}
			r, failed = do(one, cc)
			stop()
			cc.Close()
		}
		switch best, rank := responseRank(err), responseRank(failed); {
		case len(at) == 0 || rank > best:
			err, at = failed, []string{endpoint}
		case rank == best:
			err, at = failed, append(at, endpoint)
		}
		if ctx.Err() != nil || responseRank(failed) == rankDefinitive {
			break
		}
	}
	if responseRank(err) == rankUnavailable { // if the cluster is uninitialised, report that as the root cause
		if cause := a.notReadyCause(ctx, at[0]); needsInit(cause) {
			err = cause
		}
	}
	if code := release(); code != 0 {
		return r, &Error{Kind: Interrupted, Code: code, Err: errors.New(op + ": interrupted")}
	}
	return r, fromRPC(err, op, at)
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
	case rpcText(err) == timedOut:
		return rankTimeout
	}
	return rankNoConnection
}

// checkHealth runs the gRPC health check. An error means that the endpoint is unreachable.
func (a *app) checkHealth(ctx context.Context, endpoint string) (serving bool, err error) {
	cc, err := a.dial(endpoint)
	if err != nil {
		return false, err
	}
	defer cc.Close()
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	r, err := healthpb.NewHealthClient(cc).Check(ctx, &healthpb.HealthCheckRequest{})
	return r.GetStatus() == healthpb.HealthCheckResponse_SERVING, err
}

// notReadyCause returns the reason why a reachable gateway is not ready.
func (a *app) notReadyCause(ctx context.Context, endpoint string) error {
	fallback := errors.New("gateway " + endpoint + " cannot reach every shard's leader")
	cc, err := a.dial(endpoint)
	if err != nil {
		return fallback
	}
	defer cc.Close()
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	// GetMap reveals whether the cluster is uninitialised.
	_, err = placementv1.NewPlacementServiceClient(cc).GetMap(ctx, &placementv1.GetMapRequest{})
	if needsInit(err) {
		return err
	}
	return fallback
}

func isHostPort(s string) bool {
	host, port, err := net.SplitHostPort(s)
	if err != nil || host == "" {
		return false
	}
	n, err := strconv.ParseUint(port, 10, 16)
	return err == nil && n > 0
}
