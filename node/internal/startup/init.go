package startup

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/hex"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/mortise-lock/mortise/internal/await"
	nodev1 "github.com/mortise-lock/mortise/internal/proto/mortise/node/v1"
	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/node/internal/directory"
	"github.com/mortise-lock/mortise/node/internal/process"
	"github.com/mortise-lock/mortise/node/internal/storage"
	"github.com/mortise-lock/mortise/placement"
)

// Initializer coordinates `mortise server init`: it plans a new cluster and bootstraps its nodes. The init plan holds
// the cluster's first placement map, the lower bound for its fencing tokens, and the nodes bootstrapped so far.
type Initializer struct {
	Proc    *process.Process
	Storage *storage.Dir
	Maps    *storage.Maps
	Peers   *directory.Directory
	Boot    *Bootstrapper

	mu sync.Mutex // serializes Run
}

// Run creates a cluster, or resumes an unfinished init.
//
// The init plan is persisted before any node is contacted, and again after each bootstrap. So a retry uses the same
// plan. The node with the lowest ID must succeed before any other is contacted: it arbitrates between concurrent inits,
// and the loser changes nothing.
func (in *Initializer) Run(ctx context.Context, q *placementv1.InitRequest) (*placementv1.InitResponse, error) {
	in.mu.Lock()
	defer in.mu.Unlock()
	plan, err := in.loadPlan()
	if err != nil {
		return nil, status.Error(codes.Internal, err.Error())
	}
	if plan == nil {
		if m := in.Maps.Get(); m != nil {
			return nil, status.Errorf(codes.AlreadyExists, "cluster %s is already initialized, with %d nodes "+
				"and %d shards", m.ClusterId, len(m.Nodes), len(m.Shards)-1)
		}
		if plan, err = in.NewPlan(ctx, q); err == nil && q.From != nil {
			err = in.checkStopped(ctx, q.From)
		}
		if err != nil {
			return nil, err
		}
		if q.DryRun {
			return &placementv1.InitResponse{}, nil
		}
		if err := in.savePlan(plan); err != nil {
			return nil, status.Error(codes.Internal, err.Error())
		}
		in.Proc.Log.Info("initializing a cluster", "cluster", plan.Map.ClusterId, "nodes", len(plan.Map.Nodes),
			"shards", len(plan.Map.Shards)-1)
	} else if len(pendingNodes(plan)) == 0 {
		return nil, status.Errorf(codes.AlreadyExists, "cluster %s is already initialized, with %d nodes and %d shards",
			plan.Map.ClusterId, len(plan.Map.Nodes), len(plan.Map.Shards)-1)
	} else if err := checkRetry(plan, q); err != nil {
		return nil, err
	} else if q.DryRun {
		return &placementv1.InitResponse{}, nil
	}
	conns := directory.NewPool(in.Proc) // a concurrent init may have made a node part of another cluster
	defer conns.Close()
	var failures []string
	for _, p := range pendingNodes(plan) {
		req := &nodev1.BootstrapRequest{Map: plan.Map, Node: p.Id, TokenFloor: plan.TokenFloor}
		var err error
		if p.Name == in.Proc.Config.Name {
			err = in.Boot.Bootstrap(req)
		} else {
			_, err = nodev1.NewPeerServiceClient(conns.Conn(p.Address)).Bootstrap(ctx, req)
		}
		switch code := status.Code(err); {
		case code == codes.FailedPrecondition:
			return nil, in.abort(plan, p, err)
		case code == codes.DataLoss && len(plan.BootstrappedNodes) == 0:
			// No other node has seen this plan, so the retry can make a new one.
			return nil, status.Errorf(codes.Unavailable, "%v; rerun the init",
				errors.Join(errors.New(status.Convert(err).Message()), in.Storage.Log.PutMeta(storage.MetaInit, nil)))
		case code == codes.DataLoss:
			err = nil // the node rejoins under a new ID
		}
		if err == nil {
			plan.BootstrappedNodes = append(plan.BootstrappedNodes, p.Id)
			err = in.savePlan(plan)
		}
		if err != nil {
			failures = append(failures, fmt.Sprintf("node %s (%s): %s", p.Name, p.Address,
				status.Convert(err).Message()))
			if len(plan.BootstrappedNodes) == 0 {
				break // the first node has not accepted this init, so no other may be contacted
			}
		}
	}
	if len(failures) > 0 {
		return nil, status.Errorf(codes.Unavailable,
			"%d of %d nodes are not bootstrapped; fix the errors and rerun the same init: %s",
			len(pendingNodes(plan)), len(plan.Map.Nodes), strings.Join(failures, "; "))
	}
	in.placeLeaders(ctx, plan.Map)
	return &placementv1.InitResponse{Map: plan.Map}, nil
}

