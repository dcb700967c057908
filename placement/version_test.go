package placement

import (
	"bytes"
	"errors"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"google.golang.org/protobuf/reflect/protoreflect"
)

// TestUnsupportedVersionStopsReplica checks that a replica neither adopts nor skips an upgrade beyond its build (M21).
func TestUnsupportedVersionStopsReplica(t *testing.T) {
	m := testMachine(t)
	upgrade := &placementv1.FinalizeUpgradeCommand{Version: MaxClusterVersion + 1, NextNodeId: m.Map().NextNodeId}
	checkRoundTrip(t, upgrade)
	if _, err := m.Apply(11, 6, encode(t, upgrade)); !errors.Is(err, ErrIncompatible) || m.Applied() != 10 ||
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
	if _, err := RecoverMeta(newer, newer.Shards[0].Replicas[0].Id, 1, time.Time{}); !errors.Is(err, ErrIncompatible) {
		t.Errorf("recovering from a newer map: %v", err)
	}
	if same, err := Preview(newer, upgrade); same != newer || err != nil {
		t.Errorf("repeated upgrade: %v, want a no-op", err)
	}
	if _, err := Preview(newer, &placementv1.FinalizeUpgradeCommand{
		Version: MaxClusterVersion, NextNodeId: newer.NextNodeId,
	}); err == nil {
		t.Error("the version was lowered")
	}
	must(t, m, join("n4", "a"))
	if res := apply(t, m, upgrade); res.Rejected == nil {
		t.Error("an upgrade was accepted although an unchecked node had joined")
	}
}

func TestCheckProposal(t *testing.T) {
	defer func(real map[protoreflect.FullName]uint32) { fieldVersions = real }(maps.Clone(fieldVersions))
	fieldVersions["mortise.placement.v1.Command.remove_pin"], fieldVersions["mortise.placement.v1.Display.name"] = 2, 2
	v1, v2 := &placementv1.Map{ClusterVersion: 1}, &placementv1.Map{ClusterVersion: 2}
	for _, c := range []Command{
		new(placementv1.RemovePinRequest),
		&placementv1.UpdateSettingsRequest{Settings: &placementv1.Settings{Display: &placementv1.Display{Name: "a"}}},
	} {
		if CheckProposal(v1, c) == nil || CheckProposal(v2, c) != nil {
			t.Errorf("%T %v must be enabled from version 2 on", c, c)
		}
	}
	if err := CheckProposal(v1, &placementv1.UpdateSettingsRequest{Settings: strictOnly("a")}); err != nil {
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
