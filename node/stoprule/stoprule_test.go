package stoprule

import (
	"fmt"
	"slices"
	"testing"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
)

// fixture is a healthy cluster of three nodes in which n1 leads the meta shard and one lock shard.
type fixture struct {
	m     *placementv1.Map
	nodes []*placementv1.NodeStatus
}

func newFixture() fixture {
	f := fixture{m: &placementv1.Map{Shards: []*placementv1.Shard{
		{Region: "eu"}, {Id: 1, Region: "eu", Owns: []*placementv1.Selector{{HashLast: 1}}}}}}
	for id := uint64(1); id <= 3; id++ {
		f.m.Nodes = append(f.m.Nodes, &placementv1.Node{Id: id, Name: fmt.Sprint("n", id), Region: "eu"})
		n := &placementv1.NodeStatus{Node: id, Reachable: true, UptimeMs: 60_000}
		f.nodes = append(f.nodes, n)
		for i, s := range f.m.Shards {
			s.Replicas = append(s.Replicas, &placementv1.Replica{Id: id, Node: id})
			n.Replicas = append(n.Replicas, &placementv1.ReplicaStatus{Shard: s.Id, Replica: id, Role: "FOLLOWER",
				Term: 5, CommitIndex: 9000, PastCommitIndex: 100})
			l := f.replica(i, 1)
			l.Role = "LEADER"
			l.Voters = append(l.Voters,
				&placementv1.VoterProgress{Replica: id, Node: id, Active: true, Replicating: true})
		}
	}
	return f
}

func (f fixture) replica(shard, node int) *placementv1.ReplicaStatus {
	return f.nodes[node-1].Replicas[shard]
}

func (f fixture) kill(node uint64) { f.nodes[node-1] = &placementv1.NodeStatus{Node: node} }

// cut makes the probes from one node to another fail.
func (f fixture) cut(from, to uint64) {
	f.nodes[from-1].Links = append(f.nodes[from-1].Links,
		&placementv1.Link{Node: to, Failure: placementv1.LinkFailure_LINK_FAILURE_UNREACHABLE})
}

// doubt sets the standing of one node's link to another.
func (f fixture) doubt(from, to uint64, standing placementv1.LinkStanding) {
	f.nodes[from-1].Links = append(f.nodes[from-1].Links, &placementv1.Link{Node: to, Standing: standing})
}

// withNode adds a node without replicas.
func (f *fixture) withNode(region string) *placementv1.NodeStatus {
	id := uint64(len(f.nodes) + 1)
	f.m.Nodes = append(f.m.Nodes, &placementv1.Node{Id: id, Name: fmt.Sprint("n", id), Region: region})
	f.nodes = append(f.nodes, &placementv1.NodeStatus{Node: id, Reachable: true, UptimeMs: 60_000})
	return f.nodes[id-1]
}

// withVoters adds two nodes, whose replicas the leaders have promoted. The map lists them as learners during a move.
func (f *fixture) withVoters(region string, moving bool) {
	for range 2 {
		n := f.withNode(region)
		for i, s := range f.m.Shards {
			s.Replicas = append(s.Replicas, &placementv1.Replica{Id: n.Node, Node: n.Node, Learner: moving})
			n.Replicas = append(n.Replicas,
				&placementv1.ReplicaStatus{Shard: s.Id, Replica: n.Node, LeaderNode: 1, CommitIndex: 9000})
			l := f.replica(i, 1)
			l.Voters = append(l.Voters,
				&placementv1.VoterProgress{Replica: n.Node, Node: n.Node, Active: true, Replicating: true})
		}
	}
}