// abort ends an init after finding that node p belongs to another cluster. It discards the init plan unless a node has
// already been bootstrapped from it.
func (in *Initializer) abort(plan *nodev1.InitPlan, p *placementv1.Node, err error) error {
	if len(plan.BootstrappedNodes) > 0 {
		var names []string
		for _, id := range plan.BootstrappedNodes {
			names = append(names, placement.NodeByID(plan.Map, id).GetName())
		}
		return status.Errorf(codes.Aborted, "conflicting inits: nodes %s were bootstrapped into cluster %s, but %s; "+
			"keep one cluster and restart the other's nodes with empty data directories", strings.Join(names, ", "),
			plan.Map.ClusterId, status.Convert(err).Message())
	}
	if e := in.Storage.Log.PutMeta(storage.MetaInit, nil); e != nil {
		return status.Error(codes.Internal, e.Error())
	}
	in.Proc.Log.Warn("init aborted because a concurrent init won", "node", p.Name, "error", err)
	return status.Errorf(codes.Aborted, "a concurrent init won, and this one changed nothing: %s",
		status.Convert(err).Message())
}

// checkRetry returns ABORTED if the parameters of a retried init contradict the stored init plan.
func checkRetry(p *nodev1.InitPlan, q *placementv1.InitRequest) error {
	regions := map[string]bool{}
	for _, n := range p.Map.Nodes {
		regions[n.Region] = true
	}
	shards := uint32((len(p.Map.Shards) - 1) / len(regions))
	replicas := placement.BalanceOf(p.Map).Replicas
	mismatch := ""
	switch {
	case q.Nodes != nil && int(*q.Nodes) > len(p.Map.Nodes):
		mismatch = fmt.Sprintf("nodes is %d, but the plan has %d", *q.Nodes, len(p.Map.Nodes))
	case q.Shards != nil && *q.Shards != shards:
		mismatch = fmt.Sprintf("shards is %d, but the plan has %d per region", *q.Shards, shards)
	case q.GetReplicas() != 0 && *q.Replicas != replicas:
		mismatch = fmt.Sprintf("replicas is %d, but the plan has %d", *q.Replicas, replicas)
	case q.From != nil && q.From.ClusterId != p.Map.PredecessorId:
		mismatch = "the plan is not based on an export of cluster " + q.From.ClusterId
	case q.GetTokenFloor() > p.TokenFloor:
		mismatch = fmt.Sprintf("token_floor is %d, but the plan has %d", *q.TokenFloor, p.TokenFloor)
	default:
		return nil
	}
	return status.Errorf(codes.Aborted, "this node has an unfinished init of cluster %s: %s; rerun it with the "+
		"original parameters", p.Map.ClusterId, mismatch)
}

// pendingNodes returns the nodes that are not yet bootstrapped, in ID order.
func pendingNodes(p *nodev1.InitPlan) []*placementv1.Node {
	return slices.DeleteFunc(slices.Clone(p.Map.Nodes), func(n *placementv1.Node) bool {
		return slices.Contains(p.BootstrappedNodes, n.Id)
	})
}

func (in *Initializer) savePlan(p *nodev1.InitPlan) error { return in.Storage.Put(storage.MetaInit, p) }

// loadPlan returns nil if no init plan is stored.
func (in *Initializer) loadPlan() (*nodev1.InitPlan, error) {
	p := new(nodev1.InitPlan)
	if err := in.Storage.Get(storage.MetaInit, p); err != nil || p.Map == nil {
		return nil, err
	}
	return p, nil
}

