//go:build system

package upgrade

import (
	"archive/zip"
	"bytes"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/ops/test/cluster"
	"github.com/mortise-lock/mortise/ops/test/e2e"
	"github.com/mortise-lock/mortise/ops/test/sample"
	"github.com/mortise-lock/mortise/placement"
)

var baselines = flag.Bool("baselines", false, "add the archive of this build's cluster version, if it is missing")

// An archive has the data directory of each server under the server's name, and these files. Its comment is the version
// of the build that wrote the data. It has no certificates, which would expire.
const (
	pastFile = "past.json"
	mapFile  = "map.binpb"
)

func archiveOf(version int) string { return fmt.Sprintf("testdata/data-%d.zip", version) }

var _ = sample.Add(TestRecordedData)

// TestRecordedData starts this build on the directories of a killed cluster of each cluster version.
func TestRecordedData(t *testing.T) {
	newest := archiveOf(placement.MaxClusterVersion)
	if _, err := os.Stat(newest); *baselines && os.IsNotExist(err) {
		record(t, cluster.Binary, newest)
	}
	for version := placement.MinClusterVersion; version <= placement.MaxClusterVersion; version++ {
		file := archiveOf(version)
		if _, err := os.Stat(file); version > releasedVersion && os.IsNotExist(err) {
			continue // the formats of a version can change until it is recorded
		}
		t.Run(path.Base(file), func(t *testing.T) {
			c := openArchive(t, file)
			c.checkEraPlaces()
			c.Restart(c.Servers...)
			c.checkUpgradedCluster()
		})
	}
}

// record gives a cluster of the binary a past, and archives it.
func record(t *testing.T, binary, file string) {
	c := newCluster(t, binary)
	c.fixedAddresses = true
	c.startWithPast(binary)
	c.checkPast()
	c.WaitCaughtUp(patience)
	c.Kill(c.Servers...)
	c.checkEraPlaces()
	c.writeArchive(file)
}

// writeArchive archives a stopped cluster. It fails if the file exists.
func (c *testCluster) writeArchive(file string) {
	c.T.Helper()
	dir := c.T.TempDir()
	for _, s := range c.Servers {
		c.must(os.CopyFS(filepath.Join(dir, s.Name), os.DirFS(s.DataDir)))
	}
	c.must(os.WriteFile(filepath.Join(dir, pastFile), e2e.Must(json.MarshalIndent(c.past, "", " "))(c.T), 0o600))
	c.must(os.WriteFile(filepath.Join(dir, mapFile), e2e.Must(proto.Marshal(c.past.Map))(c.T), 0o600))
	version, _, _ := cluster.CLIOf(c.T, c.cli, nil, "version")
	out := e2e.Must(os.OpenFile(file, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o644))(c.T)
	w := zip.NewWriter(out)
	c.must(errors.Join(w.SetComment(strings.TrimSpace(version)), w.AddFS(os.DirFS(dir)), w.Close(), out.Close()))
}

// openArchive returns the archived cluster with this build, new addresses and new certificates. It starts no server.
func openArchive(t *testing.T, file string) *testCluster {
	t.Helper()
	archive := e2e.Must(zip.OpenReader(file))(t)
	defer archive.Close()
	c := newCluster(t, cluster.Binary)
	c.past.Map = &placementv1.Map{}
	c.must(json.Unmarshal(e2e.Must(fs.ReadFile(archive, pastFile))(t), &c.past))
	c.must(proto.Unmarshal(e2e.Must(fs.ReadFile(archive, mapFile))(t), c.past.Map))
	var names []string
	for _, n := range c.past.Map.Nodes {
		names = append(names, n.Name)
	}
	c.addNodes(cluster.Binary, names...)
	c.addGateway(cluster.Binary)
	for _, s := range c.Servers {
		c.must(os.CopyFS(s.DataDir, e2e.Must(fs.Sub(archive, s.Name))(t)))
	}
	return c
}

// checkEraPlaces checks that a start from the directories must both read snapshots and replay logs, in the meta shard
// and in the lock shards.
func (c *testCluster) checkEraPlaces() {
	c.T.Helper()
	for _, e := range c.past.Eras {
		for _, name := range []string{e.lock("strict/*"), e.lock(queuedLock)} {
			var found []string
			for _, file := range e2e.Must(filepath.Glob(filepath.Join(c.Dir, "*/data/snapshots/*.snap")))(c.T) {
				if bytes.Contains(e2e.Must(os.ReadFile(file))(c.T), []byte(name)) {
					found = append(found, file)
				}
			}
			if (len(found) > 0) != (e.Name == snapshotEra) {
				c.T.Fatalf("the snapshots with %s are %v", name, found)
			}
		}
	}
}
