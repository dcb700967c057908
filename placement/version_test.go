package placement

import (
	"bytes"
	"errors"
	"slices"
	"strings"
	"testing"

	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
)

// TestUnsupportedVersionStopsReplica checks that a replica neither adopts nor skips an upgrade beyond its build (M21).
func TestUnsupportedVersionStopsReplica(t *testing.T) {
	m := testMachine(t)
	upgrade := FinalizeUpgrade{Version: MaxClusterVersion + 1, NextNodeID: m.Map().NextNodeId}
	checkRoundTrip(t, upgrade)
	if _, err := m.Apply(11, 6, EncodeCommand(upgrade)); !errors.Is(err, ErrIncompatible) || m.Applied() != 10 ||
		VersionOf(m.Map()) != MaxClusterVersion {
		t.Errorf("got %v, applied index %d and version %d", err, m.Applied(), VersionOf(m.Map()))
	}
	newer, err := Preview(m.Map(), upgrade)
	if err != nil || newer.ClusterVersion != upgrade.Version {
		t.Fatalf("got %v, %v", newer, err)
	}
	if _, err := Restore(bytes.NewReader((&Snapshot{11, newer}).Bytes())); !errors.Is(err, ErrIncompatible) {
		t.Errorf("restoring a newer snapshot: %v", err)
	}
	if _, err := RecoverMeta(newer, newer.Shards[0].Replicas[0].Id); !errors.Is(err, ErrIncompatible) {
		t.Errorf("recovering from a newer map: %v", err)
	}
	if same, err := Preview(newer, upgrade); same != newer || err != nil {
		t.Errorf("repeated upgrade: %v, want a no-op", err)
	}
	if _, err := Preview(newer, FinalizeUpgrade{MaxClusterVersion, newer.NextNodeId}); err == nil {
		t.Error("the version was lowered")
	}
	must(t, m, join("n4", "a"))
	if res := apply(t, m, upgrade); res.Rejected == nil {
		t.Error("an upgrade was accepted although an unchecked node had joined")
	}
}

type futureCommand struct{ RemovePin }

func (futureCommand) clusterVersion() uint32 { return 2 }

func TestCheckEnabled(t *testing.T) {
	v1, v2 := &placementv1.Map{ClusterVersion: 1}, &placementv1.Map{ClusterVersion: 2}
	if CheckEnabled(v1, futureCommand{}) == nil {
		t.Error("a command of version 2 is enabled at version 1")
	}
	if err := errors.Join(CheckEnabled(v2, futureCommand{}), CheckEnabled(v1, RemovePin{})); err != nil {
		t.Error(err)
	}
}

func TestUpgradeBlockers(t *testing.T) {
	old := []*placementv1.GatewayVersion{{Name: "gw", MaxClusterVersion: 1}, {Name: "eu-n2", MaxClusterVersion: 1}}
	st := &placementv1.ClusterStatusResponse{Map: testMachine(t).Map(), Nodes: []*placementv1.NodeStatus{
		{Node: 1, Reachable: true, MaxClusterVersion: 2, OutdatedGateways: slices.Concat(old, old)},
		{Node: 2, Reachable: true, MaxClusterVersion: 1},
		{Node: 3},
	}}
	const want = "node eu-n2 supports only up to version 1; node eu-n3 is unreachable: start or decommission it; " +
		"gateway gw supports only up to version 1"
	if got := strings.Join(UpgradeBlockers(st, 2), "; "); got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}
