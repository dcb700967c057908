package host

import (
	"context"
	"crypto/rand"
	"encoding/hex"
	"fmt"
	"strings"
	"time"

	"github.com/mortise-lock/mortise/placement"
	nodev1 "github.com/mortise-lock/mortise/proto/mortise/node/v1"
	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
)

// Init implements PlacementService. The plan is stored before anybody hears of
// it, and each node that took its part is noted: a repetition goes on with the
// same plan, and never hands its part again to a node that had taken it and
// has lost its disk since. Parts are handed out in order of node id, and nobody
// gets one before the first node has its own: of two inits at two nodes the one
// that comes second there ends, and has changed nothing.
func (a admin) Init(ctx context.Context, q *placementv1.InitRequest) (*placementv1.InitResponse, error) {
	n := a.n
	n.inits.Lock()
	defer n.inits.Unlock()
	plan, err := n.loadPlan()
	if err != nil {
		return nil, status.Error(codes.Internal, err.Error())
	}
	if plan == nil {
		if m, _ := n.watchMap(); m != nil {
			return nil, status.Errorf(codes.AlreadyExists, "cluster %s is initialised already, with %d nodes and %d shards", m.ClusterId, len(m.Nodes), len(m.Shards)-1)
		}
		if plan, err = n.planInit(q); err != nil {
			return nil, err
		}
		if err := n.savePlan(plan); err != nil {
			return nil, status.Error(codes.Internal, err.Error())
		}
		n.log.Info("initialising a cluster", "cluster", plan.Map.ClusterId, "nodes", len(plan.Map.Nodes), "shards", len(plan.Map.Shards)-1)
	} else if len(plan.left()) == 0 {
		return nil, status.Errorf(codes.AlreadyExists, "cluster %s is initialised already, with %d nodes and %d shards",
			plan.Map.ClusterId, len(plan.Map.Nodes), len(plan.Map.Shards)-1)
	} else if err := plan.contradicts(q); err != nil {
		return nil, err
	}
	var failures []string
	for _, p := range plan.left() {
		req := &nodev1.BootstrapRequest{Map: plan.Map, Node: p.Id, TokenFloor: plan.floor}
		var err error
		if p.Name == n.cfg.Name {
			err = n.bootstrap(req)
		} else {
			_, err = nodev1.NewPeerServiceClient(n.peers.get(p.Address)).Bootstrap(ctx, req)
		}
		if status.Code(err) == codes.FailedPrecondition {
			return nil, n.lostInit(plan, p, err)
		}
		if err == nil {
			plan.taken[p.Id] = true
			err = n.savePlan(plan)
		}
		if err != nil {
			failures = append(failures, fmt.Sprintf("node %s (%s): %s", p.Name, p.Address, status.Convert(err).Message()))
			if len(plan.taken) == 0 {
				break // the first decides whether this init may go on
			}
		}
	}
	if len(failures) > 0 {
		return nil, status.Errorf(codes.Unavailable, "%d of %d nodes did not take their part; put them right and run the same init again: %s",
			len(plan.left()), len(plan.Map.Nodes), strings.Join(failures, "; "))
	}
	a.spreadLeaders(ctx, plan.Map)
	return &placementv1.InitResponse{Map: plan.Map}, nil
}

// lostInit ends an init whose node p belongs to another cluster: another init
// was there first. While nobody has a part the plan can be forgotten.
func (n *Node) lostInit(plan *initPlan, p *placementv1.Node, err error) error {
	if len(plan.taken) > 0 {
		var names []string
		for _, o := range plan.Nodes {
			if plan.taken[o.Id] {
				names = append(names, o.Name)
			}
		}
		return status.Errorf(codes.Aborted, "two inits met: nodes %s took their part of cluster %s, but %s; "+
			"keep one of the two clusters, stop the nodes of the other, and give those empty data directories", strings.Join(names, ", "), plan.ClusterId, status.Convert(err).Message())
	}
	if e := n.store.PutMeta(metaInit, nil); e != nil {
		return status.Error(codes.Internal, e.Error())
	}
	n.log.Warn("an init was given up: another one was first", "at", p.Name, "error", err)
	return status.Errorf(codes.Aborted, "another init was first, and this one changed nothing: %s", status.Convert(err).Message())
}

// initPlan is an init that was begun here.
type initPlan struct {
	*placementv1.Map
	floor uint64
	taken map[uint64]bool
}

