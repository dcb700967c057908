package diagnosis

import (
	"regexp"
	"strings"
	"testing"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
)

// share lets the first nodes report a setting. Commas separate the values of one node.
func (f *fixture) share(name string, values ...string) {
	for i, v := range values {
		if f.nodes[i].Process == nil {
			f.nodes[i].Process = new(placementv1.ProcessStatus)
		}
		p := f.nodes[i].Process
		p.SharedSettings = append(p.SharedSettings,
			&placementv1.SharedSetting{Name: name, Values: strings.Split(v, ","), Keyed: name == "auth.superusers"})
	}
}

func (f *fixture) zones(zones ...string) {
	for i, zone := range zones {
		f.m.Nodes[i].Zone = zone
	}
}

func (f *fixture) upgrade(nodes ...int) {
	for _, n := range nodes {
		f.nodes[n-1].MaxClusterVersion = 2
	}
}

func TestLeftToDo(t *testing.T) {
	// want matches "RULE: CAUSE ADVICE" of all findings.
	for name, c := range map[string]struct {
		change func(*fixture)
		want   string
	}{
		"equal values":   {func(f *fixture) { f.share("x", "a,b", "a,b", "a,b") }, ""},
		"an older build": {func(f *fixture) { f.share("x", "a", "a") }, ""},
		"an unknown setting": {func(f *fixture) { f.share("x", "a", "", "a") },
			"setting-differs: .* none on node n2;.*"},
		"digests under one key": {func(f *fixture) { f.share("auth.superusers", "a", "b") },
			"setting-differs: The setting auth.superusers .*"},
		"digests under two keys": {func(f *fixture) {
			f.share("auth.superusers", "a", "b")
			f.share(ClusterKeySetting, "primary a,staged b", "primary b,retired a")
		}, "setting-differs: The setting cluster_key .*"},
		"a retired key": {func(f *fixture) { f.share(ClusterKeySetting, "primary b,retired a") },
			"rotation-unfinished: .*retired a.*"},
		"an old gateway": {func(f *fixture) { f.gateway(&placementv1.GatewayStatus{Version: "v0"}) },
			"version-skew: .*v0 on gateway edge; v1 on nodes n1, n2, n3.*"},
		"not finalized": {func(f *fixture) { f.upgrade(1, 2, 3) }, "upgrade-unfinalized: .* 1 to 2 .*Finalize.*"},
		"builds of one name": {func(f *fixture) { f.upgrade(1, 2) },
			"upgrade-unfinalized: .*node n3 supports only up to version.*"},
		"half of an upgrade": {func(f *fixture) { f.upgrade(1); f.nodes[0].Version = "v2" }, "version-skew: .*"},
		"case": {func(f *fixture) { f.zones("a", "A", "b") },
			"spelling-differs: .*A on node n2; a on .*"},
		"punctuation":       {func(f *fixture) { f.zones("us-east-1a", "useast1a", "b") }, "spelling-differs: .*"},
		"leading zeros":     {func(f *fixture) { f.zones("az1", "az01", "az10") }, "spelling-differs: .*n1\\. .*"},
		"the region's name": {func(f *fixture) { f.zones("eu-a", "a", "b") }, "spelling-differs: .*"},
		"similar zones":     {func(f *fixture) { f.zones("r-1-11", "r-11-1", "r-111") }, ""},
		"a gateway's region": {func(f *fixture) { f.gateway(&placementv1.GatewayStatus{Region: "EU"}) },
			"spelling-differs: .* region .*EU on gateway edge; .*"},
	} {
		f := newFixture()
		c.change(f)
		var got []string
		for _, x := range f.findings() {
			got = append(got, x.Rule+": "+x.Cause+" "+x.Advice)
			if x.Severity != Warning || f.Cluster.Health.State != placementv1.HealthState_HEALTH_STATE_HEALTHY {
				t.Errorf("%s must neither page nor stop a rolling restart: %+v", name, x)
			}
		}
		if got := strings.Join(got, "\n"); !regexp.MustCompile("^" + c.want + "$").MatchString(got) {
			t.Errorf("%s:\n got %s\nwant %s", name, got, c.want)
		}
	}
}
