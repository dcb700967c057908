// Package fakenode is the cluster of the gateway's tests: one node that leads one shard of exclusive locks.
package fakenode

import (
	"context"
	"maps"
	"net"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/mortise-lock/mortise/gateway/core"
	"github.com/mortise-lock/mortise/internal/network/relay"
	"github.com/mortise-lock/mortise/internal/network/rpc"
	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/placement"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
	"github.com/mortise-lock/mortise/proto/reason"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"
)

const (
	// ClusterID is a valid ID of a cluster.
	ClusterID = "00112233445566778899aabbccddeeff"
	// Tag is the tag of every grant.
	Tag = "AQEB"
	// Wait is the name of a lock whose requests get their results from Node.Proceed. Its acquires are queued.
	Wait = "wait"
	// Large is the name of a lock whose description has LargeBytes.
	Large, LargeBytes = "large", 128 << 10
)

// Node is a fake node. Set Map before the node runs. Its methods are safe for concurrent use.
type Node struct {
	nodev1.UnimplementedNodeServiceServer
	placementv1.UnimplementedPlacementServiceServer
	Map *placementv1.Map

	mu        sync.Mutex
	send      func(*nodev1.ExchangeResponse) // to the latest gateway
	holds     map[string]hold
	lastToken uint64
	queued    map[string]*nodev1.Request // by acquireKey
	delayed   []*nodev1.Request
	proceeded bool
}

type hold struct {
	acquire string // its acquireKey
	token   uint64
}

func acquireKey(session *nodev1.SessionHeader, id *nodev1.AcquireId) string {
	return string(session.GetSessionId()) + id.String()
}

// New returns a node whose map has the given address.
func New(clusterID, address string) *Node {
	return &Node{holds: map[string]hold{}, lastToken: 1000, queued: map[string]*nodev1.Request{}, Map: &placementv1.Map{
		ClusterId: clusterID, Generation: 1, NextNodeId: 2, NextShardId: 2, NextReplicaId: 3,
		Nodes: []*placementv1.Node{{Id: 1, Name: "n1", Address: address, Region: "eu", Zone: "eu-a"}},
		Shards: []*placementv1.Shard{
			{Id: 0, Region: "eu", Replicas: []*placementv1.Replica{{Id: 1, Node: 1}}},
			{
				Id: 1, Region: "eu", Owns: []*placementv1.Selector{{HashLast: 1<<64 - 1}},
				Replicas: []*placementv1.Replica{{Id: 2, Node: 1}}, Generation: 1,
			},
		},
		Pins: []*placementv1.Pin{{Prefix: "", Region: "eu"}},
	}}
}

// Listen returns a node and the listener at its address, which the caller can pass to Run.
func Listen(t testing.TB, clusterID string) (*Node, net.Listener) {
	t.Helper()
	lis, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	return New(clusterID, lis.Addr().String()), lis
}

// Run serves gRPC in the background until the test ends.
func (n *Node) Run(t testing.TB, lis net.Listener) {
	self := func() rpc.Identity { return rpc.Identity{Cluster: n.Map.ClusterId, Address: lis.Addr().String()} }
	server := grpc.NewServer(grpc.Creds(rpc.Identifying(insecure.NewCredentials(), self, func(net.Addr, string) {})))
	nodev1.RegisterNodeServiceServer(server, n)
	placementv1.RegisterPlacementServiceServer(server, n)
	relay.NewPool(relay.Config{}).ServeProbes(server)
	go func() { _ = server.Serve(lis) }() // fails once the server is stopped
	t.Cleanup(server.Stop)
}

// Connect takes the place of Run and of package upstream. post passes an input to a core, whose output must go to Send.
func (n *Node) Connect(t testing.TB, post func(core.Input)) {
	router, err := placement.RouterFromMap(n.Map)
	if err != nil {
		t.Fatal(err)
	}
	post(core.Input{Kind: core.MapUpdate, Map: n.Map, Router: router})
	post(core.Input{Kind: core.NodeUp, Node: 1})
	n.open(func(f *nodev1.ExchangeResponse) { post(core.Input{Kind: core.NodeFrame, Node: 1, Response: f}) })
}

// Send serves a core's frames to the node.
func (n *Node) Send(out *core.Output, _ core.Time) {
	for _, f := range out.Nodes {
		n.respond(f.Requests, f.Renew, 0)
	}
}

// WatchMap implements PlacementService.
func (n *Node) WatchMap(_ *placementv1.WatchMapRequest, s placementv1.PlacementService_WatchMapServer) error {
	if err := s.Send(&placementv1.WatchMapResponse{Map: n.Map}); err != nil {
		return err
	}
	<-s.Context().Done()
	return s.Context().Err()
}

// ClusterStatus implements PlacementService.
func (n *Node) ClusterStatus(
	context.Context, *placementv1.ClusterStatusRequest,
) (*placementv1.ClusterStatusResponse, error) {
	return &placementv1.ClusterStatusResponse{Map: n.Map}, nil
}

// Exchange implements NodeService.
func (n *Node) Exchange(s nodev1.NodeService_ExchangeServer) error {
	n.open(func(f *nodev1.ExchangeResponse) { _ = s.Send(f) }) // Recv reports a failure
	for first := true; ; first = false {
		in, err := s.Recv()
		if err != nil {
			return err
		}
		if first && in.ClusterId != n.Map.ClusterId {
			return status.Error(codes.FailedPrecondition, "foreign cluster")
		}
		n.respond(in.Requests, in.GetRenew().GetRenewals(), in.Ping)
	}
}

