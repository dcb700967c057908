//go:build system

package membership

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/mortise-lock/mortise/ops/test/cluster"
	"github.com/mortise-lock/mortise/ops/test/e2e"
	"github.com/mortise-lock/mortise/ops/test/e2e/fixture"
	"github.com/mortise-lock/mortise/placement"
)

func quarantined(s *cluster.Server) bool {
	_, err := os.Stat(filepath.Join(s.DataDir, "QUARANTINED"))
	return err == nil
}

// TestReinstall empties all data directories while a client holds a lock.
func TestReinstall(t *testing.T) {
	c := fixture.StartStorageCluster(t)
	before := c.Token("pay")
	const ttl = 15 * time.Second
	leaseEnd := time.Now().Add(ttl)
	c.Hold("pay", ttl.String())
	c.Kill(c.Servers...)
	for _, s := range c.Servers {
		c.Check(os.RemoveAll(s.DataDir))
	}
	c.Launch(c.Servers...)
	c.Init("--shards", "1")
	if after := c.Token("pay"); time.Now().Before(leaseEnd) || after <= before {
		t.Errorf("got token %d after %d, with %v of the old lease left", after, before, time.Until(leaseEnd))
	}
}

// TestRestoredNodes restarts all nodes at once, some on old copies of their directories. Of the intact nodes, only n1
// has the last grant, so the others could elect a leader that contradicts it. The lease files are gone, as in pods. The
// test then follows the advice of cluster diagnose.
func TestRestoredNodes(t *testing.T) {
	for _, count := range []int{1, 2} {
		t.Run(fmt.Sprint(count), func(t *testing.T) {
			c := fixture.StartStorageCluster(t)
			intact, restored := c.Servers[:3-count], c.Servers[3-count:]
			var restores []func()
			for _, s := range restored {
				restores = append(restores, c.BackUp(s))
				c.Token("pay")
			}
			c.Await("cluster status --wait 1m", "healthy")
			c.Interrupt(c.Servers[1])
			before := c.Token("pay")
			c.Interrupt(c.Servers[0], c.Servers[2])
			for _, restore := range restores {
				restore()
			}
			c.Check(os.RemoveAll(filepath.Join(c.Dir, "mortise")))
			c.Launch(c.Servers[2], c.Servers[1], c.Servers[0])
			cluster.Eventually(t, time.Minute, "the restored nodes to exit", func() error {
				if i := slices.IndexFunc(intact, quarantined); i >= 0 {
					t.Fatalf("the intact node %s is quarantined", intact[i].Name)
				}
				if slices.ContainsFunc(restored, func(s *cluster.Server) bool { return s.Proc.Running() }) {
					return errors.New("one is running")
				}
				return nil
			})
			c.Await("cluster diagnose", "n3 has exited: data directory "+c.Servers[2].DataDir+" is quarantined")
			c.Launch(restored...)
			if count == 2 {
				c.Await("cluster diagnose", "mortise recover --unsafe")
				c.Await("recover --unsafe --yes --cluster "+c.Status().Map.ClusterId, "recovered with one replica")
			}
			if after := c.Token("pay"); after <= before || after > placement.TokenClock(time.Now()) {
				t.Errorf("got token %d after %d, at clock %d", after, before, placement.TokenClock(time.Now()))
			}
			c.Await("cluster diagnose", "n3 has rejoined without the data")
			for _, s := range restored {
				kept := e2e.Must(filepath.Glob(filepath.Join(s.DataDir, "quarantine", "*", "log", "MANIFEST-*")))(t)
				if len(kept) == 0 {
					t.Errorf("%s has not kept its files", s.Name)
				}
			}
			for _, s := range intact {
				if !s.Proc.Running() || quarantined(s) {
					t.Errorf("the intact node %s has exited or is quarantined", s.Name)
				}
			}
		})
	}
}

