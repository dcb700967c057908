package e2e

import (
	"archive/zip"
	"bytes"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/ops/test/cluster"
)

var baselines = flag.Bool("baselines", false, "write this version's archive for TestBaselineDataDirectory")

// writeBaselineData archives the data directory of a node that was killed while it had a setting and a held lock. The
// archive's comment is the hold's fencing token.
func writeBaselineData(t *testing.T) {
	// The data includes the node's addresses, at which no server of another test must ever listen.
	c := cluster.StartNodes(t, cluster.NodeSpec{Name: "n1", IP: "127.0.201.1"})
	_, errs, status := cluster.CLI(t, c.ClientEnv(cluster.Admin), "strict-only", "add", "baseline/*", "--yes")
	if status != 0 {
		t.Fatal(errs)
	}
	_, session := call(t, c.HTTP, "OpenSession", object{"client": "baseline-holder", "ttl_ms": 600_000})
	_, grant := call(t, c.HTTP, "Acquire",
		object{"session_id": session.text(t, "session_id"), "name": "baseline/held", "wait_ms": 10_000})
	c.Kill(c.Servers...)
	version := bytes.TrimSpace(must(os.ReadFile(filepath.Join(repository, "VERSION")))(t))
	var archive bytes.Buffer
	w := zip.NewWriter(&archive)
	if err := errors.Join(w.SetComment(fmt.Sprint(grant.number(t, "token"))), w.AddFS(os.DirFS(c.Servers[0].DataDir)),
		w.Close(), os.WriteFile(fmt.Sprintf("testdata/data-%s.zip", version), archive.Bytes(), 0o644)); err != nil {
		t.Fatal(err)
	}
}

// TestBaselineDataDirectory starts this build on the data directory of each release.
func TestBaselineDataDirectory(t *testing.T) {
	parallelUnlessLong(t)
	if *baselines {
		writeBaselineData(t)
	}
	files := must(filepath.Glob("testdata/data-*.zip"))(t)
	if len(files) == 0 {
		t.Fatal("testdata has no archive")
	}
	for _, file := range files {
		t.Run(filepath.Base(file), func(t *testing.T) { checkBaselineData(t, file) })
	}
}

// checkBaselineData relies on the full TTL that a new leader gives every session: the hold outlives any age of the
// archive.
func checkBaselineData(t *testing.T, file string) {
	archive := must(zip.OpenReader(file))(t)
	defer archive.Close()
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
	token := must(strconv.ParseUint(archive.Comment, 10, 64))(t)
	expect("strict-only ls", func(out string) bool { return strings.Contains(out, "baseline/*") })
	expect("lock show baseline/held -o json", func(out string) bool {
		var lock struct{ Holders []struct{ Token uint64 } }
		return json.Unmarshal([]byte(out), &lock) == nil && len(lock.Holders) == 1 && lock.Holders[0].Token == token
	})
	expect("lock run baseline/free -- echo granted", func(out string) bool { return out == "granted\n" })
}
