//go:build system

package chaos

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"syscall"

	placementv1 "github.com/mortise-lock/mortise/internal/proto/mortise/placement/v1"
	"github.com/mortise-lock/mortise/ops/test/cluster"
)

// server is a node with its own host and disk.
type server struct {
	*cluster.Server
	host *host
	// removed is set while the cluster has shrunk without this node.
	removed bool
}

// diskSize leaves more free space than the threshold below which a node rejects new locks.
const diskSize = "700m"

// startServers starts and initializes the cluster. Each node keeps its data on its own tmpfs.
func (w *world) startServers() {
	specs := cluster.NodeSpecs(*nodes)
	for i := range specs {
		n := &specs[i]
		h, disk := w.net.addHost(n.Name), w.t.TempDir()
		w.net.must(syscall.Mount("mortise", disk, "tmpfs", 0, "size="+diskSize))
		w.t.Cleanup(func() { w.net.must(syscall.Unmount(disk, 0)) })
		n.Zone, n.IP, n.Namespace, n.DataDir = "z"+n.Name, h.addr, h.ns, filepath.Join(disk, "data")
		w.servers = append(w.servers, &server{host: h})
	}
	newCluster := cluster.New
	if *tlsFlag {
		newCluster = cluster.NewSecure
	}
	w.cluster = newCluster(w.t) // after the mounts, so that cleanup kills the nodes before it unmounts
	for i, s := range w.cluster.AddNodes(specs...) {
		w.servers[i].Server = s
	}
	w.cluster.Launch(w.cluster.Servers...)
	w.cluster.Init("--shards", fmt.Sprint(lockShards))
}

// launch starts those of the servers that are neither running nor removed.
func (w *world) launch(servers ...*server) {
	for _, s := range servers {
		if !s.removed {
			w.cluster.Launch(s.Server)
		}
	}
}

// fillDisk uses up the space on the server's disk, except for the given number of bytes.
func (s *server) fillDisk(leave int64) (undo func()) {
	f, err := os.CreateTemp(filepath.Dir(s.DataDir), "filler")
	s.host.net.must(err)
	defer f.Close()
	for block := make([]byte, 1<<20); err == nil; {
		var fs syscall.Statfs_t
		s.host.net.must(syscall.Fstatfs(int(f.Fd()), &fs))
		if int64(fs.Bavail)*fs.Bsize <= leave {
			break
		}
		_, err = f.Write(block)
	}
	return func() { _ = os.Remove(f.Name()) }
}

// countLogged returns the number of matches of a regular expression in the logs of all nodes.
func (w *world) countLogged(pattern string) (n int) {
	for _, s := range w.servers {
		log, err := os.ReadFile(s.Proc.Log)
		w.net.must(err)
		n += len(regexp.MustCompile(pattern).FindAll(log, -1))
	}
	return n
}

// cli runs a mortise command on a client host, with a timeout of 10 s. The test process itself has no route to the
// nodes.
func (w *world) cli(endpoint string, args ...string) (string, error) {
	cmd := w.clientHosts[0].ns.Command("timeout",
		append([]string{"10", cluster.Binary, "--endpoints", endpoint}, args...)...)
	cmd.Env = append(cmd.Environ(), w.cluster.ClientEnv(cluster.Admin)...)
	out, err := cmd.CombinedOutput()
	return string(out), err
}

// status is the JSON output of `mortise cluster status`.
type status struct {
	placementv1.Health
	State     string `json:"state"`
	Nodes     []any  `json:"nodes"`
	Placement struct{ Migrations []any }
}

func (w *world) clusterStatus(endpoint string) (*status, error) {
	s := new(status)
	out, err := w.cli(endpoint, "cluster", "status", "-o", "json")
	if err != nil {
		return s, fmt.Errorf("%w: %s", err, out)
	}
	return s, json.Unmarshal([]byte(out), s)
}
