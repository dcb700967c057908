package chaos

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"syscall"

	"github.com/mortise-lock/mortise/ops/test/cluster"
)

// server is a node with its own host and disk.
type server struct {
	*cluster.Server
	host *host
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

// fillDisk uses up all free space on the server's disk.
func (s *server) fillDisk() (undo func()) {
	name := filepath.Join(filepath.Dir(s.DataDir), "filler")
	f, err := os.Create(name)
	s.host.net.must(err)
	for block := make([]byte, 1<<20); err == nil; {
		_, err = f.Write(block)
	}
	f.Close()
	return func() { _ = os.Remove(name) }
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
	Health     string `json:"health"`
	NodesDown  int    `json:"nodes_down"`
	Leaderless int    `json:"shards_without_leader"`
	Holds      int64  `json:"holds"`
	Waits      int64  `json:"waits"`
}

func (w *world) clusterStatus(endpoint string) (status, error) {
	var s status
	out, err := w.cli(endpoint, "cluster", "status", "-o", "json")
	if err != nil {
		return s, fmt.Errorf("%w: %s", err, out)
	}
	return s, json.Unmarshal([]byte(out), &s)
}
