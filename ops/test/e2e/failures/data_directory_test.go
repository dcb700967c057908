//go:build system

package failures

import (
	"archive/zip"
	"bytes"
	"encoding/json"
	"fmt"
	"io/fs"
	"os"
	"strconv"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/mortise-lock/mortise/ops/test/cluster"
	"github.com/mortise-lock/mortise/ops/test/e2e"
	"github.com/mortise-lock/mortise/ops/test/sample"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
)

// The archive has these locks. Only the last one was acquired after the snapshot.
const (
	baselineHeld    = "baseline/held"    // with baselineOptions and a waiter
	baselineShared  = "baseline/shared"  // two holders
	baselineCounted = "baseline/counted" // two of three permits
	baselineDelayed = "baseline/delayed" // released during its minimum hold
	baselineLogged  = "baseline/logged"  // with baselineOptions
)

var baselineOptions = &lockv1.HoldOptions{LockDelayMs: 5000, MinHoldMs: 86_400_000, Value: "baseline"}

// snapshotHasLocks reports whether a data directory has a snapshot of shard 1 with the locks, and no older one from
// which a node could start instead.
func snapshotHasLocks(t *testing.T, dir fs.FS) bool {
	files := e2e.Must(fs.Glob(dir, "snapshots/1-*.snap"))(t)
	for _, file := range files {
		data, _ := fs.ReadFile(dir, file) // a running node may have deleted it
		for _, name := range []string{baselineHeld, baselineShared, baselineCounted, baselineDelayed} {
			if !bytes.Contains(data, []byte(name)) {
				return false
			}
		}
	}
	return len(files) > 0
}

var _ = sample.Add(TestBaselineDataDirectory)

// TestBaselineDataDirectory starts this build on the data directory of a single node of version 0.1.0, which was killed
// while it had a setting and locks. The archive's comment is the fencing token of baselineHeld. The holds outlive any
// age of the archive, because a new leader gives every session a full TTL. Package upgrade has the data of clusters.
func TestBaselineDataDirectory(t *testing.T) {
	e2e.ParallelUnlessLong(t)
	archive := e2e.Must(zip.OpenReader("testdata/data-0.1.0.zip"))(t)
	defer archive.Close()
	if !snapshotHasLocks(t, archive) {
		t.Fatal("the archive has no snapshot with locks")
	}
	c := cluster.New(t)
	c.StartTimeout = 2 * time.Minute
	node := c.AddNodes(cluster.NodeSpecs(1)...)[0]
	if err := os.CopyFS(node.DataDir, archive); err != nil {
		t.Fatal(err)
	}
	c.Restart(node)
	expect := func(command string, ok func(out string) bool) {
		t.Helper()
		cluster.Eventually(t, time.Minute, "mortise "+command, func() error {
			out, errs, status := cluster.CLI(t, c.ClientEnv(cluster.Admin), strings.Fields(command)...)
			if status != 0 || !ok(out) {
				return fmt.Errorf("exit status %d, archived token %s: %s%s", status, archive.Comment, out, errs)
			}
			return nil
		})
	}
	token := e2e.Must(strconv.ParseUint(archive.Comment, 10, 64))(t)
	expect("strict-only ls", func(out string) bool { return strings.Contains(out, "baseline/*") })
	expect("lock show baseline/held -o json", func(out string) bool {
		var lock struct{ Holders []struct{ Token uint64 } }
		return json.Unmarshal([]byte(out), &lock) == nil && len(lock.Holders) == 1 && lock.Holders[0].Token == token
	})
	checkBaselineLocks(t, e2e.Locks(t, c.GRPC))
	expect("lock run baseline/free -- echo granted", func(out string) bool { return out == "granted\n" })
}

func checkBaselineLocks(t *testing.T, client lockv1.LockServiceClient) {
	hasOptions := func(l *lockv1.DescribeResponse) bool {
		return len(l.Holders) == 1 && proto.Equal(l.Holders[0].Options, baselineOptions)
	}
	for name, ok := range map[string]func(*lockv1.DescribeResponse) bool{
		baselineHeld:   func(l *lockv1.DescribeResponse) bool { return hasOptions(l) && l.Waiters == 1 },
		baselineShared: func(l *lockv1.DescribeResponse) bool { return len(l.Holders) == 2 },
		baselineCounted: func(l *lockv1.DescribeResponse) bool {
			return len(l.Holders) == 1 && l.Holders[0].Permits == 2 && l.Limit == 3
		},
		baselineDelayed: func(l *lockv1.DescribeResponse) bool { return l.MinHoldToken != 0 },
		baselineLogged:  hasOptions,
	} {
		if l := e2e.Must(client.Describe(t.Context(), &lockv1.DescribeRequest{Name: name}))(t); !ok(l) {
			t.Errorf("%s was restored as %v", name, l)
		}
	}
}