// NewPlan returns the init plan for a cluster of the current gossip members.
func (in *Initializer) NewPlan(ctx context.Context, q *placementv1.InitRequest) (*nodev1.InitPlan, error) {
	want, shards := uint32(3), int(q.GetShards())
	if q.Nodes != nil {
		want = *q.Nodes
	}
	// Validate the arguments first, so that a client does not wait for nodes only to be rejected.
	switch {
	case want == 0, want == 2, want > placement.MaxNodes:
		return nil, status.Errorf(codes.InvalidArgument, "nodes must be 1, or 3 to %d; %d is not (with two nodes, "+
			"losing either would stop every lock)", placement.MaxNodes, want)
	case q.Shards != nil && (shards < 1 || shards > placement.MaxShardsPerRegion):
		return nil, status.Errorf(codes.InvalidArgument, "shards must be 1 to %d; %d is not",
			placement.MaxShardsPerRegion, shards)
	}
	if err := placement.CheckReplicas(uint64(q.GetReplicas())); err != nil {
		return nil, status.Error(codes.InvalidArgument, err.Error())
	}
	if floor := q.GetTokenFloor(); floor >= placement.MaxTokenFloor {
		return nil, status.Errorf(codes.InvalidArgument, "token_floor must be below 2^52; %d is not", floor)
	}
	var infos []*placementv1.Node
	var names []string
	members := in.Peers.Gossip.Members()
	for _, g := range members {
		if g.ClusterID != "" {
			return nil, status.Errorf(codes.FailedPrecondition,
				"node %s (%s) already belongs to cluster %s, which this node will join without an init; rerun an "+
					"unfinished init against the node where it started", g.Name, g.Address, g.ClusterID)
		}
		infos = append(infos, &placementv1.Node{
			Name: g.Name, Address: g.Address, HttpAddress: g.HTTPAddress, GatewayAddress: g.GatewayAddress,
			Region: g.Region, Zone: g.Zone, JoinNonce: g.Nonce,
		})
		names = append(names, g.Name)
	}
	if conflicts := in.Peers.Gossip.NameConflicts(); len(conflicts) > 0 {
		return nil, status.Errorf(codes.FailedPrecondition,
			"%v: restart one of them under another name, then rerun the init", conflicts[0])
	}
	if len(infos) < int(want) {
		return nil, status.Errorf(codes.FailedPrecondition,
			"joined so far: %d (%s), needed: %d; start the others and check their gossip.join",
			len(infos), strings.Join(names, ", "), want)
	}
	if err := checkRegionsForInit(members); err != nil {
		return nil, status.Error(codes.FailedPrecondition, err.Error())
	}
	bound, now, err := in.checkPredecessors(ctx, infos, q.DryRun)
	if err != nil {
		return nil, err
	}
	floor := max(q.GetTokenFloor(), bound, placement.TokenClock(now)) // the first grant would raise a lower floor
	if q.From != nil {
		floor = max(floor, placement.SuccessorTokenFloor(q.From, now))
	}
	if floor >= placement.MaxClockToken {
		return nil, status.Errorf(codes.FailedPrecondition, "the nodes' clocks, their lease files or the export "+
			"require tokens from %d on, which is too close to 2^53: check the clocks", floor)
	}
	var id [16]byte
	_, _ = rand.Read(id[:]) // never fails
	if q.Shards == nil {
		shards = placement.DefaultShards(infos)
	}
	replicas := cmp.Or(q.GetReplicas(), q.From.GetSettings().GetBalance().GetReplicas())
	m, err := placement.InitialMap(hex.EncodeToString(id[:]), infos, shards, int(replicas))
	if err == nil && q.From != nil {
		m, err = placement.Import(m, q.From)
	}
	if err != nil {
		return nil, status.Error(codes.InvalidArgument, err.Error())
	}
	m.TokenLead, m.TokenMark = placement.TokenLead(floor, now), floor
	return &nodev1.InitPlan{Map: m, TokenFloor: floor}, nil
}

const (
	placeLeadersTimeout     = 10 * time.Second
	placeLeadersBackoff     = 200 * time.Millisecond
	placeLeadersConcurrency = 32
)

// placeLeaders transfers each lock shard of a new cluster to its preferred leader. The first elections can scatter the
// leaders, and the balancer would gather them only after a minute. It is best effort, and uses at most half of the time
// that ctx has left.
func (in *Initializer) placeLeaders(ctx context.Context, m *placementv1.Map) {
	timeout := placeLeadersTimeout
	if deadline, ok := ctx.Deadline(); ok {
		timeout = min(timeout, time.Until(deadline)/2)
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	var wg sync.WaitGroup
	slots := make(chan struct{}, placeLeadersConcurrency)
	for _, s := range m.Shards[1:] {
		if len(s.Replicas) == 1 {
			continue
		}
		// The target hosts a replica, so it knows the leader and forwards the request there.
		q := &placementv1.TransferLeaderRequest{Shard: s.Id, ToNode: placement.PreferredLeader(s)}
		target := placementv1.NewPlacementServiceClient(in.Peers.Conns.Conn(placement.NodeByID(m, q.ToNode).Address))
		slots <- struct{}{}
		wg.Go(func() {
			defer func() { <-slots }()
			for ctx.Err() == nil {
				if _, err := target.TransferLeader(ctx, q); err == nil {
					return
				}
				await.Sleep(ctx, placeLeadersBackoff)
			}
		})
	}
	wg.Wait()
}
