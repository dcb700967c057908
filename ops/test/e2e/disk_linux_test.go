package e2e

import (
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	placementv1 "github.com/mortise-lock/mortise/proto/mortise/placement/v1"
)

// freezable puts the data of a stopped server on a file system of its own that
// can be frozen: whatever writes to it then waits in the kernel, as on a disk
// that does not answer.
func freezable(t *testing.T, s *server) (freeze, thaw func()) {
	t.Helper()
	if os.Getuid() != 0 {
		t.Skip("run as root to enable: the test mounts and freezes a file system")
	}
	image := filepath.Join(filepath.Dir(s.config), "disk")
	stage := filepath.Join(filepath.Dir(s.config), "stage")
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
	for _, args := range [][]string{{"cp", "-a", s.data + "/.", stage}, {"mount", "--bind", stage, s.data}} {
		if err := run(args...); err != nil {
			t.Fatal(err)
		}
	}
	t.Cleanup(func() { _ = run("umount", s.data) })
	// fsfreeze's two requests, FIFREEZE and FITHAW of linux/fs.h.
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
	thaw = func() { _ = request(0xc0045878) } // not frozen: nothing to do
	t.Cleanup(func() {
		thaw()
		s.proc.kill()
	})
	return freeze, thaw
}

// page fetches one of a server's own pages.
func page(addr, path string) (code int, body string, err error) {
	client := http.Client{Timeout: 2 * time.Second}
	r, err := client.Get("http://" + addr + path)
	if err != nil {
		return 0, "", err
	}
	defer r.Body.Close()
	b, err := io.ReadAll(r.Body)
	return r.StatusCode, string(b), err
}

// TestDiskDoesNotAnswer freezes the disk of one node of three. Its health and
// its metrics say so, the others lead its shards, and it serves again after the
// thaw. With -long the disk stays frozen: the node gives up after a minute, with
// the reason and without its connections, and comes back with all it had.
func TestDiskDoesNotAnswer(t *testing.T) {
	mostlyWaits(t)
	c := startServers(t, 3)
	s := c.servers[0]
	c.grpc, c.http = c.servers[1].grpc, c.servers[1].http
	c.kill(s)
	freeze, thaw := freezable(t, s)
	own := freeAddr(t)
	appendTo(t, s.config, "metrics_listen: "+own+"\n")
	c.restart(s)
	listen, node := "", uint64(0)
	for _, n := range c.status().Map.Nodes {
		if n.Name == s.name {
			listen, node = n.Address, n.Id
		}
	}
	if conn, err := net.Dial("tcp", listen); err != nil {
		t.Fatal(err)
	} else {
		conn.Close()
	}
	client := open(t, "disk", 10*time.Second, c.grpc)
	names, others := c.namesOf(), c.namesUnder("frozen/")
	for _, name := range names {
		lock(t, client, name, 10*time.Second)
	}

	frozen := func() time.Time {
		t.Helper()
		for id := range names { // every other one is led by the node, the rest stays
			if id%2 == 0 {
				eventually(t, 20*time.Second, "a transfer", func() error {
					ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
					defer cancel()
					_, err := placementv1.NewPlacementServiceClient(dial(t, c.grpc)).TransferLeader(ctx, &placementv1.TransferLeaderRequest{Shard: id, ToNode: node})
					return err
				})
			}
		}
		freeze()
		began := time.Now()
		second := open(t, "disk, too", 10*time.Second, c.grpc)
		for _, name := range others { // something to write for every shard
			lock(t, second, name, 15*time.Second)
		}
		_ = second.Close(t.Context())
		figure(t, "after one of three disks froze, a lock of each of %d shards was taken within %v, one shard after the other", len(names), time.Since(began).Round(time.Millisecond))
		eventually(t, 20*time.Second, "the node to say that its disk does not answer", func() error {
			code, body, err := page(own, "/readyz")
			if err != nil || code != http.StatusServiceUnavailable || !strings.Contains(body, "the disk does not answer") {
				return fmt.Errorf("%d %s, %v", code, body, err)
			}
			return nil
		})
		code, body, err := page(own, "/metrics")
		m := regexp.MustCompile(`(?m)^mortise_node_disk_stalled_seconds (\S+)$`).FindStringSubmatch(body)
		if err != nil || code != http.StatusOK || m == nil {
			t.Fatalf("metrics while the disk is frozen: %d, %v", code, err)
		}
		if v, err := strconv.ParseFloat(m[1], 64); err != nil || v < 2 {
			t.Errorf("mortise_node_disk_stalled_seconds is %s", m[1])
		}
		for id, l := range c.leaders() {
			if l == s {
				t.Errorf("shard %d is still led by the node whose disk is frozen", id)
			}
		}
		return began
	}
	frozen()
	thaw()
	eventually(t, 20*time.Second, "the node to be well again", func() error {
		code, body, err := page(own, "/readyz")
		if err != nil || code != http.StatusOK {
			return fmt.Errorf("%d %s, %v", code, body, err)
		}
		return nil
	})
	if !*long {
		return
	}
	began := frozen()
	eventually(t, 90*time.Second, "the node to take no connections any more", func() error {
		conn, err := net.Dial("tcp", listen)
		if err == nil {
			conn.Close()
			return fmt.Errorf("it does")
		}
		return nil
	})
	figure(t, "the node gave up %v after its disk froze", time.Since(began).Round(time.Second))
	s.proc.waitLog(t, `this node can't go on.*does not answer`, 5*time.Second)
	// A process can't end in the middle of a write to a frozen file system.
	thaw()
	select {
	case <-s.proc.done:
	case <-time.After(10 * time.Second):
		t.Fatal("the process is still there")
	}
	if s.proc.err == nil {
		t.Error("the process ended as if all were well")
	}
	c.restart(s)
	for _, name := range names {
		if d := describe(t, c.http, name); len(d["holders"].([]any)) != 1 {
			t.Errorf("%s: %v", name, d)
		}
	}
}
