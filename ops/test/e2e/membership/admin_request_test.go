//go:build system

package membership

import (
	"context"
	"fmt"
	"net"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"

	"github.com/mortise-lock/mortise/gateway/api"
	"github.com/mortise-lock/mortise/internal/await"
	"github.com/mortise-lock/mortise/internal/network/rpc"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/ops/test/cluster"
	"github.com/mortise-lock/mortise/ops/test/e2e"
	"github.com/mortise-lock/mortise/ops/test/e2e/fixture"
)

// TestAdminRequests repeats changes at every gateway, as a client does whose responses are lost, and makes one from an
// outdated map.
func TestAdminRequests(t *testing.T) {
	c := fixture.StartStorageCluster(t)
	var gateways []placementv1.PlacementServiceClient
	for _, address := range c.Endpoints() {
		cc := e2e.Must(rpc.DialGateway(address, nil))(t)
		defer cc.Close()
		gateways = append(gateways, placementv1.NewPlacementServiceClient(cc))
	}
	m := c.Status().Map
	c.Await("pin set pay/ "+m.Pins[0].Region+" --yes", "pay/")
	remove := rpc.NewRequest(t.Context(), 0)
	for _, g := range gateways {
		e2e.Must(g.RemovePin(remove, &placementv1.RemovePinRequest{Prefix: "pay/", Actor: "ann"}))(t)
	}

	// Each of these would violate its own precondition if it ran again.
	rename, split := rpc.NewRequest(t.Context(), 0), rpc.NewRequest(t.Context(), 0)
	m = c.Status().Map
	for _, g := range gateways {
		r := e2e.Must(g.UpdateSettings(rename, &placementv1.UpdateSettingsRequest{
			Settings: &placementv1.Settings{Display: &placementv1.Display{Name: "prod"}}, Actor: "ann",
			ExpectedVersion: new(m.Settings.GetVersion()),
		}))(t)
		if r.Settings.Version != m.Settings.GetVersion()+1 {
			t.Errorf("the settings went from version %d to %d", m.Settings.GetVersion(), r.Settings.Version)
		}
	}
	for range 2 { // during the migration, and after it
		for _, g := range gateways {
			r, err := g.StartMigration(split, &placementv1.StartMigrationRequest{Actor: "ann",
				Kind: &placementv1.StartMigrationRequest_Split{Split: &placementv1.SplitShard{Shard: 1}}})
			if r.GetMigration().GetToShard() != 2 {
				t.Errorf("repeating a split: %v, %v", r, err)
			}
		}
		cluster.Eventually(t, time.Minute, "the end of the split", func() error {
			if m = c.Status().Map; len(m.Migrations) > 0 || len(m.Shards) != 3 {
				return fmt.Errorf("%d migrations, %d shards", len(m.Migrations), len(m.Shards))
			}
			return nil
		})
	}

	c.Await("node drain n2 --yes", "n2")
	for _, g := range gateways {
		_, err := g.SetNodeState(rpc.NewRequest(t.Context(), m.Generation),
			&placementv1.SetNodeStateRequest{Node: 2, State: placementv1.NodeState_NODE_STATE_ACTIVE})
		if status.Code(err) != codes.Aborted {
			t.Errorf("undraining a node that another admin has just drained: got %v, want ABORTED", err)
		}
	}
}

// lossyGateway forwards calls to a cluster. It can drop the response to a change, once that has run to completion.
type lossyGateway struct {
	cluster  *grpc.ClientConn
	dropNext atomic.Bool
}

func (g *lossyGateway) forward(_ any, stream grpc.ServerStream) error {
	name, _ := grpc.MethodFromServerStream(stream)
	method := api.Method(name)
	requestType, err := protoregistry.GlobalTypes.FindMessageByName(
		method.ResponseType().Descriptor().FullName().Parent().Append(protoreflect.Name(method.Name() + "Request")))
	if err != nil {
		return err
	}
	req, resp := requestType.New(), method.ResponseType().New().Interface()
	if err := stream.RecvMsg(req.Interface()); err != nil {
		return err
	}
	headers, _ := metadata.FromIncomingContext(stream.Context())
	ctx := metadata.NewOutgoingContext(stream.Context(), headers)
	if err := g.cluster.Invoke(ctx, name, req.Interface(), resp); err != nil {
		return err
	}
	fields := req.Descriptor().Fields()
	isChange := fields.ByName("actor") != nil || fields.ByName("reason") != nil || method.Name() == "TransferLeader"
	if dryRun := fields.ByName("dry_run"); !isChange || dryRun != nil && req.Get(dryRun).Bool() {
		return stream.SendMsg(resp)
	}
	if !g.dropNext.Swap(false) {
		return stream.SendMsg(resp)
	}
	g.awaitOperators(ctx)
	return status.Error(codes.Unavailable, "error reading from server: EOF")
}

func (g *lossyGateway) awaitOperators(ctx context.Context) {
	client := placementv1.NewPlacementServiceClient(g.cluster)
	for running := true; running && await.Sleep(ctx, 100*time.Millisecond); {
		st, err := client.PlacementStatus(ctx, &placementv1.PlacementStatusRequest{})
		running = err != nil || len(st.Operators)+len(st.Migrations) > 0
	}
}

// TestDroppedAdminResponses requires that a command succeeds if only its retry gets a response, whether at another
// gateway or at the same one.
func TestDroppedAdminResponses(t *testing.T) {
	c := fixture.StartStorageCluster(t)
	lossy := &lossyGateway{cluster: c.Dial(c.GRPC)}
	server := grpc.NewServer(grpc.UnknownServiceHandler(lossy.forward))
	listener := e2e.Must(net.Listen("tcp", "127.0.0.1:0"))(t)
	go server.Serve(listener)
	defer server.Stop()
	run := func(endpoints, line, want string) {
		t.Helper()
		lossy.dropNext.Store(true)
		out, errs, code := cluster.CLI(t, []string{"MORTISE_ENDPOINTS=" + endpoints},
			strings.Fields(line+" --yes --request-timeout 1m")...)
		if dropped := !lossy.dropNext.Load(); code != 0 || !dropped || !strings.Contains(errs, want) {
			t.Errorf("mortise %s: exit code %d, response dropped: %t: %s%s", line, code, dropped, out, errs)
		}
	}
	c.Hold("held", "5m")
	for _, line := range []string{
		"shard balance pause --reason test",
		"shard split 1 --wait", "shard merge 2 1 --wait", "shard isolate hot --wait",
		"shard transfer-leader 1 --to n2", "node drain n3", "node undrain n3",
		"pin set pay/ " + c.Status().Map.Pins[0].Region, "pin rm pay/",
		"quota set prefix pay/ --rate 5", "quota rm prefix pay/", "strict-only add pay/*", "strict-only rm pay/*",
		"cluster rename prod", "lock release --force --reason test held",
	} {
		run(listener.Addr().String()+","+c.GRPC, line, "")
	}
	c.Hold("other", "5m")
	for line, want := range map[string]string{
		"lock release --force --reason test other": "1 hold of other ended",
		"shard transfer-leader 1 --to n1":          "n1 is now the leader",
		"quota set prefix pay/ --rate 6":           "",
	} {
		run(listener.Addr().String(), line, want)
	}
}