func (n *Node) open(send func(*nodev1.ExchangeResponse)) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.send = send
	send(&nodev1.ExchangeResponse{NodeTimeMs: 1, Leaders: []*nodev1.LeaderHint{{Shard: 1, Term: 6, Node: 1}}})
}

func (n *Node) respond(requests []*nodev1.Request, renewals []*nodev1.Renew, ping uint64) {
	n.mu.Lock()
	defer n.mu.Unlock()
	out := &nodev1.ExchangeResponse{NodeTimeMs: 2, Pong: ping}
	for _, q := range requests {
		name := q.GetRelease().GetName() + q.GetDescribe().GetName() + q.GetFast().GetName() +
			q.GetForceRelease().GetName()
		if name == Wait && !n.proceeded {
			n.delayed = append(n.delayed, q)
		} else {
			out.Responses = append(out.Responses, n.serve(q))
		}
	}
	for _, r := range renewals {
		out.Renewed = append(out.Renewed, &nodev1.Renewed{Number: r.Number, Unchanged: []byte{1}})
	}
	n.send(out)
}

func (n *Node) serve(q *nodev1.Request) *nodev1.Response {
	r := &nodev1.Response{Id: q.Id, Result: &nodev1.Response_Done{Done: &nodev1.Done{}}}
	switch op := q.Op.(type) {
	case *nodev1.Request_Acquire:
		if q.OverQuota != nil {
			return &nodev1.Response{Id: q.Id, Failure: q.OverQuota}
		}
		r.Result = &nodev1.Response_Acquire{Acquire: n.acquire(q)}
	case *nodev1.Request_Cancel:
		key := acquireKey(op.Cancel.Header, op.Cancel.Id)
		delete(n.queued, key)
		if n.holds[op.Cancel.Name].acquire == key {
			delete(n.holds, op.Cancel.Name)
		}
	case *nodev1.Request_Release:
		if op.Release.Name != Wait && n.holds[op.Release.Name].token != op.Release.Token {
			return &nodev1.Response{Id: q.Id, Failure: &lockv1.Failure{
				Code: int32(codes.FailedPrecondition), Message: "the token is not current",
				Detail: &lockv1.ErrorDetail{Reason: reason.TokenNotCurrent, Field: "token"},
			}}
		}
		delete(n.holds, op.Release.Name)
	case *nodev1.Request_ForceRelease: // echoes the actor
		released := []*lockv1.Holder{{Client: op.ForceRelease.Actor}}
		r.Result = &nodev1.Response_ForceRelease{ForceRelease: &lockv1.ForceReleaseResponse{Released: released}}
	case *nodev1.Request_Describe:
		d := new(lockv1.DescribeResponse)
		if h, ok := n.holds[op.Describe.Name]; ok {
			d.Holders = []*lockv1.Holder{{Client: "someone", Token: h.token}}
		}
		if op.Describe.Name == Large {
			d.Version = strings.Repeat("v", LargeBytes)
		}
		r.Result = &nodev1.Response_Describe{Describe: d}
	case *nodev1.Request_Fast: // every fast lock is free, and only the token 1 is current
		ok := op.Fast.Client != "" || op.Fast.Token == 1
		r.Result = &nodev1.Response_Fast{Fast: &nodev1.FastResult{Ok: ok}}
	}
	return r
}

func (n *Node) acquire(q *nodev1.Request) *nodev1.AcquireResult {
	a := q.GetAcquire()
	key, leaseMS := acquireKey(a.Header, a.Id), uint64(10_000)
	switch _, held := n.holds[a.Name]; {
	case a.Name == Wait && !n.proceeded:
		n.queued[key] = q
		return &nodev1.AcquireResult{State: &nodev1.AcquireResult_Waiting{
			Waiting: &nodev1.Waiting{Position: 1, Shard: 1, Registration: 1, Epoch: 1},
		}}
	case a.Name == Wait:
		leaseMS = 3_600_000 // a lease counts from the call's arrival
	case held:
		return &nodev1.AcquireResult{State: &nodev1.AcquireResult_Ended{Ended: &nodev1.Ended{
			Reason: nodev1.EndReason_END_REASON_BUSY, Holders: []*lockv1.Holder{{Client: "someone"}},
		}}}
	}
	n.lastToken++
	n.holds[a.Name] = hold{key, n.lastToken}
	return &nodev1.AcquireResult{State: &nodev1.AcquireResult_Granted{
		Granted: &nodev1.Granted{Token: n.lastToken, LeaseMs: leaseMS, Shard: 1, Registration: 1, Epoch: 1},
	}}
}

// Proceed makes all present and future requests for the lock Wait succeed.
func (n *Node) Proceed() {
	n.mu.Lock()
	requests := slices.AppendSeq(n.delayed, maps.Values(n.queued))
	n.proceeded, n.delayed = true, nil
	clear(n.queued)
	n.mu.Unlock()
	n.respond(requests, nil, 0)
}

// Waiting returns the number of requests for the lock Wait that have no result and were not cancelled.
func (n *Node) Waiting() int {
	n.mu.Lock()
	defer n.mu.Unlock()
	return len(n.queued) + len(n.delayed)
}

// Held reports whether a lock of the strict tier has a holder.
func (n *Node) Held(name string) bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	_, held := n.holds[name]
	return held
}