// contradicts rejects a repetition that asks for something else.
func (p *initPlan) contradicts(q *placementv1.InitRequest) error {
	regions := map[string]bool{}
	for _, n := range p.Nodes {
		regions[n.Region] = true
	}
	shards := uint32((len(p.Shards) - 1) / len(regions))
	replicas := placement.BalanceOf(p.Map).Replicas
	what := ""
	switch {
	case q.Nodes != nil && int(*q.Nodes) > len(p.Nodes):
		what = fmt.Sprintf("nodes is %d, but that one is over %d", *q.Nodes, len(p.Nodes))
	case q.Shards != nil && *q.Shards != shards:
		what = fmt.Sprintf("shards is %d, but that one has %d per region", *q.Shards, shards)
	case q.GetReplicas() != 0 && int(*q.Replicas) != replicas:
		what = fmt.Sprintf("replicas is %d, but that one has %d", *q.Replicas, replicas)
	case q.TokenFloor != nil && *q.TokenFloor != p.floor:
		what = fmt.Sprintf("token_floor is %d, but that one has %d", *q.TokenFloor, p.floor)
	default:
		return nil
	}
	return status.Errorf(codes.Aborted, "an init of cluster %s was begun at this node and did not finish: %s; run it again as it was begun", p.ClusterId, what)
}

// left lists the nodes that have not taken their part, in order of id.
func (p *initPlan) left() []*placementv1.Node {
	var left []*placementv1.Node
	for _, n := range p.Nodes {
		if !p.taken[n.Id] {
			left = append(left, n)
		}
	}
	return left
}

func (n *Node) savePlan(p *initPlan) error {
	b, err := proto.Marshal(&nodev1.InitPlan{Map: p.Map, TokenFloor: p.floor, BootstrappedNodes: takenList(p)})
	if err != nil {
		return err
	}
	return n.store.PutMeta(metaInit, b)
}

func takenList(p *initPlan) (ids []uint64) {
	for _, n := range p.Nodes {
		if p.taken[n.Id] {
			ids = append(ids, n.Id)
		}
	}
	return ids
}

func (n *Node) loadPlan() (*initPlan, error) {
	b, err := n.store.Meta(metaInit)
	if len(b) == 0 || err != nil {
		return nil, err
	}
	var s nodev1.InitPlan
	if err := proto.Unmarshal(b, &s); err != nil {
		return nil, fmt.Errorf("the stored plan of an init does not decode: %w", err)
	}
	p := &initPlan{Map: s.Map, floor: s.TokenFloor, taken: map[uint64]bool{}}
	for _, id := range s.BootstrappedNodes {
		p.taken[id] = true
	}
	return p, nil
}

// planInit plans a cluster over the nodes that joined.
func (n *Node) planInit(q *placementv1.InitRequest) (*initPlan, error) {
	want, shards := uint32(3), int(q.GetShards())
	if q.Nodes != nil {
		want = *q.Nodes
	}
	// What can never work is rejected before anybody is waited for.
	switch {
	case want == 0, want == 2, want > placement.MaxNodes:
		return nil, status.Errorf(codes.InvalidArgument, "nodes must be 1, or 3 to %d; %d is not (with two nodes, losing either would stop every lock)", placement.MaxNodes, want)
	case q.Shards != nil && (shards < 1 || shards > placement.MaxShardsPerRegion):
		return nil, status.Errorf(codes.InvalidArgument, "shards must be 1 to %d; %d is not", placement.MaxShardsPerRegion, shards)
	}
	if err := placement.CheckReplicas(uint64(q.GetReplicas())); err != nil {
		return nil, status.Error(codes.InvalidArgument, err.Error())
	}
	floor := n.cfg.TokenFloor
	if q.TokenFloor != nil {
		floor = *q.TokenFloor
	}
	if floor == 0 {
		floor = uint64(time.Now().Unix()) << 20
	}
	if floor >= 1<<52 {
		return nil, status.Errorf(codes.InvalidArgument, "token_floor must be below 2^52; %d is not", floor)
	}
	var infos []placement.NodeInfo
	var names []string
	for _, g := range n.gossip.Members() {
		if g.ClusterID != "" {
			return nil, status.Errorf(codes.FailedPrecondition, "node %s (%s) belongs to cluster %s already; an init that did not finish must be run again at the node where it was begun, "+
				"and a node of another cluster must be stopped first", g.Name, g.Address, g.ClusterID)
		}
		infos = append(infos, placement.NodeInfo{Name: g.Name, Address: g.Address, HTTPAddress: g.HTTPAddress, GatewayAddress: g.GatewayAddress, Region: g.Region, Zone: g.Zone})
		names = append(names, g.Name)
	}
	if twice := n.gossip.Namesakes(); len(twice) > 0 {
		return nil, status.Errorf(codes.FailedPrecondition, "%v: give one of them another name, start it again, and run this again", twice[0])
	}
	if len(infos) < int(want) {
		return nil, status.Errorf(codes.FailedPrecondition, "joined so far: %d (%s), needed: %d; start the others, check their gossip.join, and run it again",
			len(infos), strings.Join(names, ", "), want)
	}
	var id [16]byte
	if _, err := rand.Read(id[:]); err != nil {
		return nil, status.Error(codes.Internal, err.Error())
	}
	if q.Shards == nil {
		shards = placement.DefaultShards(infos)
	}
	m, err := placement.InitialMap(hex.EncodeToString(id[:]), infos, shards, int(q.GetReplicas()))
	if err != nil {
		return nil, status.Error(codes.InvalidArgument, err.Error())
	}
	return &initPlan{Map: m, floor: floor, taken: map[uint64]bool{}}, nil
}
