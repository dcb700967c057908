package e2e

import (
	"context"
	"fmt"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/ops/test/cluster"
)

// freezable moves the data of a stopped server to its own file system. While that is frozen, writes block in
// the kernel, as on a stalled disk.
func freezable(t *testing.T, s *cluster.Server) (freeze, thaw func()) {
	t.Helper()
	if os.Getuid() != 0 {
		t.Skip("run as root to enable: the test mounts and freezes a file system")
	}
	image := filepath.Join(filepath.Dir(s.ConfigFile), "disk")
	stage := filepath.Join(filepath.Dir(s.ConfigFile), "stage")
	f, err := os.Create(image)
	if err != nil {
		t.Fatal(err)
	}
	if err := f.Truncate(512 << 20); err != nil || f.Close() != nil {
		t.Fatal(err)
	}
	if err := os.Mkdir(stage, 0o700); err != nil {
		t.Fatal(err)
	}
	run := func(args ...string) error {
		if out, err := exec.Command(args[0], args[1:]...).CombinedOutput(); err != nil {
			return fmt.Errorf("%s: %w: %s", strings.Join(args, " "), err, out)
		}
		return nil
	}
	for _, args := range [][]string{{"mkfs.ext4", "-q", image}, {"mount", "-o", "loop", image, stage}} {
		if err := run(args...); err != nil {
			t.Skip("needs e2fsprogs and permission to mount a loop device:", err)
		}
	}
	t.Cleanup(func() { _ = run("umount", stage) })
	for _, args := range [][]string{{"cp", "-a", s.DataDir + "/.", stage}, {"mount", "--bind", stage, s.DataDir}} {
		if err := run(args...); err != nil {
			t.Fatal(err)
		}
	}
	t.Cleanup(func() { _ = run("umount", s.DataDir) })
	// The ioctls are FIFREEZE and FITHAW of linux/fs.h.
	request := func(n uintptr) error {
		d, err := os.Open(stage)
		if err != nil {
			return err
		}
		defer d.Close()
		if _, _, e := syscall.Syscall(syscall.SYS_IOCTL, d.Fd(), n, 0); e != 0 {
			return e
		}
		return nil
	}
	freeze = func() {
		t.Helper()
		if err := request(0xc0045877); err != nil {
			t.Skip("needs CAP_SYS_ADMIN to freeze a file system:", err)
		}
	}
	thaw = func() { _ = request(0xc0045878) } // fails harmlessly if not frozen
	t.Cleanup(func() {
		thaw()
		s.Proc.Kill()
	})
	return freeze, thaw
}

// TestDiskStall freezes the disk of one node of three. The node must report the stall in /readyz and its
// metrics, lose its leaders, and recover after the thaw. With -long a second freeze lasts until the node logs
// a fatal error and closes its listeners; no lock may be lost after its restart.
func TestDiskStall(t *testing.T) {
	parallelUnlessLong(t)
	specs := cluster.NodeSpecs(3)
	specs[0].ExtraConfig = "metrics_listen: " + cluster.FreeAddr(t) + "\n"
	c := cluster.StartNodes(t, specs...)
	s := c.Servers[0]
	c.GRPC, c.HTTP = c.Servers[1].GRPC, c.Servers[1].HTTP
	c.Kill(s)
	freeze, thaw := freezable(t, s)
	own := s.MetricsListen
	c.Restart(s)
	node := c.NodeID(s)
	if conn, err := net.Dial("tcp", s.Listen); err != nil {
		t.Fatal(err)
	} else {
		conn.Close()
	}
	client := open(t, "disk", 10*time.Second, c.GRPC)
	names, others := c.NamePerShard("probe/"), c.NamePerShard("frozen/")
	for _, name := range names {
		lock(t, client, name, 10*time.Second)
	}

	frozen := func() time.Time {
		t.Helper()
		for id := range names { // make the node lead every second shard
			if id%2 == 0 {
				cluster.Eventually(t, 20*time.Second, "a transfer", func() error {
					ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
					defer cancel()
					_, err := c.Placement().TransferLeader(ctx,
						&placementv1.TransferLeaderRequest{Shard: id, ToNode: node})
					return err
				})
			}
		}
		freeze()
		began := time.Now()
		second := open(t, "disk, too", 10*time.Second, c.GRPC)
		for _, name := range others { // force a write in every shard
			lock(t, second, name, 15*time.Second)
		}
		_ = second.Close(t.Context())
		figure(t, "after one of three disks froze, a lock of each of %d shards was taken within %v, one shard "+
			"after the other", len(names), time.Since(began).Round(time.Millisecond))
		cluster.Eventually(t, 20*time.Second, "the node to report the disk stall", func() error {
			code, body, err := cluster.Get(own, "/readyz")
			if err != nil || code != http.StatusServiceUnavailable || !strings.Contains(body, "the disk is stalled") {
				return fmt.Errorf("%d %s, %v", code, body, err)
			}
			return nil
		})
		// The test has forced no write in the meta shard, whose leader may thus move only after the report.
		cluster.Eventually(t, 20*time.Second, "the metric and the handover", func() error {
			if v := cluster.Metric(t, own, "mortise_node_disk_stalled_seconds"); v < 2 {
				return fmt.Errorf("reported stall is %v s, want at least 2 s", v)
			}
			for id, l := range c.Leaders() {
				if l == s {
					return fmt.Errorf("shard %d is still led by the node whose disk is frozen", id)
				}
			}
			return nil
		})
		return began
	}
	frozen()
	thaw()
	cluster.Eventually(t, 20*time.Second, "the node to be ready again", func() error { return cluster.Ready(own) })
	if !*long {
		return
	}
	began := frozen()
	cluster.Eventually(t, 90*time.Second, "the node to close its listener", func() error {
		conn, err := net.Dial("tcp", s.Listen)
		if err == nil {
			conn.Close()
			return fmt.Errorf("still accepting connections")
		}
		return nil
	})
	figure(t, "the node shut down %v after its disk froze", time.Since(began).Round(time.Second))
	s.Proc.WaitLog(t, `fatal error; stopping the node.*disk stall`, 5*time.Second)
	// A process cannot exit while it is blocked in a write to a frozen file system.
	thaw()
	if s.Proc.Wait(t, 10*time.Second) == 0 {
		t.Error("exit status 0, want a failure")
	}
	c.Restart(s)
	for _, name := range names {
		if d := describe(t, c.HTTP, name); len(d["holders"].([]any)) != 1 {
			t.Errorf("%s: %v", name, d)
		}
	}
}
