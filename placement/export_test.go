package placement

import (
	"strings"
	"testing"
	"time"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"google.golang.org/protobuf/encoding/prototext"
	"google.golang.org/protobuf/proto"
)

// TestSuccessorTokenFloor checks the floor against tokens that the old cluster issues after the export.
func TestSuccessorTokenFloor(t *testing.T) {
	exported := time.Unix(1_800_000_000, 0)
	m := threeRegions(t, 1)
	m.Map().TokenLead = 1 << 48 // a high --token-floor
	e := Export(m.Map(), nil, exported)
	must(t, m, &placementv1.PromotePinCommand{
		Request: &placementv1.PromotePinRequest{Region: "us", Actor: "ann"}, FromShards: []uint32{1},
		UnixUs: exported.UnixMicro() - 1,
	})
	for _, later := range []time.Duration{0, time.Hour, 5 * 365 * 24 * time.Hour} {
		now := exported.Add(later)
		floor, issued := SuccessorTokenFloor(e, now), TokenBound(m.Map(), now)
		if floor <= issued || floor > issued+1<<20 {
			t.Errorf("after %v: floor %d, want a little more than %d", later, floor, issued)
		}
	}
	if floor := SuccessorTokenFloor(e, time.Unix(0, 0)); floor <= TokenBound(m.Map(), exported) {
		t.Errorf("with a clock that was reset: floor %d is too low", floor)
	}
	const counter = 1<<51 + 1<<50 // ahead of the map's bound, as after a clock that ran fast
	nodes := []*placementv1.NodeStatus{{Replicas: []*placementv1.ReplicaStatus{{NextToken: counter}}}}
	if floor := SuccessorTokenFloor(Export(m.Map(), nodes, exported), exported); floor <= counter {
		t.Errorf("floor %d, want more than the reported counter %d", floor, counter)
	}
}

func TestImport(t *testing.T) {
	old := threeRegions(t, 1)
	must(t, old, &placementv1.SetPinRequest{
		Prefix: "pay/", Region: "us", Fallbacks: &placementv1.Fallbacks{Regions: []string{"eu"}}, Actor: "ann",
	},
		balanceUpdate(&placementv1.Balance{PausedBy: "ann", MaxOperators: 7}),
		&placementv1.UpdateSettingsRequest{
			Settings: &placementv1.Settings{StrictOnly: &placementv1.StrictOnly{Patterns: []string{"a"}}},
		})
	e := Export(old.Map(), nil, time.Unix(1, 0))
	m, err := Import(threeRegions(t, 2).Map(), e)
	if err != nil || m.Generation != 1 || m.PredecessorId != testCluster || !proto.Equal(m.Pins[1], e.Pins[1]) ||
		!proto.Equal(m.Settings.StrictOnly, e.Settings.StrictOnly) || BalanceOf(m).MaxOperators != 7 ||
		PausedBy(m) != "" || e.Settings.Balance.PausedBy != "ann" {
		t.Errorf("got %v, %v", m, err)
	}
	for want, change := range map[string]func(*placementv1.ClusterExport){
		"start nodes there":      func(e *placementv1.ClusterExport) { e.Pins[1].Region = "mars" },
		"supports only up to":    func(e *placementv1.ClusterExport) { e.ClusterVersion = MaxClusterVersion + 1 },
		"mortise cluster export": func(e *placementv1.ClusterExport) { e.Reset() },
		"the empty prefix":       func(e *placementv1.ClusterExport) { e.Pins = nil },
	} {
		bad := proto.CloneOf(e)
		change(bad)
		if _, err := Import(threeRegions(t, 2).Map(), bad); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want %q", err, want)
		}
	}
}

func TestDowngrade(t *testing.T) {
	parse := func(text string) *placementv1.ClusterExport {
		e := new(placementv1.ClusterExport)
		if err := prototext.Unmarshal([]byte(text), e); err != nil {
			t.Fatal(err)
		}
		return e
	}
	const newer = `cluster_version: 3
		settings {
			limits {limits {pattern: "a/*" permits: 2}}
			policy {
				identities {name: "ci" certificates: "ci" grants {prefix: "" verbs: "review"}}
				identities {name: "a" certificates: "a" grants {prefix: "" verbs: ["review", "read"]}}
				teams: "a"
			}
		}
		teams {name: "a" keys {kind: SETTING_KIND_IDENTITY name: "a"} keys {kind: SETTING_KIND_LIMIT name: "a/*"}}`
	want := parse(`cluster_version: 2
		settings {
			policy {
				identities {name: "ci" certificates: "ci"}
				identities {name: "a" certificates: "a" grants {prefix: "" verbs: "read"}}
			}
		}
		teams {name: "a" keys {kind: SETTING_KIND_IDENTITY name: "a"}}`)
	e := parse(newer)
	if got, err := Downgrade(e, 2); err != nil || !proto.Equal(got, want) {
		t.Errorf("got %v, %v", got, err)
	}
	if got, err := Downgrade(e, 3); err != nil || !proto.Equal(got, parse(newer)) {
		t.Errorf("to its own version: got %v, %v", got, err)
	}
	if got, err := Downgrade(want, 3); err != nil || got.ClusterVersion != 2 {
		t.Errorf("to a newer version: got %v, %v", got, err)
	}
}
