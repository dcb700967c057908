package placement

import (
	"fmt"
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

func TestWhichNodesBecomeAbsent(t *testing.T) {
	for _, c := range []struct {
		name, places string
		node         uint64
		want         bool
	}{
		{"replaced in its zone", "eu/a eu/b eu/c eu/c", 3, true},
		{"replaced only node of a region", "eu eu eu us us", 4, true},
		{"with replicas", "eu eu eu eu", 1, false},
		{"one of three", "eu eu eu", 3, false},
		{"last of a third zone", "eu/a eu/b eu/c eu/b", 3, false},
		{"last of a region", "eu eu eu us", 4, false},
	} {
		m := nodesAt(t, strings.Fields(c.places)...)
		_, err := Preview(m, &placementv1.RemoveNodeCommand{Node: c.node, Absent: true})
		ignored := NodeByID(WithoutUnneeded(m, func(id uint64) bool { return id == c.node }), c.node) == nil
		if (err == nil) != c.want || ignored != c.want || NodeByID(m, c.node) == nil {
			t.Errorf("%s: got error %v and ignored %v, want absent: %v", c.name, err, ignored, c.want)
		}
	}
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
