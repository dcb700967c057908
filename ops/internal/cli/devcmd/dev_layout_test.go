package devcmd

import (
	"io"
	"strings"
	"testing"

	"github.com/mortise-lock/mortise/ops/internal/cli"
)

// Each region's nodes are spread over zones, and a restart rejects flags that conflict with the existing
// cluster.
func TestDevRegionLayout(t *testing.T) {
	dir := t.TempDir()
	plan := func(f devFlags) (string, string, error) {
		f.data = dir
		nodes, err := f.loadOrCreate()
		var where []string
		for _, n := range nodes {
			where = append(where, n.name+"="+n.loaded.Region+"/"+n.loaded.Zone)
		}
		return strings.Join(where, " "), f.regions[0], err
	}
	const want = "n1=eu/a n2=eu/b n3=eu/c n4=eu/a n5=us/a n6=us/b n7=us/c n8=us/a"
	for _, c := range []struct {
		flags   devFlags
		gateway string // the region of the gateway
		wrong   string
	}{
		{flags: devFlags{nodes: 4, regions: []string{"eu", "us"}}, gateway: "eu"},
		{flags: devFlags{nodes: 3, regions: []string{"main"}}, gateway: "eu"},
		{flags: devFlags{nodes: 3, regions: []string{"us", "eu"}, regionsSet: true}, gateway: "us"},
		{flags: devFlags{nodes: 4, regions: []string{"main"}, nodesSet: true}, gateway: "eu"},
		{
			flags: devFlags{nodes: 4, regions: []string{"eu"}, regionsSet: true},
			wrong: "--regions is eu, but the cluster in " + dir + " has eu,us",
		},
		{
			flags: devFlags{nodes: 8, regions: []string{"main"}, nodesSet: true},
			wrong: "--nodes is 8, but the cluster in " + dir + " has 4 in each region",
		},
	} {
		got, gateway, err := plan(c.flags)
		if c.wrong != "" {
			if err == nil || !strings.Contains(err.Error(), c.wrong) {
				t.Errorf("%+v: got %v, want %q", c.flags, err, c.wrong)
			}
			continue
		}
		if err != nil || got != want || gateway != c.gateway {
			t.Errorf("%+v: got %s, gateway in %s, %v", c.flags, got, gateway, err)
		}
	}
}

// A second dev on the same directory reports the directory lock, not a port conflict.
func TestDevDataDirInUse(t *testing.T) {
	dir := t.TempDir()
	release, err := lockDataDir(dir)
	if err != nil {
		t.Fatal(err)
	}
	args := []string{"dev", "--data", dir, "--grpc", "127.0.0.1:1", "--http", "127.0.0.1:1"}
	err = cli.Run(t.Context(), &cli.Env{Out: io.Discard, Err: io.Discard}, args, Commands)
	if err == nil || !strings.HasPrefix(err.Error(), dir+" is in use by another mortise dev\n") {
		t.Errorf("got %v", err)
	}
	release()
	if release, err = lockDataDir(dir); err != nil {
		t.Errorf("locking after release: %v", err)
	} else {
		release()
	}
}
