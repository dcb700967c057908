package cli

import (
	"strings"
	"testing"
)

// TestRegionsOfDev: the nodes of each region are spread over zones of its own, and
// what continues the cluster must ask for the same one.
func TestRegionsOfDev(t *testing.T) {
	dir := t.TempDir()
	plan := func(f devFlags) (string, string, error) {
		f.data = dir
		nodes, _, err := f.layOut()
		var where []string
		for _, n := range nodes {
			where = append(where, n.name+"="+n.loaded.Region+"/"+n.loaded.Zone)
		}
		return strings.Join(where, " "), f.regions[0], err
	}
	const want = "n1=eu/a n2=eu/b n3=eu/c n4=eu/a n5=us/a n6=us/b n7=us/c n8=us/a"
	for _, c := range []struct {
		flags devFlags
		front string // the region of the gateway
		wrong string
	}{
		{flags: devFlags{nodes: 4, regions: []string{"eu", "us"}}, front: "eu"},
		{flags: devFlags{nodes: 3, regions: []string{"main"}}, front: "eu"},
		{flags: devFlags{nodes: 3, regions: []string{"us", "eu"}, regionsSet: true}, front: "us"},
		{flags: devFlags{nodes: 4, regions: []string{"main"}, nodesSet: true}, front: "eu"},
		{flags: devFlags{nodes: 4, regions: []string{"eu"}, regionsSet: true}, wrong: "--regions is eu, and the cluster in " + dir + " has eu,us"},
		{flags: devFlags{nodes: 8, regions: []string{"main"}, nodesSet: true}, wrong: "--nodes is 8, and the cluster in " + dir + " has 4 in each region"},
	} {
		got, front, err := plan(c.flags)
		if c.wrong != "" {
			if err == nil || !strings.Contains(err.Error(), c.wrong) {
				t.Errorf("%+v: got %v, want %q", c.flags, err, c.wrong)
			}
			continue
		}
		if err != nil || got != want || front != c.front {
			t.Errorf("%+v: got %s, gateway in %s, %v", c.flags, got, front, err)
		}
	}
}
