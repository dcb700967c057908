//go:build system

package failures

import (
	"archive/zip"
	"bytes"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/mortise-lock/mortise/ops/test/cluster"
	"github.com/mortise-lock/mortise/ops/test/e2e"
	lockv1 "github.com/mortise-lock/mortise/proto/mortise/lock/v1"
)

var baselines = flag.Bool("baselines", false, "write this version's archive for TestBaselineDataDirectory")

// The archives of all versions have these locks. Only the last one was acquired after the snapshot.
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

// acquireBaselineLocks returns the fencing token of baselineHeld.
func acquireBaselineLocks(t *testing.T, c *cluster.Cluster) uint64 {
	client, seq := e2e.Locks(t, c.GRPC), uint64(0)
	session := e2e.Must(client.OpenSession(t.Context(),
		&lockv1.OpenSessionRequest{Client: "baseline-holder", TtlMs: new(uint64(600_000))}))(t).SessionId
	acquire := func(q *lockv1.AcquireRequest) uint64 {
		seq++
		q.SessionId, q.Seq, q.WaitMs = session, seq, new(uint64(1000))
		return e2e.Must(client.Acquire(t.Context(), q))(t).Token
	}
	pair := func(q *lockv1.AcquireRequest) {
		token := acquire(q)
		e2e.Must(client.Release(t.Context(),
			&lockv1.ReleaseRequest{SessionId: session, Seq: q.Seq, Name: q.Name, Token: token}))(t)
	}
	token := acquire(&lockv1.AcquireRequest{Name: baselineHeld, Options: baselineOptions})
	acquire(&lockv1.AcquireRequest{Name: baselineHeld, Poll: true})
	for range 2 {
		acquire(&lockv1.AcquireRequest{Name: baselineShared, Mode: lockv1.Mode_MODE_SHARED})
	}
	acquire(&lockv1.AcquireRequest{
		Name: baselineCounted, Mode: lockv1.Mode_MODE_COUNTED, Permits: new(uint32(2)), Limit: new(uint32(3)),
	})
	pair(&lockv1.AcquireRequest{Name: baselineDelayed, Options: baselineOptions})
	cluster.Eventually(t, time.Minute, "a snapshot with the locks", func() error {
		pair(&lockv1.AcquireRequest{Name: "baseline/free"})
		if !snapshotHasLocks(t, os.DirFS(c.Servers[0].DataDir)) {
			return errors.New("there is none")
		}
		return nil
	})
	acquire(&lockv1.AcquireRequest{Name: baselineLogged, Options: baselineOptions})
	return token
}

// writeBaselineData archives the data directory of a node that was killed while it had a setting, locks in a snapshot
// and a lock in the log. The archive's comment is the fencing token of baselineHeld.
func writeBaselineData(t *testing.T) {
	c := cluster.New(t)
	// The data includes the node's addresses, at which no server of another test must ever listen.
	node := c.AddNodes(cluster.NodeSpec{Name: "n1", IP: "127.0.201.1"})[0]
	node.Env = append(node.Env, `MORTISE_TEST_LIMITS={"Snapshots": {"Entries": 40, "KeepEntries": 1}}`)
	c.Launch(node)
	c.Init("--shards", "1")
	c.WaitReady(node)
	_, errs, status := cluster.CLI(t, c.ClientEnv(cluster.Admin), "strict-only", "add", "baseline/*", "--yes")
	if status != 0 {
		t.Fatal(errs)
	}
	token := acquireBaselineLocks(t, c)
	c.Kill(node)
	version := bytes.TrimSpace(e2e.Must(os.ReadFile(filepath.Join(e2e.Repository, "VERSION")))(t))
	var archive bytes.Buffer
	w := zip.NewWriter(&archive)
	if err := errors.Join(w.SetComment(fmt.Sprint(token)), w.AddFS(os.DirFS(node.DataDir)),
		w.Close(), os.WriteFile(fmt.Sprintf("testdata/data-%s.zip", version), archive.Bytes(), 0o644)); err != nil {
		t.Fatal(err)
	}
}

// TestBaselineDataDirectory starts this build on the data directory of each release.
func TestBaselineDataDirectory(t *testing.T) {
	e2e.ParallelUnlessLong(t)
	if *baselines {
		writeBaselineData(t)
	}
	files := e2e.Must(filepath.Glob("testdata/data-*.zip"))(t)
	if len(files) == 0 {
		t.Fatal("testdata has no archive")
	}
	for _, file := range files {
		t.Run(filepath.Base(file), func(t *testing.T) { checkBaselineData(t, file) })
	}
}

// checkBaselineData relies on the full TTL that a new leader gives every session: the holds outlive any age of the
// archive.
func checkBaselineData(t *testing.T, file string) {
	archive := e2e.Must(zip.OpenReader(file))(t)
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
