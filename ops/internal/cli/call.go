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
	"github.com/mortise-lock/mortise/proto/rpc"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
)

// call asks one endpoint after the other until one answers with anything but
// UNAVAILABLE. No request that was passed on is repeated elsewhere unless it
// changes nothing the second time; all of ours do. A signal ends it. Where all
// fail, the one that knows most is heard.
func call[R any](ctx context.Context, a *app, doing string, do func(context.Context, *grpc.ClientConn) (R, error)) (R, error) {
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
		cc, failed := rpc.DialGateway(endpoint)
		if failed == nil {
			// A dead gateway may not answer at all: leave time for the others.
			one, stop := ctx, context.CancelFunc(func() {})
			if left := len(a.endpoints) - i; left > 1 {
				one, stop = context.WithTimeout(ctx, a.timeout/2)
			}
			r, failed = do(one, cc)
			stop()
			cc.Close()
		}
		switch was, is := knowledge(err), knowledge(failed); {
		case len(at) == 0 || is > was:
			err, at = failed, []string{endpoint}
		case is == was:
			err, at = failed, append(at, endpoint)
		}
		if ctx.Err() != nil || knowledge(failed) == knowsAll {
			break
		}
	}
	if knowledge(err) == knowsReason { // before there is a cluster, every other reason misleads
		if why := unserving(ctx, at[0]); needsInit(why) {
			err = why
		}
	}
	if code := release(); code != 0 {
		return r, &Error{Kind: Interrupted, Code: code, Err: errors.New(doing + ": interrupted")}
	}
	return r, fromRPC(err, doing, at)
}

// How much an answer says: nobody is there; somebody is, but silent; a gateway
// says why it can't; it is the answer that was asked for, good or bad.
const (
	knowsNothing = iota
	knowsSilence
	knowsReason
	knowsAll
)

func knowledge(err error) int {
	switch c := status.Code(err); {
	case c == codes.DeadlineExceeded:
		return knowsSilence
	case reason.FromError(err) == reason.WrongCluster:
		return knowsReason
	case c != codes.Unavailable:
		return knowsAll
	case saidByGateway(status.Convert(err).Message()):
		return knowsReason
	case rpcText(err) == inTime:
		return knowsSilence
	}
	return knowsNothing
}

// health asks a gateway whether it can serve; an error means that none answers.
func health(ctx context.Context, endpoint string) (serving bool, err error) {
	cc, err := rpc.DialGateway(endpoint)
	if err != nil {
		return false, err
	}
	defer cc.Close()
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	r, err := healthpb.NewHealthClient(cc).Check(ctx, &healthpb.HealthCheckRequest{})
	return r.GetStatus() == healthpb.HealthCheckResponse_SERVING, err
}

// unserving says why a gateway that answers can't serve.
func unserving(ctx context.Context, endpoint string) error {
	most := errors.New("the one at " + endpoint + " does not reach every shard's leader")
	cc, err := rpc.DialGateway(endpoint)
	if err != nil {
		return most
	}
	defer cc.Close()
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	// Before there is a cluster there is no map, and whoever is asked for it says so.
	_, err = placementv1.NewPlacementServiceClient(cc).GetMap(ctx, &placementv1.GetMapRequest{})
	if needsInit(err) {
		return err
	}
	return most
}

func isHostPort(s string) bool {
	host, port, err := net.SplitHostPort(s)
	if err != nil || host == "" {
		return false
	}
	n, err := strconv.ParseUint(port, 10, 16)
	return err == nil && n > 0
}