// TestRestoredNodeWithLaggingPeer starts an old copy of n1 together with n3, which has missed a grant and knows no
// later state of n1. Only the lease file of n1 keeps the two from electing a leader that lacks the grant.
func TestRestoredNodeWithLaggingPeer(t *testing.T) {
	c := fixture.StartStorageCluster(t)
	n1, n2, n3 := c.Servers[0], c.Servers[1], c.Servers[2]
	c.Interrupt(n3)
	restore := c.BackUp(n1)
	c.Hold("pay", "10m")
	c.Interrupt(n1, n2)
	restore()

	c.GRPC = n3.GRPC
	requireNoGrant := func() {
		t.Helper()
		out, _, status := cluster.CLI(t, []string{"MORTISE_ENDPOINTS=" + c.GRPC},
			strings.Fields("lock run pay --timeout 3s -- printenv MORTISE_TOKEN")...)
		if status == 0 {
			t.Fatalf("the lock has a second holder, with token %s", out)
		}
	}
	c.Launch(n1, n3)
	cluster.Eventually(t, time.Minute, "n1 to exit", func() error {
		requireNoGrant()
		if n1.Proc.Running() {
			return errors.New("it is running")
		}
		return nil
	})
	c.Launch(n1)
	e2e.RequireMatch(t, c.Await("cluster diagnose", "n1 has moved its data"), "lease_file")
	requireNoGrant()

	c.Launch(n2)
	c.Await("cluster diagnose", "n1 has rejoined without the data")
	c.Await("cluster status --wait 1m", "healthy")
	requireNoGrant()
}

// TestRestoredCluster restores all nodes to one instant, and follows the advice of cluster diagnose.
func TestRestoredCluster(t *testing.T) {
	c := fixture.StartStorageCluster(t)
	c.Kill(c.Servers...)
	for _, s := range c.Servers {
		c.Check(os.CopyFS(s.DataDir+".copy", os.DirFS(s.DataDir)))
	}
	c.Restart(c.Servers...)
	before := c.Token("pay")
	c.Kill(c.Servers...)
	for _, s := range c.Servers {
		c.Check(errors.Join(os.RemoveAll(s.DataDir), os.Rename(s.DataDir+".copy", s.DataDir)))
	}
	c.Launch(c.Servers...)
	c.WaitExited(c.Servers...)
	c.Launch(c.Servers...)
	advice := c.Await("cluster diagnose", "mortise server init --from")
	file := regexp.MustCompile(`\S+cluster\.json`).FindString(advice)
	c.Init("--from", file, "--longest-ttl", "1s")
	if after := c.Token("pay"); after <= before {
		t.Errorf("got token %d after %d", after, before)
	}
}

// TestFilesOfRunningNode takes files away from running nodes, and follows the advice of cluster diagnose.
func TestFilesOfRunningNode(t *testing.T) {
	c := fixture.StartStorageCluster(t)
	n3 := c.Servers[2]
	files := func(s *cluster.Server, pattern string) []string {
		return e2e.Must(filepath.Glob(filepath.Join(s.DataDir, pattern)))(t)
	}

	// A cleanup job deletes the write-ahead logs of all nodes.
	before := c.Token("pay")
	for _, s := range c.Servers {
		for _, f := range files(s, "log/*.log") {
			c.Check(os.Remove(f))
		}
		s.Proc.WaitLog(t, "another program changed the write-ahead log", time.Minute)
	}
	c.Await("cluster verify", "3/3")
	c.Kill(c.Servers...)
	c.Restart(c.Servers...)
	if after := c.Token("pay"); after <= before {
		t.Errorf("got token %d after %d", after, before)
	}

	path := files(n3, "snapshots/1-*.snap")[0]
	content := e2e.Must(os.ReadFile(path))(t)
	f := e2e.Must(os.OpenFile(path, os.O_WRONLY, 0))(t)
	e2e.Must(f.WriteAt([]byte{^content[30]}, 30))(t)
	c.Await("cluster verify", "n3: the node could not restart from its disk")
	e2e.Must(f.WriteAt(content[30:31], 30))(t)
	c.Check(f.Close())

	// The volume is unmounted and comes back; then the directory is deleted.
	c.Check(os.Rename(n3.DataDir, n3.DataDir+".away"))
	c.Await("cluster diagnose", "was changed while the node was running")
	c.WaitExited(n3)
	c.Check(errors.Join(os.RemoveAll(n3.DataDir), os.Rename(n3.DataDir+".away", n3.DataDir)))
	c.Restart(n3)
	// RemoveAll fails if the node creates a file meanwhile.
	cluster.Eventually(t, time.Minute, "the deletion", func() error { return os.RemoveAll(n3.DataDir) })
	c.WaitExited(n3)
	c.Launch(n3)
	c.Await("cluster diagnose", "n3 has started with an empty data directory")
	c.Await("cluster status --wait 1m", "healthy")
}
