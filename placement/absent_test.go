package placement

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
)

// nodesAt returns a map with a node at each REGION/ZONE. Only the first node has replicas.
func nodesAt(t *testing.T, places ...string) (m *placementv1.Map) {
	t.Helper()
	for i, place := range places {
		var err error
		if n := nodeAt(uint64(i+1), place); m == nil {
			m, err = InitialMap("00112233445566778899aabbccddeeff", []*placementv1.Node{n}, 1, 0)
		} else {
			m, err = Preview(m, &placementv1.AddNodeCommand{Node: n})
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	return m
}

func nodeAt(id uint64, place string) *placementv1.Node {
	region, zone, _ := strings.Cut(place, "/")
	name := fmt.Sprint("n", id)
	return &placementv1.Node{JoinNonce: id, Name: name, Address: name + ":1", Region: region, Zone: zone}
}

func previewAll(t *testing.T, m *placementv1.Map, commands ...Command) *placementv1.Map {
	t.Helper()
	for _, c := range commands {
		next, err := Preview(m, c)
		if err != nil {
			t.Fatal(err)
		}
		m = next
	}
	return m
}

// grown returns a map with the established nodes, which the new ones have just joined.
func grown(t *testing.T, established, added string) *placementv1.Map {
	t.Helper()
	m := nodesAt(t, strings.Fields(established)...)
	for region, surplus := range m.Surplus {
		m = previewAll(t, m, &placementv1.ClearSurplusCommand{Region: region, Surplus: surplus})
	}
	for _, place := range strings.Fields(added) {
		m = previewAll(t, m, &placementv1.AddNodeCommand{Node: nodeAt(m.NextNodeId, place)})
	}
	return m
}

func TestWhichNodesBecomeAbsent(t *testing.T) {
	for _, c := range []struct {
		name, established, added string
		down, want               []uint64
	}{
		{"replaced in its zone", "eu/a eu/b eu/c", "eu/c", []uint64{3}, []uint64{3}},
		{"replaced in a new zone", "eu/a eu/b eu/c", "eu/d", []uint64{3}, nil},
		{"replaced only node of a region", "eu eu eu us", "us", []uint64{4}, []uint64{4}},
		{"new node that has failed", "eu eu eu", "eu", []uint64{4}, []uint64{4}},
		{"with replicas", "eu eu eu", "eu", []uint64{1}, nil},
		{"two of five", "eu eu eu eu eu", "", []uint64{4, 5}, nil},
		{"one of nine", "eu eu eu eu eu eu eu eu eu", "", []uint64{9}, nil},
		{"two with one successor", "eu eu eu eu eu", "eu", []uint64{4, 5}, []uint64{4}},
		{"successor in one of their zones", "eu/a eu/b eu/c eu/a eu/b", "eu/b", []uint64{5, 4}, []uint64{5}},
		{"successor in another region", "eu eu eu eu us", "us", []uint64{4}, nil},
		{"last of a third zone", "eu/a eu/b eu/c", "eu/b", []uint64{3}, nil},
		{"last of a third zone that is new", "eu/a", "eu/b eu/b eu/c", []uint64{4}, nil},
		{"last of a fourth zone", "eu/a eu/b eu/c eu/d", "eu/b", []uint64{4}, nil},
		{"both nodes of a zone", "eu/a eu/b eu/c eu/c", "eu/a eu/b", []uint64{3, 4}, []uint64{3}},
		{"last of a new region", "eu eu eu", "us", []uint64{4}, nil},
	} {
		m := grown(t, c.established, c.added)
		expected := WithoutUnneeded(m, func(id uint64) bool { return slices.Contains(c.down, id) })
		var got []uint64
		for _, id := range c.down {
			var err error
			if m, err = Preview(m, &placementv1.RemoveNodeCommand{Node: id, Absent: true}); err == nil {
				got = append(got, id)
			}
		}
		if !slices.Equal(got, c.want) || !slices.Equal(expected.Nodes, m.Nodes) {
			t.Errorf("%s: got the absent nodes %v, want %v; health counts %v", c.name, got, c.want, expected.Nodes)
		}
	}
}

// TestSuccessorCountsOnce lets a new node take the place of n4 in each way, after which n3 must stay.
func TestSuccessorCountsOnce(t *testing.T) {
	join := &placementv1.AddNodeCommand{Node: nodeAt(5, "eu")}
	rejoin := &placementv1.AddNodeCommand{Node: nodeAt(5, "eu"), Replaces: 4}
	rejoin.Node.Name = "n4"
	for name, commands := range map[string][]Command{
		"absence": {join, &placementv1.RemoveNodeCommand{Node: 4, Absent: true}},
		"rejoin":  {rejoin},
		"decommission": {
			join, &placementv1.SetNodeStateRequest{Node: 4, State: placementv1.NodeState_NODE_STATE_DECOMMISSIONING},
		},
	} {
		m := previewAll(t, grown(t, "eu eu eu eu", ""), commands...)
		if _, err := Preview(m, &placementv1.RemoveNodeCommand{Node: 3, Absent: true}); err == nil {
			t.Errorf("%s: a second node has left", name)
		}
	}
}

func TestCancelledDecommissionIsNoSuccessor(t *testing.T) {
	m := previewAll(t, grown(t, "eu eu eu eu eu", ""),
		&placementv1.SetNodeStateRequest{Node: 5, State: placementv1.NodeState_NODE_STATE_DECOMMISSIONING},
		&placementv1.SetNodeStateRequest{Node: 5, State: placementv1.NodeState_NODE_STATE_ACTIVE})
	if _, err := Preview(m, &placementv1.RemoveNodeCommand{Node: 4, Absent: true}); err == nil {
		t.Error("a node has left although none has joined")
	}
}

func TestDelayedClearKeepsSuccessor(t *testing.T) {
	m := grown(t, "eu eu eu", "eu")
	previewAll(t, m, &placementv1.AddNodeCommand{Node: nodeAt(5, "eu")},
		&placementv1.ClearSurplusCommand{Region: "eu", Surplus: m.Surplus["eu"]},
		&placementv1.RemoveNodeCommand{Node: 3, Absent: true})
}

func TestReturnOfAbsentNode(t *testing.T) {
	absent := previewAll(t, nodesAt(t, "eu", "eu", "eu", "us", "us"),
		&placementv1.RemoveNodeCommand{Node: 4, Absent: true})
	report := &placementv1.UpdateNodeCommand{Node: 4}
	for _, c := range []Command{report, &placementv1.AddNodeCommand{Node: nodeAt(4, "us")}} {
		if m := previewAll(t, absent, c); NodeByID(m, 4) == nil || len(m.Nodes) != 5 {
			t.Errorf("after %T, the members are %v", c, m.Nodes)
		}
	}
	namesake := nodeAt(6, "us")
	namesake.Name = "n4"
	for _, c := range []Command{
		&placementv1.SetNodeStateRequest{Node: 4, State: placementv1.NodeState_NODE_STATE_DECOMMISSIONING},
		&placementv1.AddNodeCommand{Node: namesake},
		&placementv1.RemoveRegionRequest{Region: "us"},
	} {
		m := previewAll(t, absent, c)
		if _, err := Preview(m, report); err == nil || KnownNode(m, 4) != nil {
			t.Errorf("the node can return after %T", c)
		}
	}
}

func TestAbsentNodesAreBounded(t *testing.T) {
	m := nodesAt(t, "eu")
	for range MaxAbsentNodes + 1 {
		m = previewAll(t, m, &placementv1.AddNodeCommand{Node: nodeAt(m.NextNodeId, "eu")},
			&placementv1.RemoveNodeCommand{Node: m.NextNodeId, Absent: true})
	}
	if AbsentNode(m, 2) != nil || AbsentNode(m, 3) == nil {
		t.Errorf("the oldest absent node is %d, want 3", m.AbsentNodes[0].Id)
	}
}