// TestCheckStop asks whether n2 may exit.
func TestCheckStop(t *testing.T) {
	const late, untested = placementv1.LinkStanding_LINK_STANDING_LATE, placementv1.LinkStanding_LINK_STANDING_UNTESTED
	stopAll := func(f *fixture) { f.kill(3); f.nodes[0].Stopping = true }
	silence := func(ms uint64) func(*fixture) {
		return func(f *fixture) {
			f.kill(1)
			f.kill(3)
			f.nodes[1].Links = []*placementv1.Link{{Node: 1, SilentMs: ms}}
		}
	}
	onlyVoter := func(f *fixture) {
		s, r := f.m.Shards[1], f.replica(1, 2)
		s.Replicas, r.Role, r.Voters = s.Replicas[1:2], "LEADER", f.replica(1, 1).Voters[1:2]
	}
	onlyVoterOfTwo := func(f *fixture) { onlyVoter(f); f.m.Nodes[2].Region = "us" }
	for _, c := range []struct {
		name             string
		change           func(*fixture)
		waits            bool
		stopped, awaited []uint64
	}{
		{name: "healthy", change: func(*fixture) {}},
		{name: "peer waits", change: func(f *fixture) { f.nodes[2].Stopping = true }},
		{name: "peer leaves", change: func(f *fixture) { f.nodes[2].Leaving = true }, waits: true},
		{name: "peer has just died", change: func(f *fixture) { f.kill(3) }, waits: true, awaited: []uint64{3}},
		{name: "leader has just died", change: func(f *fixture) { f.kill(1) }, waits: true, awaited: []uint64{1}},
		{name: "peer has just restarted", change: func(f *fixture) { f.replica(1, 3).LeaderNode = 0 }, waits: true},
		{name: "peer lags in the meta shard", change: func(f *fixture) { f.replica(0, 3).CommitIndex = 1 },
			waits: true},
		{name: "this node lags", change: func(f *fixture) { f.replica(1, 2).CommitIndex = 1 }},
		{name: "only relay", change: func(f *fixture) { f.cut(1, 3) }, waits: true},
		{name: "peer has been late", change: func(f *fixture) { f.doubt(1, 3, late) }, waits: true},
		{name: "peer is untested", change: func(f *fixture) { f.doubt(3, 1, untested) }, waits: true},
		{name: "this node has been late", change: func(f *fixture) { f.doubt(1, 2, late); f.doubt(3, 2, late) }},
		{name: "one of five is late", change: func(f *fixture) { f.withVoters("eu", false); f.doubt(1, 3, late) }},
		{name: "two other relays", change: func(f *fixture) { f.withNode("eu"); f.withNode("eu"); f.cut(1, 3) }},
		{name: "the other relay has been late", change: func(f *fixture) {
			f.withNode("eu")
			f.cut(1, 3)
			f.doubt(4, 3, late)
		}, waits: true},
		{name: "all stop, and have been late", change: func(f *fixture) {
			f.doubt(1, 3, late)
			f.nodes[0].Stopping, f.nodes[2].Stopping = true, true
		}},
		{name: "election", change: func(f *fixture) { f.replica(1, 1).Role = "CANDIDATE" }, waits: true},
		{name: "endless election", change: func(f *fixture) {
			f.replica(1, 1).Role, f.replica(1, 2).LeaderlessMs = "CANDIDATE", 15_000
		}},
		{name: "quorum lost", change: func(f *fixture) { f.withNode("eu"); f.kill(1); f.kill(3) }},
		{name: "last peer may be paused", change: silence(3000), waits: true, awaited: []uint64{1, 3}},
		{name: "last peer stays silent", change: silence(15_000)},
		{name: "last peer has stopped", change: silence(3000), stopped: []uint64{1}},
		{name: "all stop", change: stopAll},
		{name: "the region stops", change: func(f *fixture) { stopAll(f); f.withNode("us") }},
		{name: "only the voters stop", change: func(f *fixture) { stopAll(f); f.withNode("eu") },
			waits: true, awaited: []uint64{3}},
		{name: "the region stops, but the shards span regions", change: func(f *fixture) {
			f.withVoters("us", false)
			stopAll(f)
			f.nodes[0].Leaving = true
		}, waits: true, awaited: []uint64{3}},
		{name: "one of five is down", change: func(f *fixture) { f.withVoters("eu", false); f.kill(3) }},
		{name: "growing to five", change: func(f *fixture) { f.withVoters("eu", true); f.kill(3) },
			waits: true, awaited: []uint64{3}},
		{name: "shrinking to three", change: func(f *fixture) {
			f.withVoters("eu", false)
			f.m.Operators = []*placementv1.Operator{{Shard: 1, OldReplicas: []uint64{4, 5}}}
			f.kill(3)
		}, waits: true, awaited: []uint64{3}},
		{name: "only voter of a shard that will grow", change: onlyVoter, waits: true, awaited: []uint64{2}},
		{name: "only voter of a spare", change: func(f *fixture) { onlyVoter(f); f.m.Shards[1].Owns = nil },
			waits: true, awaited: []uint64{2}},
		{name: "only voter among two nodes", change: onlyVoterOfTwo, waits: true, awaited: []uint64{2}},
		{name: "only node of its region", change: func(f *fixture) { onlyVoterOfTwo(f); f.m.Nodes[0].Region = "us" }},
		{name: "only voter next to a drained node", change: func(f *fixture) {
			onlyVoterOfTwo(f)
			f.m.Nodes[0].State = placementv1.NodeState_NODE_STATE_DRAINING
		}},
	} {
		f := newFixture()
		for _, n := range f.nodes {
			for _, r := range n.Replicas {
				r.LeaderNode = 1
			}
		}
		f.nodes[1].Stopping = true
		c.change(&f)
		for _, f.nodes[1].Leaving = range []bool{false, true} {
			got := Check(f.m, f.nodes, 2, c.stopped)
			if (got.Reason != "") != c.waits || !slices.Equal(got.Awaited, c.awaited) {
				t.Errorf("%s: got %+v, want to wait: %v, for %v", c.name, got, c.waits, c.awaited)
			}
		}
	}
}
