package upstream

import (
	"cmp"
	"context"
	"time"

	"github.com/mortise-lock/mortise/gateway/api"
	"github.com/mortise-lock/mortise/internal/network/rpc"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
)

const (
	// initTimeout bounds an Init call.
	initTimeout = 2 * time.Minute
	// latestMapTimeout bounds the wait for the latest map before the gateway's copy is used.
	latestMapTimeout = 2 * time.Second
)

// Admin serves a unary method of PlacementService. It takes the placement map from the gateway's cache, and forwards
// all other methods to a node.
func (c *Cluster) Admin(ctx context.Context, method api.Method, req proto.Message) (proto.Message, error) {
	switch req := req.(type) {
	case *placementv1.InitRequest:
		return c.initCluster(ctx, req)
	case *placementv1.GetMapRequest:
		return c.getMap(ctx, req)
	}
	return c.forward(ctx, method, req)
}

// forward tries the nodes in order until one is available. If none is, it returns the last error that came from a
// node, which is more informative than a connection error or timeout. It stops shortly before the client's deadline so
// that this error can still be delivered.
func (c *Cluster) forward(ctx context.Context, method api.Method, req proto.Message) (proto.Message, error) {
	if deadline, ok := ctx.Deadline(); ok {
		var cancel context.CancelFunc
		ctx, cancel = context.WithDeadline(ctx, deadline.Add(-time.Until(deadline)/20))
		defer cancel()
	}
	ctx = rpc.ForwardRequest(ctx)
	lastErr := c.checkNotCutOff()
	if lastErr != nil { // a seed may still answer, if the map is out of date
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, rpc.ConnectTimeout)
		defer cancel()
	}
	for _, addr := range c.responsiveFirst() {
		resp := method.ResponseType().New().Interface()
		err := c.conns.Conn(addr).Invoke(ctx, string(method), req, resp)
		if m, _ := c.maps.get(); m == nil { // with a map, no call depends on the seeds
			err = explainWrongPort(addr, err)
		}
		switch code := status.Code(err); {
		case err == nil:
			return resp, nil
		case ctx.Err() != nil:
			return nil, cmp.Or(lastErr, err)
		case code != codes.Unavailable && code != codes.Unimplemented:
			return nil, err
		case !rpc.IsConnectionError(err):
			lastErr = err
		}
	}
	return nil, cmp.Or(lastErr, status.Error(codes.Unavailable, "no node was reached"))
}

// checkNotCutOff returns an error that names the cause if connections to all nodes fail. No node can diagnose that.
func (c *Cluster) checkNotCutOff() error {
	m, _ := c.maps.get()
	failed := c.FailedLinks()
	if len(failed) == 0 || len(failed) < len(m.GetNodes()) {
		return nil
	}
	cause := "no packet arrives from them; repair this gateway's network or firewall, unless their hosts are down"
	switch failed[0].Failure {
	case placementv1.LinkFailure_LINK_FAILURE_UNRESOLVED:
		cause = "their addresses do not lead to them (" + failed[0].Error + "); check DNS and gateway.seeds"
	case placementv1.LinkFailure_LINK_FAILURE_REFUSED:
		cause = "they are not running; start them with their data directories"
	case placementv1.LinkFailure_LINK_FAILURE_NOT_ANSWERING:
		cause = "they accept connections, but do not answer"
	case placementv1.LinkFailure_LINK_FAILURE_TLS:
		cause = "TLS fails; its log or theirs names the certificate to replace"
	}
	return status.Errorf(codes.Unavailable, "this gateway is cut off from all %d nodes: %s", len(failed), cause)
}

// explainWrongPort replaces an HTTP/2 handshake error with a configuration hint. The usual cause is a seed that points
// to a node's gossip or HTTP port.
func explainWrongPort(addr string, err error) error {
	if !rpc.IsWrongProtocol(err) || rpc.IsTLSAlert(err) {
		return err
	}
	return status.Errorf(codes.Unavailable,
		"%s does not serve gRPC; gateway.seeds must contain the nodes' listen addresses, not their gossip or "+
			"HTTP addresses, and all servers or none must use TLS", addr)
}

// initCluster forwards every Init call to the same node. That node persists the initial placement map and the
// bootstrap progress, whereas a retry at another node would start a second cluster.
func (c *Cluster) initCluster(ctx context.Context, req *placementv1.InitRequest) (proto.Message, error) {
	ctx, cancel := context.WithTimeout(ctx, initTimeout)
	defer cancel()
	addr := c.nodeAddresses()[0]
	resp, err := placementv1.NewPlacementServiceClient(c.conns.Conn(addr)).Init(ctx, req)
	if status.Code(err) == codes.Unavailable {
		err = status.Errorf(codes.Unavailable, "node %s, to which this gateway sends init: %s",
			addr, status.Convert(explainWrongPort(addr, err)).Message())
	}
	return resp, err
}

// WhyNoMap returns the error with which the nodes respond to a request for the placement map, or nil.
func (c *Cluster) WhyNoMap(ctx context.Context) error {
	_, err := c.forward(ctx, placementv1.PlacementService_GetMap_FullMethodName, &placementv1.GetMapRequest{})
	return err
}

func (c *Cluster) getMap(ctx context.Context, req *placementv1.GetMapRequest) (proto.Message, error) {
	const method = placementv1.PlacementService_GetMap_FullMethodName
	cached, _ := c.maps.get() // not nil: access control rejects the call until there is a map
	if req.Latest {
		ctx, cancel := context.WithTimeout(ctx, latestMapTimeout)
		defer cancel()
		if resp, err := c.forward(ctx, method, req); err == nil {
			m := resp.(*placementv1.GetMapResponse).Map
			if m.GetClusterId() == cached.ClusterId && m.Generation >= cached.Generation {
				return resp, nil
			}
		}
	}
	return &placementv1.GetMapResponse{Map: cached, PossiblyStale: req.Latest}, nil
}

// ServeMaps serves PlacementService.WatchMap from the gateway's cache.
func (c *Cluster) ServeMaps(stream grpc.ServerStream) error {
	var r placementv1.WatchMapRequest
	if err := stream.RecvMsg(&r); err != nil {
		return err
	}
	after := r.AfterGeneration
	for {
		m, changed := c.maps.get()
		if m != nil && m.Generation > after {
			if err := stream.SendMsg(&placementv1.WatchMapResponse{Map: m}); err != nil {
				return err
			}
			after = m.Generation
		}
		select {
		case <-changed:
		case <-stream.Context().Done():
			return status.FromContextError(stream.Context().Err()).Err()
		case <-c.ctx.Done():
			return status.Error(codes.Unavailable, "this gateway is stopping")
		}
	}
}
